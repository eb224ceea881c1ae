package state

import (
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/segment/encryption"
	"queen/internal/sinkstate"
)

// The public clients expect the broker to store any option that has the right type, even if the
// option then does nothing: retentionSeconds=60 removes no record without retentionEnabled. This
// file is the one list of such cases. A strict configure request (the CLI sends only those) is
// rejected for them, any other request gets a warning, and the status reports them as problems.

// OptionProblem is an option of a queue that does not do what its value says.
type OptionProblem struct {
	Option OptionSpec
	Text   string // names the option and its value, the reason, and what to do
	// OfRetention is true if retentionSeconds is this option, or is what defeats this option.
	OfRetention bool
}

// OptionProblems checks the options that differ from their defaults. key is the encryption key of
// the node, or 0, and sinks are the registered sinks of the queue's tenant.
func (q *QueueConfig) OptionProblems(key encryption.Fingerprint, sinks sinkstate.Registrations) []OptionProblem {
	var problems []OptionProblem
	for _, o := range q.Options {
		spec := specOf(o.Number)
		if spec == nil || o == spec.Default {
			continue
		}

		reason := q.checkOption(spec, o, key, sinks)
		ofRetention := o.Number == command.OptRetentionSeconds
		if name, age := q.maxAge(); reason == "" && age > 0 {
			reason = checkAgainstMaxAge(o, name, age)
			ofRetention = ofRetention || name == specOf(command.OptRetentionSeconds).Name
		}
		if reason != "" {
			text := fmt.Sprintf("%s=%v %s", spec.Name, optionValue(o), reason)
			problems = append(problems, OptionProblem{Option: *spec, Text: text, OfRetention: ofRetention})
		}
	}
	return problems
}

// StrictProblems returns the problems for which a strict request is rejected, if its options change the queue
// from q to after: an option in the request would not do what it says, or the request would break another option.
// The exception is a request that switches retention off, which may leave retentionSeconds without effect.
func (q *QueueConfig) StrictProblems(
	after *QueueConfig, options []command.Option, key encryption.Fingerprint, sinks sinkstate.Registrations,
) []OptionProblem {
	stopsRetention := q.Bool(command.OptRetentionEnabled) && !after.Bool(command.OptRetentionEnabled)
	old := q.OptionProblems(key, sinks)
	return slices.DeleteFunc(after.OptionProblems(key, sinks), func(p OptionProblem) bool {
		number := p.Option.Number
		isRequested := slices.ContainsFunc(options, func(o command.Option) bool { return o.Number == number })
		isOld := slices.ContainsFunc(old, func(o OptionProblem) bool { return o.Option.Number == number })
		return !isRequested && (isOld || stopsRetention)
	})
}

func optionValue(o command.Option) any {
	switch o.Type {
	case command.TypeBool:
		return o.Bool
	case command.TypeString:
		return o.Str
	}
	return o.Int
}

// checkOption returns what is wrong with an option, as the rest of a sentence that begins with
// "name=value". It returns "" if the option works, apart from what checkAgainstMaxAge finds.
func (q *QueueConfig) checkOption(
	spec *OptionSpec, o command.Option, key encryption.Fingerprint, sinks sinkstate.Registrations,
) string {
	const needsRetention = "has no effect: set retentionEnabled=true too"
	switch {
	case spec.Ignored:
		return "has no effect in this version: restore its default"
	case o.Number == command.OptLeaseTime && o.Int <= 0:
		return fmt.Sprintf("counts as %d: use 1 or more", defaultLeaseSeconds)
	case o.Int < 0:
		return "counts as 0: use 0 or more"
	}

	rules := q.retentionRules()
	switch o.Number {
	case command.OptEncryptionEnabled:
		return q.CheckEncryptionKey(key)
	case command.OptRetentionEnabled:
		if !rules.HasLimit() {
			return "has no effect: set retentionSeconds, retentionBytes or completedRetentionSeconds too"
		}
	case command.OptRetentionBytes, command.OptRetentionSeconds, command.OptCompletedRetentionSeconds,
		command.OptRetentionSinkHoldMaxSeconds:
		if !q.Bool(command.OptRetentionEnabled) {
			return needsRetention
		}
	case command.OptRetentionSinkHold:
		if !q.Bool(command.OptRetentionEnabled) {
			return needsRetention
		}
		return q.checkSinkHold(sinks)
	case command.OptRemoveEmptyPartitions:
		if !rules.Enabled() {
			return "has no effect without retention: set retentionEnabled=true and retentionSeconds too"
		}
	case command.OptDeadLetterQueue:
		if q.Bool(command.OptDLQAfterMaxRetries) {
			return "has no effect: set dlqAfterMaxRetries=false too"
		}
	case command.OptDLQAfterMaxRetries:
		if q.Bool(command.OptDeadLetterQueue) {
			return "has no effect: set deadLetterQueue=false too"
		}
	case command.OptRetryLimit, command.OptRetryDelay, command.OptRetryDelayMax:
		return q.checkRetryOption(o)
	case command.OptSinkEnabled, command.OptSinkFormat, command.OptSinkMaxWindowMs:
		return q.checkSinkOption(o, sinks)
	case command.OptSinkAutoColumns:
		if !o.Bool {
			return ""
		}
		if q.SinkOptions().Format == "jsonl" {
			return "has no effect, because only Parquet has columns: remove sinkFormat=jsonl"
		}
		return q.checkSinkOption(o, sinks)
	case command.OptSinkHistoryDays:
		return q.checkHistory(sinks)
	case command.OptSinkTableDays:
		if !hasTables(sinks) {
			return "has no effect without Iceberg tables: set QUEEN_S3_ICEBERG=true, or iceberg in the tenant's sink"
		}
		return q.checkSinkOption(o, sinks)
	}
	return ""
}

// checkAgainstMaxAge is checkOption for a queue whose option name removes records after age seconds.
func checkAgainstMaxAge(o command.Option, name string, age int64) string {
	switch o.Number {
	case command.OptRetentionSeconds, command.OptCompletedRetentionSeconds:
		if age < o.Int {
			return fmt.Sprintf("has no effect, because %s=%d removes the records earlier: change either", name, age)
		}
	case command.OptDelayedProcessing, command.OptWindowBuffer:
		if age <= o.Int {
			return fmt.Sprintf("delays messages until %s=%d has removed them: change either", name, age)
		}
	case command.OptRetryDelay, command.OptRetryDelayMax:
		if age <= o.Int/1000 {
			return fmt.Sprintf("delays failed messages until %s=%d has removed them: change either", name, age)
		}
	}
	return ""
}

// checkSinkOption is checkOption for the options of the sinks (IsSinkOption).
func (q *QueueConfig) checkSinkOption(o command.Option, sinks sinkstate.Registrations) string {
	options := q.SinkOptions()
	switch {
	case options.IsDisabled():
		return ""
	case !canMirrorName(q.Name):
		return "has no effect, because the queue's name is too long for a bucket: use a shorter name"
	case len(sinks) == 0:
		return "has no effect without a sink: set up a sink first"
	case len(sinks.Covering(q.Name, options)) == 0:
		return "has no effect, because no sink mirrors the queue: set sinkEnabled=true too"
	}
	return CheckSinkFormat(o, sinks)
}

// CheckSinkFormat returns why o is a sinkFormat that does not suit the sinks, as the rest of a
// sentence that begins with "sinkFormat=jsonl". It returns "" for any other option.
func CheckSinkFormat(o command.Option, sinks sinkstate.Registrations) string {
	if o.Number == command.OptSinkFormat && o.Str == "jsonl" && hasTables(sinks) {
		return "keeps the queue's records out of its Iceberg table, which needs Parquet: remove the option"
	}
	return ""
}

func hasTables(sinks sinkstate.Registrations) bool {
	return slices.ContainsFunc(sinks, func(sink sinkstate.Registration) bool { return sink.Iceberg })
}

// checkRetryOption is checkOption for retryLimit, retryDelay and retryDelayMax.
func (q *QueueConfig) checkRetryOption(o command.Option) string {
	retries := q.Int(command.OptRetryLimit)
	switch o.Number {
	case command.OptRetryLimit:
		if limit := q.Int(command.OptDeliveryLimit); limit > 0 && limit <= retries {
			return fmt.Sprintf("has no effect, because deliveryLimit=%d ends the retries earlier: change either", limit)
		}
	case command.OptRetryDelay:
		if retries <= 0 {
			return "has no effect without retries: set retryLimit to 1 or more"
		}
	case command.OptRetryDelayMax:
		switch delay := q.Int(command.OptRetryDelay); {
		case delay <= 0:
			return "has no effect: set retryDelay too"
		case o.Int <= delay:
			return fmt.Sprintf("has no effect: use more than retryDelay=%d, or 0 for a constant delay", delay)
		case retries <= 1:
			return "has no effect before the second retry: set retryLimit to 2 or more"
		case q.Int(command.OptDeliveryLimit) == 1 || q.Int(command.OptDeliveryLimit) == 2:
			return "has no effect before the third delivery: set deliveryLimit to 3 or more"
		}
	}
	return ""
}

// CheckEncryptionKey returns why a node with this key (0 for none) cannot encrypt the payloads of
// the queue, as the rest of a sentence that begins with "encryptionEnabled=true". It returns "" if
// the node can, or if the queue is not to be encrypted.
func (q *QueueConfig) CheckEncryptionKey(key encryption.Fingerprint) string {
	switch {
	case !q.EncryptionEnabled():
	case q.Key != 0 && q.Key != key:
		return fmt.Sprintf("needs the key %s, so pushes and pops fail: set QUEEN_ENCRYPTION_KEY to that key", q.Key)
	case key == 0:
		return "has no key, so pushes fail: start every node with QUEEN_ENCRYPTION_KEY"
	}
	return ""
}

// checkSinkHold is checkOption for a retentionSinkHold of a queue with retentionEnabled.
func (q *QueueConfig) checkSinkHold(sinks sinkstate.Registrations) string {
	if !slices.Contains(q.sinksOnceEnabled(sinks), q.namedHold()) {
		return "names no sink that mirrors the queue: `queen sink list` shows the sinks and their queues"
	}

	// A hold protects a record from the age at which retention would remove it until the age at which
	// the hold ends. With retentionSeconds of 30 days and a limit of 7 days, the hold ends before it begins.
	name, ends := "retentionSinkHoldMaxSeconds", q.holdLimit(defaultHoldSeconds)
	isLimited := q.IsSet(command.OptRetentionSinkHoldMaxSeconds)
	if maxWait := q.retentionRules().MaxWait; maxWait > 0 && maxWait < ends {
		name, ends = "maxWaitTimeSeconds", maxWait
		isLimited = true
	}
	switch begins := q.firstExpiry(); {
	case ends > begins:
		return ""
	case isLimited:
		return fmt.Sprintf("has no effect, because %s=%d ends the hold before any record expires: "+
			"raise %s above %d, or remove the hold", name, ends, name, begins)
	}
	return "has no effect, because retention waits for a registered sink anyway, and for an unregistered " +
		"sink the hold ends after seven days, before any record expires: remove the hold"
}

// firstExpiry returns the lowest age in seconds at which a rule that waits for sinks may remove a record.
func (q *QueueConfig) firstExpiry() int64 {
	rules := q.retentionRules()
	switch {
	case rules.Bytes > 0: // a record of any age may exceed the size
		return 0
	case rules.Completed > 0 && (rules.Seconds <= 0 || rules.Completed < rules.Seconds):
		return rules.Completed
	}
	return rules.Seconds
}

// maxAge returns the age in seconds at which retention removes a record even if it is not
// completed, and the option that sets this age. The age is 0 or less if there is no such age.
func (q *QueueConfig) maxAge() (option string, seconds int64) {
	rules := q.retentionRules()
	if rules.Seconds > 0 && (rules.MaxWait <= 0 || rules.Seconds < rules.MaxWait) {
		return "retentionSeconds", rules.Seconds
	}
	return "maxWaitTimeSeconds", rules.MaxWait
}
