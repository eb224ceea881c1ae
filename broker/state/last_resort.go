package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// The last resort for a full disk is a retention that empties one queue, although its sinks have not
// mirrored the records. `queen queue configure` may reject those options, or the way back. So this file puts
// both through the checks of that command, before the status prints them.

// LastResort says how to empty a queue with `queen queue configure`. Options are given as that command's
// arguments, such as "retentionEnabled=true retentionSeconds=1".
type LastResort struct {
	// Rejection is why the command would be rejected. If it is set, the other fields are empty.
	Rejection string
	Options   string
	// InForce means that the queue already has these options.
	InForce bool
	// AgeSeconds is the age at which the options remove an unmirrored record. A sink's allowed lag comes
	// on top.
	AgeSeconds int64
	// Restore has the options of one or two commands that bring back the current values.
	Restore []string
	// RestoreRejection is why the current values cannot be set again. Restore then turns retention off.
	RestoreRejection string
}

// LastResort returns the last resort for an existing queue.
func (r *Reader) LastResort(q *QueueConfig) (l LastResort, _ error) {
	options := []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: 1},
		{Number: command.OptRetentionSinkHoldMaxSeconds, Type: command.TypeInt, Int: 60},
	}
	sinks, err := r.Registrations(q.Tenant)
	if err != nil {
		return l, err
	}
	if q.rejection(sinks, options) != "" { // a longer completedRetentionSeconds would lose its effect
		reset := command.Option{Number: command.OptCompletedRetentionSeconds, Type: command.TypeDefault}
		options = append(options, reset)
	}
	if l.Rejection = q.rejection(sinks, options); l.Rejection != "" {
		return l, nil
	}
	skipped, err := r.SkippedRecordsAtRisk(command.Configure{Tenant: q.Tenant, Queue: q.Name, Options: options})
	if skipped != 0 || err != nil {
		return LastResort{Rejection: "the queue's history began less than a minute ago"}, err
	}

	emptying := q.with(options)
	l.Options = formatOptions(options)
	l.InForce = !slices.ContainsFunc(options, func(o command.Option) bool { return q.Option(o.Number) != o })
	if l.AgeSeconds, err = r.removalAge(emptying); err != nil {
		return LastResort{}, err
	}

	steps := q.restoreSteps(options)
	if l.RestoreRejection = emptying.rejection(sinks, steps...); l.RestoreRejection != "" {
		steps = [][]command.Option{new(QueueConfig).currentValues(options)}
	}
	for _, step := range steps {
		l.Restore = append(l.Restore, formatOptions(step))
	}
	return l, nil
}

// removalAge returns LastResort.AgeSeconds for the options of emptying. A paused queue may have no
// exemption.
func (r *Reader) removalAge(emptying *QueueConfig) (int64, error) {
	age := emptying.retentionRules().Seconds
	q := r.s.queues[emptying.ID]
	if q == nil {
		return age, nil
	}

	reader := r.sinkReader(emptying.Tenant)
	sinks, err := reader.sinksOf(emptying.Name)
	exemptions, exemptionsErr := reader.exemptions(q, emptying.namedHold(), sinks, 0)
	if len(exemptions) > 0 {
		age = emptying.newExemption(record.Beginning, emptying.holdLimit(0), emptying.HasHistory()).AgeLimit
	}
	if maxWait := emptying.retentionRules().MaxWait; maxWait > 0 { // it ignores exemptions
		age = min(age, maxWait)
	}
	return age, cmp.Or(err, exemptionsErr)
}

// DormantLimits returns the arguments of `queen queue configure` that clear the limits which
// retentionEnabled=true would bring back into force, such as "retentionBytes=". It returns "" if there are
// none. It leaves out retentionSeconds, for a command that sets that option.
func (q *QueueConfig) DormantLimits() string {
	var resets []command.Option
	for _, number := range []uint64{
		command.OptRetentionBytes, command.OptCompletedRetentionSeconds, command.OptRetentionSinkHoldMaxSeconds,
	} {
		if q.Int(number) > 0 && !q.Bool(command.OptRetentionEnabled) {
			resets = append(resets, command.Option{Number: number, Type: command.TypeDefault})
		}
	}
	return formatOptions(resets)
}

// restoreSteps returns the commands that give some options of retention their current values again. A limit
// can be set only while retention is on. So if a queue has a limit although its retention is off, a first
// command sets that limit.
func (q *QueueConfig) restoreSteps(options []command.Option) [][]command.Option {
	current := q.currentValues(options)
	isLimit := func(o command.Option) bool { return o.Int > 0 }
	if q.Bool(command.OptRetentionEnabled) || !slices.ContainsFunc(current, isLimit) {
		return [][]command.Option{current}
	}

	limits := slices.DeleteFunc(slices.Clone(current), func(o command.Option) bool { return !isLimit(o) })
	return [][]command.Option{limits, slices.DeleteFunc(current, isLimit)}
}

// currentValues returns the queue's values of some options. An option that is not set has TypeDefault. So has
// a negative number, which means the same, and which the command does not accept.
func (q *QueueConfig) currentValues(options []command.Option) (current []command.Option) {
	for _, o := range options {
		value := q.Option(o.Number)
		if !q.IsSet(o.Number) || value.Int < 0 {
			value = command.Option{Number: o.Number, Type: command.TypeDefault}
		}
		current = append(current, value)
	}
	return current
}

// rejection returns why one of these strict requests would be rejected, if they were sent in order, or "".
func (q *QueueConfig) rejection(sinks sinkstate.Registrations, requests ...[]command.Option) string {
	for _, options := range requests {
		next := q.with(options)
		if conflict := cmp.Or(next.findTopicConflict(), next.findHistoryConflict(sinks, true)); conflict != nil {
			return conflict.Message
		}
		// The key does not matter, because a problem with it is the same before and after.
		if problems := q.StrictProblems(next, options, q.Key, sinks); len(problems) > 0 {
			return problems[0].Text
		}
		q = next
	}
	return ""
}

// with returns a copy of q that has these options too.
func (q *QueueConfig) with(options []command.Option) *QueueConfig {
	next := new(*q)
	configureEffect{Configure: command.Configure{Options: options}}.applyTo(next, DefaultRetention{})
	return next
}

func formatOptions(options []command.Option) string {
	var args []string
	for _, o := range options {
		arg := specOf(o.Number).Name + "="
		if o.Type != command.TypeDefault {
			arg += fmt.Sprint(optionValue(o))
		}
		args = append(args, arg)
	}
	return strings.Join(args, " ")
}
