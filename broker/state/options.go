package state

import (
	"fmt"
	"math"
	"regexp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/dedup"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// OptionSpec describes one option of a queue. It is the only place that defines the option's name,
// type, default and range.
type OptionSpec struct {
	Number uint64 // as used in commands and entries
	Name   string // as users write it
	Alias  string // another accepted name, or ""
	Type   command.OptionType
	// Default has the type TypeDefault if no value stands for an option that is not set (UnsetMeaning).
	Default  command.Option
	Min, Max int64 // range of an integer
	Clamp    bool  // an integer out of range is set to the nearest limit; otherwise it is rejected
	Ignored  bool  // the option is stored for the public clients, but has no effect
}

// OptionSpecs returns all options, sorted by number. The caller must not modify them.
func OptionSpecs() []OptionSpec { return specs }

var specs = allSpecs()

func allSpecs() []OptionSpec {
	any64 := func(number uint64, name string, def int64) OptionSpec {
		return intOption(number, name, def, math.MinInt64, math.MaxInt64)
	}
	maxSize := any64(command.OptMaxSize, "maxSize", 0)
	maxSize.Alias = "maxQueueSize"
	minPop := intOption(command.OptMinPopWaitTime, "minPopWaitTime", 0, 0, 60_000) // milliseconds
	minPop.Clamp = true

	all := []OptionSpec{
		any64(command.OptLeaseTime, "leaseTime", 300), // seconds
		any64(command.OptRetryLimit, "retryLimit", 3), // failures before a message becomes a dead letter
		any64(command.OptRetryDelay, "retryDelay", 0), // milliseconds
		any64(command.OptPriority, "priority", 0),
		maxSize,
		any64(command.OptTTL, "ttl", 3600), // seconds
		minPop,
		boolOption(command.OptDeadLetterQueue, "deadLetterQueue", true),
		boolOption(command.OptDLQAfterMaxRetries, "dlqAfterMaxRetries", true),
		any64(command.OptDelayedProcessing, "delayedProcessing", 0), // seconds before a message is delivered
		any64(command.OptWindowBuffer, "windowBuffer", 0),           // seconds to accumulate messages
		boolOption(command.OptRetentionEnabled, "retentionEnabled", false),
		any64(command.OptRetentionSeconds, "retentionSeconds", 0),
		// This option removes records that every consumer group has completed.
		any64(command.OptCompletedRetentionSeconds, "completedRetentionSeconds", 0),
		any64(command.OptMaxWaitTimeSeconds, "maxWaitTimeSeconds", 0),
		intOption(command.OptDedupWindowSeconds, "dedupWindowSeconds", 3600, 0, math.MaxInt64),
		boolOption(command.OptEncryptionEnabled, "encryptionEnabled", false),
		stringOption(command.OptRetentionSinkHold, "retentionSinkHold"),
		withoutDefault(
			intOption(command.OptRetentionSinkHoldMaxSeconds, "retentionSinkHoldMaxSeconds", 0, 60, 31_536_000)),
		intOption(command.OptRetryDelayMax, "retryDelayMax", 0, 0, math.MaxInt64), // milliseconds
		intOption(command.OptDeliveryLimit, "deliveryLimit", 0, 0, math.MaxInt32),
		intOption(command.OptRetentionBytes, "retentionBytes", 0, 0, math.MaxInt64),
		boolOption(command.OptRemoveEmptyPartitions, "removeEmptyPartitions", false),
		intOption(command.OptGroupIdleSeconds, "groupIdleSeconds", 0, 0, math.MaxInt64),
		intOption(command.OptDeadLetterRetentionSeconds, "deadLetterRetentionSeconds", 0, 0, math.MaxInt64),
		stringOption(command.OptColumns, "columns"),
		withoutDefault(boolOption(command.OptSinkEnabled, "sinkEnabled", false)),
		withoutDefault(stringOption(command.OptSinkFormat, "sinkFormat")),
		withoutDefault(intOption(command.OptSinkMaxWindowMs, "sinkMaxWindowMs", 0, 100, 86_400_000)),
		withoutDefault(intOption(command.OptSinkTableDays, "sinkTableDays", 0, 1, 10_000)),
		withoutDefault(boolOption(command.OptSinkAutoColumns, "sinkAutoColumns", false)),
		withoutDefault(intOption(command.OptSinkHistoryDays, "sinkHistoryDays", 0, 1, MaxHistoryDays)),
		withoutDefault(stringOption(command.OptDroppedColumns, "droppedColumns")),
	}

	ignored := []uint64{command.OptPriority, command.OptMaxSize, command.OptTTL, command.OptMinPopWaitTime}
	for _, number := range ignored {
		all[number-1].Ignored = true
	}
	return all
}

// PushDefaults returns the options of a queue that is created by a push. It lists only the options
// that differ from the usual defaults.
func PushDefaults() []command.Option {
	return []command.Option{{Number: command.OptLeaseTime, Type: command.TypeInt, Int: 60}}
}

func intOption(number uint64, name string, def, lowest, highest int64) OptionSpec {
	return OptionSpec{Number: number, Name: name, Type: command.TypeInt, Min: lowest, Max: highest,
		Default: command.Option{Number: number, Type: command.TypeInt, Int: def}}
}

func boolOption(number uint64, name string, def bool) OptionSpec {
	return OptionSpec{Number: number, Name: name, Type: command.TypeBool,
		Default: command.Option{Number: number, Type: command.TypeBool, Bool: def}}
}

func stringOption(number uint64, name string) OptionSpec {
	return OptionSpec{Number: number, Name: name, Type: command.TypeString,
		Default: command.Option{Number: number, Type: command.TypeString}}
}

func withoutDefault(spec OptionSpec) OptionSpec {
	spec.Default = command.Option{Number: spec.Number, Type: command.TypeDefault}
	return spec
}

// UnsetMeaning says, for display, what applies while the named option without a default is not set.
func UnsetMeaning(name string) string {
	switch name {
	case "retentionSinkHoldMaxSeconds":
		return "no limit"
	case "sinkTableDays":
		return "all days"
	case "droppedColumns":
		return "[]"
	case "sinkHistoryDays":
		return "no history"
	}
	return "as the sink's settings"
}

// IsList reports whether the option's string holds a JSON list of columns, which users see as that list.
func (s OptionSpec) IsList() bool { return isList(s.Default) }

// ParseList checks the value of such an option, and returns the option for a configure command.
func (s OptionSpec) ParseList(text []byte) (command.Option, error) {
	if s.Number == command.OptDroppedColumns {
		return droppedOption(text)
	}
	return ColumnsOption(text)
}

// sinkName matches the values of retentionSinkHold.
var sinkName = regexp.MustCompile(`^[A-Za-z0-9._-]{0,64}$`)

// Check returns why a value is rejected for this option, or nil. Values that get clamped are not
// rejected. A list of columns is checked by ParseList instead.
func (s OptionSpec) Check(o command.Option) error {
	switch {
	case o.Type == command.TypeDefault:
		return nil
	case o.Type != s.Type:
		return fmt.Errorf("%s: the value has the wrong type", s.Name)
	case s.Type == command.TypeInt && !s.Clamp && (o.Int < s.Min || o.Int > s.Max):
		if s.Max == math.MaxInt64 {
			return fmt.Errorf("%s: %d is below %d", s.Name, o.Int, s.Min)
		}
		return fmt.Errorf("%s: %d is not between %d and %d", s.Name, o.Int, s.Min, s.Max)
	case s.Number == command.OptRetentionSinkHold && !sinkName.MatchString(o.Str):
		return fmt.Errorf("%s: %.80q must match [A-Za-z0-9._-]{0,64}", s.Name, o.Str)
	case s.Number == command.OptSinkFormat && o.Str != "jsonl" && o.Str != "parquet":
		return fmt.Errorf("%s: %.80q must be jsonl or parquet, or null for the format of the sink", s.Name, o.Str)
	}
	return nil
}

// clamp moves a value into the range of its option, if the option clamps.
func clamp(o command.Option) command.Option {
	if spec := specOf(o.Number); spec != nil && spec.Clamp {
		o.Int = min(max(o.Int, spec.Min), spec.Max)
	}
	return o
}

// specOf returns nil if there is no option with this number.
func specOf(number uint64) *OptionSpec {
	if number == 0 || number > uint64(len(specs)) {
		return nil
	}
	return &specs[number-1]
}

// Option returns the queue's value for an option, or the default if the option is not set. For an
// unknown option number, the result is the zero Option.
func (q *QueueConfig) Option(number uint64) command.Option {
	for i := range q.Options { // a linear search is enough, because few options are set
		if q.Options[i].Number == number {
			return q.Options[i]
		}
	}
	if spec := specOf(number); spec != nil {
		return spec.Default
	}
	return command.Option{}
}

// IsSet reports whether the queue has a value for an option. That value may equal the default.
func (q *QueueConfig) IsSet(number uint64) bool {
	return slices.ContainsFunc(q.Options, func(o command.Option) bool { return o.Number == number })
}

// KeepsDeadLetters reports whether a message that is given up becomes a dead letter.
func (q *QueueConfig) KeepsDeadLetters() bool {
	return q.Bool(command.OptDeadLetterQueue) || q.Bool(command.OptDLQAfterMaxRetries)
}

// EncryptionEnabled reports whether payloads of the queue are to be encrypted at rest.
func (q *QueueConfig) EncryptionEnabled() bool { return q.Bool(command.OptEncryptionEnabled) }

// Int returns the value of an integer option.
func (q *QueueConfig) Int(number uint64) int64 { return q.Option(number).Int }

// Bool returns the value of a boolean option.
func (q *QueueConfig) Bool(number uint64) bool { return q.Option(number).Bool }

// dedupHorizon returns the minimum time for which the queue's transaction IDs are kept.
func (q *QueueConfig) dedupHorizon() record.Micros {
	return dedup.Horizon(q.Int(command.OptDedupWindowSeconds), q.Int(command.OptCompletedRetentionSeconds))
}

// retentionRules returns the retention rules in a queue's options.
func (q *QueueConfig) retentionRules() retention.Rules {
	r := retention.Rules{MaxWait: q.Int(command.OptMaxWaitTimeSeconds)}
	if q.Bool(command.OptRetentionEnabled) {
		r.Seconds = q.Int(command.OptRetentionSeconds)
		r.Completed = q.Int(command.OptCompletedRetentionSeconds)
		r.Bytes = q.Int(command.OptRetentionBytes)
	}
	return r
}
