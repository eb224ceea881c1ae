package command

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"queen/broker/wire"
	"queen/stages/record"
)

// Option numbers are stored, so they must never change. Names, defaults and ranges are in
// broker/state/options.go.
const (
	OptLeaseTime uint64 = iota + 1
	OptRetryLimit
	OptRetryDelay
	OptPriority
	OptMaxSize
	OptTTL
	OptMinPopWaitTime
	OptDeadLetterQueue
	OptDLQAfterMaxRetries
	OptDelayedProcessing
	OptWindowBuffer
	OptRetentionEnabled
	OptRetentionSeconds
	OptCompletedRetentionSeconds
	OptMaxWaitTimeSeconds
	OptDedupWindowSeconds
	OptEncryptionEnabled
	OptRetentionSinkHold
	OptRetentionSinkHoldMaxSeconds
	OptRetryDelayMax
	OptDeliveryLimit
	OptRetentionBytes
	OptRemoveEmptyPartitions
	OptGroupIdleSeconds
	OptDeadLetterRetentionSeconds
	OptColumns // its string is a JSON list of typed.Column
	OptSinkEnabled
	OptSinkFormat
	OptSinkMaxWindowMs
	OptSinkTableDays
	OptSinkAutoColumns
	OptSinkHistoryDays
	OptDroppedColumns // like OptColumns; from cluster version 12 on
)

// OptionType is the type of an option's value.
type OptionType uint8

// The types of option values.
const (
	TypeDefault OptionType = 0 // resets the option to its default; only in a configure command
	TypeInt     OptionType = 1
	TypeBool    OptionType = 2
	TypeString  OptionType = 3
)

// Option is an option of a queue with its value. Type says which of Int, Bool and Str is set.
type Option struct {
	Number uint64
	Type   OptionType
	Int    int64
	Bool   bool
	Str    string
}

// OptionTypeOf returns the type of an option's value. ok is false if there is no option with this
// number.
func OptionTypeOf(number uint64) (t OptionType, ok bool) {
	switch number {
	case OptDeadLetterQueue, OptDLQAfterMaxRetries, OptRetentionEnabled, OptEncryptionEnabled,
		OptRemoveEmptyPartitions, OptSinkEnabled, OptSinkAutoColumns:
		return TypeBool, true
	case OptRetentionSinkHold, OptColumns, OptSinkFormat, OptDroppedColumns:
		return TypeString, true
	}
	return TypeInt, number >= OptLeaseTime && number <= OptDroppedColumns
}

// AppendOptions appends a list of options, sorted by number. If an option occurs several times, the
// last value counts.
func AppendOptions(dst []byte, options []Option) []byte {
	sorted := slices.Clone(options)
	slices.Reverse(sorted)
	slices.SortStableFunc(sorted, func(a, b Option) int { return cmp.Compare(a.Number, b.Number) })
	sorted = slices.CompactFunc(sorted, func(a, b Option) bool { return a.Number == b.Number })

	dst = binary.AppendUvarint(dst, uint64(len(sorted)))
	for _, o := range sorted {
		dst = binary.AppendUvarint(dst, o.Number)
		dst = append(dst, byte(o.Type))
		switch o.Type {
		case TypeInt:
			dst = binary.BigEndian.AppendUint64(dst, uint64(o.Int))
		case TypeBool:
			dst = wire.AppendBool(dst, o.Bool)
		case TypeString:
			dst = wire.AppendString(dst, o.Str)
		}
	}
	return dst
}

// ReadOptions decodes a list of options. The numbers must be known and ascending, and each value
// must have the option's type or be the default.
func ReadOptions(r *wire.Reader) []Option {
	var options []Option
	last := uint64(0)
	for range r.Count(2) {
		o := Option{Number: r.Uvarint(), Type: OptionType(r.U8())}
		want, known := OptionTypeOf(o.Number)
		switch {
		case r.Err() != nil:
			return nil
		case !known || o.Number <= last:
			r.Failf("option %d after option %d", o.Number, last)
			return nil
		case o.Type != TypeDefault && o.Type != want:
			r.Failf("option %d has type %d, not %d", o.Number, o.Type, want)
			return nil
		}

		switch o.Type {
		case TypeInt:
			o.Int = r.I64()
		case TypeBool:
			o.Bool = r.Bool()
		case TypeString:
			o.Str = r.String()
		}

		last = o.Number
		options = append(options, o)
	}
	return options
}

// Mode says what happens to options that a configure command does not name.
type Mode uint8

// The modes of a configure command.
const (
	Merge   Mode = 0 // unnamed options keep their values
	Replace Mode = 1 // unnamed options go back to their defaults, except for columns and OptSink*
)

// Configure is the body of a configure command. The command creates the queue if necessary.
type Configure struct {
	Tenant    record.TenantID
	Queue     string
	Mode      Mode
	Namespace *string // nil: not set by this command
	Task      *string // nil: not set by this command
	Options   []Option
	Topic     *TopicChange // nil: the queue keeps its Topic
}

// Append appends the encoded body.
func (c Configure) Append(dst []byte) []byte {
	dst = append(dst, c.Tenant[:]...)
	dst = wire.AppendString(dst, c.Queue)
	dst = append(dst, byte(c.Mode))
	for _, s := range []*string{c.Namespace, c.Task} {
		dst = wire.AppendBool(dst, s != nil)
		if s != nil {
			dst = wire.AppendString(dst, *s)
		}
	}

	dst = wire.AppendBool(AppendOptions(dst, c.Options), c.Topic != nil)
	if c.Topic != nil {
		dst = c.Topic.append(dst)
	}
	return dst
}

// DecodeConfigure decodes the body of a configure command.
func DecodeConfigure(body []byte) (Configure, error) {
	r := wire.NewReader(body)
	c := Configure{Tenant: r.ID(), Queue: r.String(), Mode: Mode(r.U8())}
	if c.Mode > Replace {
		r.Failf("unknown mode %d", c.Mode)
	}

	for _, s := range []**string{&c.Namespace, &c.Task} {
		if r.Bool() {
			name := r.String()
			*s = &name
		}
	}

	c.Options = ReadOptions(r)
	if r.Bool() {
		c.Topic = readTopicChange(r)
	}

	if err := r.End(); err != nil {
		return Configure{}, fmt.Errorf("configure body: %w", err)
	}
	return c, nil
}
