package state_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/broker/state/retention"
	"queen/internal/sinkstate"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

var tenantOne = record.TenantID{0: 1}

// node is a state with its segments on a simulated disk.
type node struct {
	t        testing.TB
	fs       *crashdisk.FS
	segments *segment.Store
	*state.State
}

// sealBytes is small, so that tests have several segments.
const sealBytes = 4096

// These limits are small, so that tests sometimes move transaction IDs from memory to pebble.
const (
	maxRecent      = 20
	maxRecentBytes = 3000
)

// openNode opens a state on a disk. gen is the segment store's generation, which must differ at
// each restart.
func openNode(t testing.TB, fs *crashdisk.FS, gen uint32) *node {
	t.Helper()
	n, err := tryOpen(t, fs, gen)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func openSegments(fs *crashdisk.FS, gen uint32) (*segment.Store, error) {
	return segment.Open(segment.Options{FS: fs, Dir: "segments", SealBytes: sealBytes, Generation: gen})
}

func tryOpen(t testing.TB, fs *crashdisk.FS, gen uint32) (*node, error) {
	t.Helper()
	segments, err := openSegments(fs, gen)
	if err != nil {
		return nil, err
	}
	s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments,
		Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	if err != nil {
		return nil, err
	}
	s.SetMaxRecent(maxRecent, maxRecentBytes)
	return &node{t: t, fs: fs, segments: segments, State: s}, nil
}

func newNode(t testing.TB) *node {
	t.Helper()
	n := openNode(t, crashdisk.New(), 1)
	t.Cleanup(n.close)
	return n
}

func (n *node) close() {
	n.t.Helper()
	if err := n.Close(); err != nil {
		n.t.Error(err)
	}
	if err := n.segments.Close(); err != nil {
		n.t.Error(err)
	}
}

// entry puts commands into one raft entry, all with the same proposed time.
func entry(at record.Micros, commands ...command.Command) []byte {
	e := command.AppendEntry(nil)
	for _, c := range commands {
		c.Time = at
		e = command.AppendCommand(e, c)
	}
	return e
}

// apply applies a raft entry at the next index.
func (n *node) apply(at record.Micros, commands ...command.Command) []any {
	n.t.Helper()
	results, err := n.Apply(n.Applied()+1, entry(at, commands...))
	if err != nil {
		n.t.Fatal(err)
	}
	if len(results) != len(commands) {
		n.t.Fatalf("%d results for %d commands", len(results), len(commands))
	}
	return results
}

func tickCmd() command.Command { return command.Command{Kind: command.KindTick} }

func bootstrapCmd(clusterID [16]byte) command.Command {
	bootstrap := command.Bootstrap{ClusterID: clusterID, Version: command.MaxClusterVersion}
	return command.Command{Kind: command.KindBootstrap, Body: bootstrap.Append(nil)}
}

// registerCmd makes these the registered sinks of tenantOne. Each mirrors all queues, and retention
// does not wait for it until it has a start entry.
func registerCmd(sinks ...string) command.Command {
	var registered sinkstate.Registrations
	for _, name := range sinks {
		spec := sinkapi.SinkSpec{Name: name, Lake: "s3://lake/" + name, All: true, Start: "earliest"}
		registered = registered.Add(spec, 1)
	}
	value, err := sinkapi.MarshalEntry(registered)
	if err != nil {
		panic(err)
	}
	op := kv.Op{Kind: kv.Put, NS: "sinks", Key: tenantOne.String(), Value: value, Forever: true}
	return command.Command{
		Kind: command.KindKV, Body: command.KV{Tenant: record.ProxyTenant, Ops: []kv.Op{op}}.Append(nil),
	}
}

func kvCmd(ops ...kv.Op) command.Command {
	return command.Command{Kind: command.KindKV, Body: command.KV{Tenant: tenantOne, Ops: ops}.Append(nil)}
}

func put(key, value string, ttl record.Micros) kv.Op {
	return kv.Op{Kind: kv.Put, NS: "n", Key: key, Value: []byte(value), TTL: ttl, Forever: ttl == 0}
}

func configureCmd(c command.Configure) command.Command {
	c.Tenant = tenantOne
	return command.Command{Kind: command.KindConfigure, Body: c.Append(nil)}
}

// item is one append of a push. Each message has the form "tx=payload", where tx is the transaction
// ID. "=payload" has no transaction ID.
type item struct {
	queue, partition string
	flags            uint32
	messages         []string
}

// pushCmd builds a push. Message IDs count up from *next.
func pushCmd(next *uint32, config uint64, items ...item) command.Command {
	p := command.Push{Tenant: tenantOne}
	queues := make(map[string]int)
	for _, it := range items {
		if _, ok := queues[it.queue]; !ok {
			queues[it.queue] = len(p.Queues)
			p.Queues = append(p.Queues, command.PushQueue{Name: it.queue, Config: config})
		}
		if it.flags&record.FlagEncrypted != 0 {
			p.Key = uint64(it.flags >> 8) // tests pass the key's fingerprint in the upper bits of flags
		}

		a := command.PushAppend{
			Queue: queues[it.queue], Partition: it.partition, Flags: it.flags & 0xff, Count: len(it.messages),
		}
		for _, m := range it.messages {
			tx, payload, _ := strings.Cut(m, "=")
			*next++
			a.Block = segment.AppendMessage(a.Block, segment.Message{
				ID: messageID(*next), TxID: []byte(tx), Payload: []byte(payload),
			})
		}
		p.Appends = append(p.Appends, a)
	}
	return command.Command{Kind: command.KindPush, Body: p.Append(nil)}
}

func messageID(n uint32) (id [16]byte) {
	id[12], id[13], id[14], id[15] = byte(n>>24), byte(n>>16), byte(n>>8), byte(n)
	return id
}

func (n *node) read(fn func(r *state.Reader)) {
	n.t.Helper()
	if err := n.Read(func(r *state.Reader) error { fn(r); return nil }); err != nil {
		n.t.Fatal(err)
	}
}

// log returns a queue's appends and their records as text, read from the segments. Removed records
// are left out.
func (n *node) log(id record.QueueID) string {
	n.t.Helper()
	var b strings.Builder
	var view segment.View
	var live []retention.Span
	names := make(map[record.PartitionID]string)
	n.read(func(r *state.Reader) {
		view, live = r.Segments(id), r.Removed(id).Live(record.Beginning, 1<<62)
		page, _ := r.Partitions(id, 0, record.Beginning, 1<<30)
		for _, p := range page {
			names[p.ID] = p.Name
		}
	})

	var headers []record.Header
	for _, span := range live {
		for h, err := range view.Headers(span.From, span.To) {
			if err != nil {
				n.t.Fatal(err)
			}
			headers = append(headers, h)
		}
	}

	list := segment.NewListing(id, headers)
	err := n.segments.Bodies(context.Background(), &list, list.Appends, func(i int, body record.Body) error {
		h := body.Header()
		fmt.Fprintf(&b, "  %d %s base=%d count=%d weight=%d flags=%d\n",
			h.TS, names[h.Partition], h.Base, h.Count, h.Weight, h.Flags)
		for r, err := range body.Records() {
			if err != nil {
				return err
			}
			fmt.Fprintf(&b, "    %d %s %s\n", r.Offset, r.TxID, r.Payload)
		}
		return nil
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return b.String()
}

// dump returns everything that readers can see: clock, queues, partitions, records. For the entries
// in pebble, see state.Dump.
func (n *node) dump() string {
	n.t.Helper()
	var b strings.Builder
	var queues []*state.QueueConfig
	n.read(func(r *state.Reader) {
		fmt.Fprintf(&b, "applied %d, now %d, ttlnow %d\n", n.Applied(), r.SafeTime(), r.TTLClock())
		for _, id := range r.QueueIDs() {
			q, _ := r.QueueByID(id)
			queues = append(queues, q)
		}
	})

	for _, q := range queues {
		fmt.Fprintf(&b, "queue %d %s ns=%q task=%q created=%d config=%d options=%v\n",
			q.ID, q.Name, q.Namespace, q.Task, q.Created, q.Version, q.Options)
		if q.Key != 0 {
			fmt.Fprintf(&b, "  encrypted with %d\n", uint64(q.Key))
		}

		n.read(func(r *state.Reader) {
			last, ok := r.LastTimestamp(q.ID)
			fmt.Fprintf(&b, "  last timestamp %d %v\n", last, ok)
			if removed := r.Removed(q.ID); removed.Below > 0 {
				fmt.Fprintf(&b, "  removed %v\n", removed)
			}
			page, _ := r.Partitions(q.ID, 0, record.Beginning, 1<<30)
			for _, p := range page {
				fmt.Fprintf(&b, "  partition %d %s next=%d start=%d last=%d created=%d\n",
					p.ID, p.Name, p.Next, p.Start, p.Last, p.Created)
			}
		})
		b.WriteString(n.log(q.ID))
	}
	return b.String()
}

// readLostRanges returns all lost ranges of a sink and a queue that begin before a timestamp.
func readLostRanges(
	r *state.Reader, tenant record.TenantID, sink, queue string, before record.Micros,
) ([]record.Range, error) {
	var list state.LostListing
	for {
		more, err := list.ReadPage(r, tenant, sink, queue, record.Beginning, before)
		if !more {
			return list.Ranges(), err
		}
	}
}
