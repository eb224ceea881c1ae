package state

import (
	"encoding/json"
	"slices"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// DefaultRetention is the retention that a queue gets when it is created. The values become the
// queue's own options, so a later change of the default affects no existing queue.
//
// The default comes from the settings of the nodes, which Apply must not read. So the default is a
// KV entry of the control plane's tenant, like the registrations of sinks.
type DefaultRetention struct {
	Seconds int64 `json:"seconds"` // for retentionSeconds; 0 means none
	Bytes   int64 `json:"bytes"`   // for retentionBytes; 0 means none
}

const (
	defaultsNamespace   = "defaults"
	defaultRetentionKey = "retention"
)

// Command returns the KV batch that makes d the default.
func (d DefaultRetention) Command() command.KV {
	op := kv.Op{Kind: kv.Delete, NS: defaultsNamespace, Key: defaultRetentionKey}
	if d != (DefaultRetention{}) {
		op.Kind = kv.Put
		op.Forever = true
		op.Value, _ = json.Marshal(d) // two integers cannot fail
	}
	return command.KV{Tenant: record.ProxyTenant, Ops: []kv.Op{op}}
}

// DefaultRetention returns the stored default.
func (r *Reader) DefaultRetention() (DefaultRetention, error) {
	return r.s.readDefaultRetention(dbReader{s: r.s})
}

func (s *State) readDefaultRetention(from kv.Reader) (d DefaultRetention, err error) {
	doc, ok, err := kv.Find(from, record.ProxyTenant, s.meta.now, s.meta.ttlNow, defaultsNamespace, defaultRetentionKey)
	// Treat a damaged entry as empty, because returning an error would stop every node.
	if !ok || json.Unmarshal(doc.Value, &d) != nil {
		return DefaultRetention{}, err
	}
	return d, err
}

// inheritedRetention returns the part of the default retention that a configure command gives to a
// queue. q is nil for a new queue, which gets all of it.
//
// An existing queue never gains a limit, because that could remove old records. But a replace keeps
// a limit that equals the default. Otherwise an application that configures its queue at each start
// would lose the default at its second start.
func (s *State) inheritedRetention(from kv.Reader, q *queue, mode command.Mode) (DefaultRetention, error) {
	if q != nil && mode != command.Replace {
		return DefaultRetention{}, nil
	}
	d, err := s.readDefaultRetention(from)
	if q == nil {
		return d, err
	}

	current := q.config.retentionRules()
	if current.Seconds != d.Seconds {
		d.Seconds = 0
	}
	if current.Bytes != d.Bytes {
		d.Bytes = 0
	}
	return d, err
}

// addTo returns the options of a command, followed by the defaults for the options that the command
// does not name. It adds nothing that would have no effect: no limit to retentionEnabled=false, and
// no retentionEnabled=true if the command has set all limits to 0.
func (d DefaultRetention) addTo(named []command.Option) []command.Option {
	config := QueueConfig{Options: slices.Clone(named)}
	isNamed := func(number uint64) bool {
		return slices.ContainsFunc(named, func(o command.Option) bool { return o.Number == number })
	}
	isOff := isNamed(command.OptRetentionEnabled) && !config.Bool(command.OptRetentionEnabled)
	if isOff || d == (DefaultRetention{}) {
		return named
	}

	for _, limit := range []command.Option{
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: d.Seconds},
		{Number: command.OptRetentionBytes, Type: command.TypeInt, Int: d.Bytes},
	} {
		if limit.Int > 0 && !isNamed(limit.Number) {
			config.Options = append(config.Options, limit)
		}
	}

	config.Options = append(config.Options,
		command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true})
	if !config.retentionRules().HasLimit() {
		return named
	}
	return config.Options
}
