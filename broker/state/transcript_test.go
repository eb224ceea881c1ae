package state_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// TestTranscripts runs testdata/transcripts. Every command is one raft entry at the next index:
//
//	push at=<µs> [config=<version>] [flags=<n>] [enckey=<n>]
//		with input lines "queue partition [tx]=payload ..."
//	configure at=<µs> queue=<q> [mode=replace]
//		with input lines "name value"
//	tick at=<µs>
//	put at=<µs> key= value= ttl=<µs>
//
// These commands only read:
//
//	changed since=<µs>
//	partitions id=<queue> after=<id> since=<µs> limit=<n>
//	get key=
//	dump
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		n, next := newNode(t), uint32(0)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			n.t = t
			return n.run(d, &next)
		})
	})
}

// args are the arguments of a transcript command.
type args struct {
	at, config, flags, encKey, ttl, since, after, limit, queueID int
	queue, mode, key, value                                      string
}

func scanArgs(t *testing.T, d *datadriven.TestData) (a args) {
	a.limit = 1000
	for name, v := range map[string]any{
		"at": &a.at, "config": &a.config, "flags": &a.flags, "enckey": &a.encKey, "ttl": &a.ttl, "since": &a.since,
		"after": &a.after, "limit": &a.limit,
		"id": &a.queueID, "queue": &a.queue, "mode": &a.mode, "key": &a.key, "value": &a.value,
	} {
		d.MaybeScanArgs(t, name, v)
	}
	return a
}

func (n *node) run(d *datadriven.TestData, next *uint32) string {
	a := scanArgs(n.t.(*testing.T), d)
	at := record.Micros(a.at)
	switch d.Cmd {
	case "push":
		var items []item
		for line := range strings.Lines(d.Input) {
			words := strings.Fields(line)
			items = append(items, item{words[0], words[1], uint32(a.flags | a.encKey<<8), words[2:]})
		}
		return formatPush(n.apply(at, pushCmd(next, uint64(a.config), items...))[0].(*state.PushResult))
	case "tick":
		n.apply(at, tickCmd())
		return n.clock()
	case "configure":
		c := command.Configure{Queue: a.queue, Options: parseOptions(d.Input)}
		if a.mode == "replace" {
			c.Mode = command.Replace
		}
		config := n.apply(at, configureCmd(c))[0].(*state.QueueConfig)
		return fmt.Sprintf("queue %d config=%d options=%v\n", config.ID, config.Version, config.Options)
	case "put":
		out := n.apply(at, kvCmd(put(a.key, a.value, record.Micros(a.ttl))))[0].(*kv.Outcome)
		return fmt.Sprintf("applied=%v version=%d\n%s", out.Results[0].Applied, out.Results[0].Version, n.clock())
	case "dump":
		return n.dump()
	}
	return n.runQuery(d, a)
}

// runQuery runs the transcript commands that read.
func (n *node) runQuery(d *datadriven.TestData, a args) (out string) {
	n.read(func(r *state.Reader) {
		switch d.Cmd {
		case "changed":
			out = fmt.Sprintln(r.ChangedQueues(tenantOne, record.Micros(a.since)))
		case "get":
			doc, ok, err := r.Document(tenantOne, "n", a.key)
			out = fmt.Sprintf("%v %s version=%d expires=%d %v\n", ok, doc.Value, doc.Version, doc.Expires, err)
		case "partitions":
			since := record.Micros(a.since)
			if since == 0 {
				since = record.Beginning
			}
			page, more := r.Partitions(record.QueueID(a.queueID), record.PartitionID(a.after), since, a.limit)
			out = fmt.Sprintf("%+v more=%v\n", page, more)
		default:
			n.t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
		}
	})
	return out
}

func (n *node) clock() (out string) {
	n.read(func(r *state.Reader) { out = fmt.Sprintf("now %d, ttlnow %d\n", r.SafeTime(), r.TTLClock()) })
	return out
}

func formatPush(r *state.PushResult) string {
	var b strings.Builder
	fmt.Fprintf(&b, "timestamp %d", r.TS)
	if r.Stale {
		b.WriteString(" stale")
	}
	b.WriteString("\n")
	for i, a := range r.Appends {
		fmt.Fprintf(&b, "%d base=%d", i, a.Base)
		for _, d := range a.Duplicates {
			fmt.Fprintf(&b, " [%d is a duplicate of offset %d, message %d]", d.Index, d.Offset, d.ID[15])
		}
		b.WriteString("\n")
	}
	return b.String()
}

// parseOptions parses lines of the form "name value". The value "null" means the default.
func parseOptions(text string) (options []command.Option) {
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		for _, spec := range state.OptionSpecs() {
			if spec.Name != name {
				continue
			}

			o := command.Option{Number: spec.Number, Type: spec.Type}
			switch {
			case value == "null":
				o.Type = command.TypeDefault
			case spec.Type == command.TypeInt:
				_, _ = fmt.Sscan(value, &o.Int) // a bad number shows up as 0 in the transcript
			case spec.Type == command.TypeBool:
				o.Bool = value == "true"
			default:
				o.Str = value
			}
			options = append(options, o)
		}
	}
	return options
}
