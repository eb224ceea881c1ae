package broker

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/dedup"
	"queen/broker/kv"
	"queen/broker/producer"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	dumpHeader       = "now %d applied %d" // first line of a dump; changes at each startup
	fixtureQueue     = "заказы/eu 100%"    // the queue that the sink's KV entries refer to
	fixtureSink      = "lake"
	shortTTL         = 30 * time.Second // as long as a lease
	longTTL          = 24 * time.Hour
	fixtureSealBytes = 4 << 10 // bytes, so that a small directory has sealed segments
	maxArchiveBytes  = 300_000 // bytes
)

// fixtureMessageID derives the message ID of a fixture record from its transaction ID. If the
// producer sent no transaction ID, the broker uses the message ID instead, so tx already is the
// message ID.
func fixtureMessageID(tx string) [16]byte {
	if id, err := uuid.Parse(tx); err == nil {
		return id
	}
	sum := sha256.Sum256([]byte(tx))
	return [16]byte(sum[:16])
}

// writeFixture writes a fixture with this build: a data directory and the dump of its contents. The
// directory is copied while in use, so opening it requires a raft replay.
func writeFixture(t *testing.T, name string) {
	t.Helper()
	archive, golden := filepath.Join(fixturesDir, name+".tar.zst"), filepath.Join(fixturesDir, name+".txt")
	live, killed := filepath.Join(t.TempDir(), "live"), filepath.Join(t.TempDir(), "killed")
	clock := &manualClock{start: time.Date(2026, 10, 2, 10, 0, 0, 0, time.UTC)}
	opts := clock.options(t, live)
	opts.SealBytes, opts.Rand = fixtureSealBytes, rand.NewChaCha8([32]byte{1})
	b := startBroker(t, opts)
	serial := 0
	firstRun(t, b, clock, &serial)
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	b = startBroker(t, opts)
	secondRun(t, b, clock, &serial)
	copyWhenIdle(t, b, live, killed)
	dump := dumpBroker(t, b)
	head := fmt.Sprintf(dumpHeader, b.State().Now(), b.State().Applied())
	if err := pack(killed, archive); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(golden, []byte(head+"\n"+dump.text), 0o644); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(archive)
	if err != nil || info.Size() > maxArchiveBytes {
		t.Errorf("%s: %v, %v, at most %d bytes are allowed", archive, info, err, maxArchiveBytes)
	}
}

// firstRun is the workload before the clean restart.
func firstRun(t *testing.T, b *Broker, clock *manualClock, serial *int) {
	t.Helper()
	configureFixtureQueues(t, b)
	pushRounds(t, b, clock, 6, serial)
	pushBatch(t, b, 0)
	putAppEntries(t, b, "before")
}

// secondRun is the workload before the kill. A snapshot in the middle flushes the state; the
// commands after the snapshot are left for raft to replay.
func secondRun(t *testing.T, b *Broker, clock *manualClock, serial *int) {
	t.Helper()
	pushRounds(t, b, clock, 6, serial)
	putSinkEntries(t, b, 1)
	putAppEntries(t, b, "first")
	if err := b.takeSnapshot(); err != nil {
		t.Fatal(err)
	}
	pushRounds(t, b, clock, 10, serial)
	putSinkEntries(t, b, 2)
	putAppEntries(t, b, "second")
	pushBatch(t, b, 1)
	pushRounds(t, b, clock, 3, serial)
}

// pushRounds runs one round of pushes every 1.2 seconds. A round has one push for each partition,
// and then one push into several queues at once.
func pushRounds(t *testing.T, b *Broker, clock *manualClock, rounds int, serial *int) {
	t.Helper()
	for range rounds {
		clock.elapsed.Add(int64(1234567 * time.Microsecond))
		pushEach(t, b, serial)
		tenant, err := parseTenantID(record.DefaultTenant)
		if err != nil {
			t.Fatal(err)
		}
		p := command.Push{Tenant: tenant, Queues: []command.PushQueue{{Name: "plain"}, {Name: fixtureQueue}}}
		for i, partition := range []string{"Default", "across", "Default"} {
			*serial++
			tx := fmt.Sprint("across ", *serial)
			block := segment.AppendMessage(nil, segment.Message{
				ID: fixtureMessageID(tx), TxID: []byte(tx), Payload: []byte(tx[len("across "):]),
			})
			p.Appends = append(p.Appends, command.PushAppend{
				Queue: i / 2, Partition: partition, Count: 1, Block: block,
			})
		}
		if _, err := b.Propose(t.Context(), command.KindPush, p.Append(nil)); err != nil {
			t.Fatal(err)
		}
	}
}

// batchPartition is the partition of the queue "plain" that an idempotent Kafka producer writes to.
const batchPartition = "0"

// batchMillis is the timestamp of that producer's records.
const batchMillis = 1798249336793

// pushBatch pushes batch n of the Kafka producer, as a compressed append of 20 records.
func pushBatch(t *testing.T, b *Broker, n int32) state.AppendResult {
	t.Helper()
	const count = 20
	batch := producer.Batch{Sequence: n * count, Count: count, Hash: 1}
	a := command.PushAppend{
		Partition: batchPartition, Flags: record.FlagCompressed | record.FlagNumbered | record.FlagKafka, Count: count,
		FirstID:  dedup.AppendProducerID(nil, 7, 0, batch.Sequence),
		Producer: &producer.Append{ID: producer.ID{Producer: 7}, Batches: []producer.Batch{batch}},
	}
	for sequence := batch.Sequence; sequence < batch.End(); sequence++ {
		m := segment.Message{
			TxID:    dedup.AppendProducerID(nil, 7, 0, sequence),
			Payload: fmt.Appendf(nil, `{"kafka":1,"timestamp":%d,"value":%d}`, batchMillis, sequence),
		}
		a.Times.Add(m.Payload)
		a.Block = segment.AppendMessage(a.Block, m)
		a.Weight += int32(record.Weight(len(m.TxID), len(a.Partition), len(m.Payload)))
	}
	size, _ := segment.Compress(a.Block, nil)
	a.Block = a.Block[:size]
	tenant, err := parseTenantID(record.DefaultTenant)
	must(t, err)
	p := command.Push{Tenant: tenant, Queues: []command.PushQueue{{Name: "plain"}}, Appends: []command.PushAppend{a}}
	result, err := b.Propose(t.Context(), command.KindPush, p.Append(nil))
	must(t, err)
	return result.(*state.PushResult).Appends[0]
}

func configureFixtureQueues(t *testing.T, b *Broker) {
	t.Helper()
	tenant, err := parseTenantID(record.DefaultTenant)
	if err != nil {
		t.Fatal(err)
	}
	namespace, task := "shop", ""
	for _, c := range []command.Configure{
		{Queue: fixtureQueue, Options: []command.Option{
			{Number: command.OptDedupWindowSeconds, Type: command.TypeInt, Int: 7200},
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: fixtureSink},
			{Number: command.OptRetryLimit, Type: command.TypeDefault},
		}},
		{Queue: "configured only", Namespace: &namespace, Task: &task, Mode: command.Replace},
	} {
		c.Tenant = tenant
		if _, err := b.Propose(t.Context(), command.KindConfigure, c.Append(nil)); err != nil {
			t.Fatal(err)
		}
	}
}

// pushEach pushes into every partition, and some records twice.
func pushEach(t *testing.T, b *Broker, serial *int) {
	t.Helper()
	payloads := []string{
		`{"total":42.00}`, "{\r\n \"n\": 9007199254740993123\n}", `"é 🛒 \u003c<>&"`, ``, `null`, `""`, ` [ 1 , -0 ] `,
	}
	for _, p := range [][2]string{
		{fixtureQueue, "Default"}, {fixtureQueue, "клиент/1"}, {fixtureQueue, "a b%2F+~"}, {"a/b", "p0"}, {"a/b", "p1"},
		{"plain", "Default"},
	} {
		var messages []segment.Message
		for range 1 + *serial%4 {
			*serial++
			m := segment.Message{
				TxID: fmt.Appendf(nil, "tx %d \"\\\t é", *serial), Payload: []byte(payloads[*serial%len(payloads)]),
			}
			m.ID = fixtureMessageID(string(m.TxID))
			switch *serial % 5 {
			case 0:
				m.ID, m.TxID = fixtureMessageID(fmt.Sprint("message ", *serial)), nil
			case 1:
				m.Trace = []byte("0123456789abcdef")
			case 2:
				m.Producer = []byte("producer of " + p[0])
			}
			messages = append(messages, m)
		}
		want := 0
		// Repeat a message within the append. A message without a transaction ID is never a
		// duplicate.
		if m := messages[0]; m.TxID != nil {
			messages, want = append(messages, m), 1
		}
		response, err := b.Propose(t.Context(), command.KindPush, encodePush(t, p[0], p[1], messages...))
		if err != nil {
			t.Fatal(err)
		}
		if a := response.(*state.PushResult).Appends[0]; a.Base < 0 || len(a.Duplicates) != want {
			t.Fatalf("push to %q: %+v", p[0], a)
		}
	}
}

// putSinkEntries writes the KV entries of a sink that has committed window k-1 and has an open
// intent for window k.
func putSinkEntries(t *testing.T, b *Broker, k int) {
	t.Helper()
	base := "s3:" + fixtureSink + ":" + record.EscapeName(fixtureQueue) + ":"
	now := b.State().Now()
	ops := []sinkapi.Op{
		{
			Kind: sinkapi.OpPut, Key: base + "lease", TTL: shortTTL,
			Value: []byte(`{"instance":"node-1","incarnation":"0123456789abcdef","sinceMs":1790935200000}`),
		},
		{Kind: sinkapi.OpPut, Key: base + "start", Forever: true, Value: []byte(`{"start":"earliest"}`)},
		{
			Kind: sinkapi.OpPut, Key: base + "intent", Forever: true,
			Value: fmt.Appendf(nil,
				`{"k":%d,"tStart":%d,"tEnd":%d,"at":"2026-10-02T10:00:30.000000Z","format":"jsonl",`+
					`"compression":"zstd","level":3,"layout":"merged","align":"hour","prefix":"queen",`+
					`"bucket":"lake","endpoint":"http://127.0.0.1:9000","writer":"queen-s3/2.0.0 jsonl+zstd",`+
					`"encoder":"klauspost/compress v1.20.4 zstd level 3"}`,
				k, now-9_000_000, now),
		},
	}
	if k > 1 {
		ops = append(ops, sinkapi.Op{
			Kind: sinkapi.OpPut, Key: base + "committed", Forever: true, Value: fmt.Appendf(nil,
				`{"k":%d,"tEnd":"%s","manifest":"queen/_queen/tenant=%s/queue=%s/windows/%010d.json",`+
					`"records":9,"bytes":999,"committedAtMs":1790935201000}`,
				k-1, (now - 9_000_000).ISO(), record.DefaultTenant, record.EscapeName(fixtureQueue), k-1),
		})
	}
	_, conflict, err := b.KV(record.DefaultTenant).Batch(t.Context(), ops)
	if err != nil || conflict != nil {
		t.Fatal(conflict, err)
	}
}

// putAppEntries writes an application's KV entries without a TTL, with a short TTL and with a long
// TTL. Some entries are overwritten, incremented or deleted.
func putAppEntries(t *testing.T, b *Broker, round string) {
	t.Helper()
	micros := func(d time.Duration) record.Micros { return record.Micros(d / time.Microsecond) }
	ops := []kv.Op{
		{Kind: kv.Put, NS: "app", Key: "for ever/" + round, Value: []byte(`{"n":42.00,"s":"\u00e9é"}`), Forever: true},
		{Kind: kv.Put, NS: "app", Key: "written over", Value: []byte(`"` + round + `"`), Forever: true},
		{Kind: kv.Put, NS: "app", Key: "long " + round, Value: []byte(`[1,2]`), TTL: micros(longTTL)},
		{Kind: kv.Put, NS: "app", Key: "short " + round, Value: []byte(`true`), TTL: micros(shortTTL)},
		{Kind: kv.Incr, NS: "app", Key: "counter", Delta: 7, Forever: true},
		{Kind: kv.PutIfAbsent, NS: "app", Key: "once", Value: []byte(`"` + round + `"`), Forever: true},
		{Kind: kv.Put, NS: "app", Key: "deleted", Value: []byte(`1`), Forever: true},
		{Kind: kv.Put, NS: "locks", Key: "ключ", Value: []byte(`"` + strings.Repeat("x", 5000) + `"`), Forever: true},
	}
	for _, op := range ops {
		mustKVBatch(t, b, op)
	}
	mustKVBatch(t, b, kv.Op{Kind: kv.Delete, NS: "app", Key: "deleted"})
}

// listedRecord and listedPartition are the parts of a dump that later checks need.
type listedRecord struct {
	queue, partition, tx string
	offset               int64
	ts                   record.Micros
}

type listedPartition struct {
	queue, name string
	next        int64
}

// brokerDump is the contents of a broker, as text and in structured form.
type brokerDump struct {
	text       string
	records    []listedRecord
	partitions []listedPartition
	entries    map[string]kv.Entry // keyed by namespace + " " + key
}

// dumpBroker reads all data of the default tenant. It omits the byte positions of records in the
// segment files, because a replay may change them.
func dumpBroker(t *testing.T, b *Broker) *brokerDump {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dump := &brokerDump{entries: make(map[string]kv.Entry)}
	var text strings.Builder
	clusterID, _ := b.State().ClusterID()
	fmt.Fprintf(&text, "seed %x\n", clusterID)
	for _, info := range b.Queues(record.DefaultTenant, "lake").List() {
		if err := dump.addQueue(ctx, &text, b, clusterID, info.ID); err != nil {
			t.Fatal(err)
		}
	}
	if err := dump.addKV(&text, b); err != nil {
		t.Fatal(err)
	}
	dump.text = text.String()
	return dump
}

// addQueue lists a queue, its partitions in creation order and its records in timestamp order.
func (dump *brokerDump) addQueue(
	ctx context.Context, text *strings.Builder, b *Broker, clusterID [16]byte, id record.QueueID,
) error {
	var meta *state.QueueConfig
	names := make(map[record.PartitionID]string)
	err := b.State().Read(func(r *state.Reader) error {
		meta, _ = r.QueueByID(id)
		fmt.Fprintf(text, "\nqueue %d %q %s created %s config %d namespace %q task %q\n",
			id, meta.Name, state.UUID(clusterID, state.KindQueue, uint64(id)),
			meta.Created.ISO(), meta.Version, meta.Namespace, meta.Task)
		for _, option := range meta.Options {
			fmt.Fprintf(text, "option %+v\n", option)
		}
		parts, _ := r.Partitions(id, 0, record.Beginning, 1000)
		for _, p := range parts {
			fmt.Fprintf(text, "partition %d %q %s created %s next %d start %d last %s\n",
				p.ID, p.Name, state.UUID(clusterID, state.KindPartition, uint64(p.ID)),
				p.Created.ISO(), p.Next, p.Start, p.Last.ISO())
			names[p.ID] = p.Name
			dump.partitions = append(dump.partitions, listedPartition{queue: meta.Name, name: p.Name, next: p.Next})
		}
		return nil
	})
	if err != nil {
		return err
	}
	log := b.Log(record.DefaultTenant)
	var hs []record.Header
	for h, err := range log.Headers(ctx, id, record.Beginning, b.State().Now()+1) {
		if err != nil {
			return err
		}
		hs = append(hs, h)
	}
	list := segment.NewListing(id, hs)
	return log.Bodies(ctx, &list, list.Appends, func(i int, body record.Body) error {
		h := hs[i]
		fmt.Fprintf(text, "append %s partition %d base %d count %d weight %d flags %d\n",
			h.TS.ISO(), h.Partition, h.Base, h.Count, h.Weight, h.Flags)
		for r, err := range body.Records() {
			if err != nil {
				return err
			}
			fmt.Fprintf(text, "record %d %q %q\n", r.Offset, r.TxID, r.Payload)
			dump.records = append(dump.records, listedRecord{
				queue: meta.Name, partition: names[h.Partition], tx: string(r.TxID), offset: r.Offset, ts: h.TS,
			})
		}
		return nil
	})
}

// addKV lists the KV entries.
func (dump *brokerDump) addKV(text *strings.Builder, b *Broker) error {
	tenant, err := parseTenantID(record.DefaultTenant)
	if err != nil {
		return err
	}
	return b.State().Read(func(r *state.Reader) error {
		for _, ns := range []string{"app", "locks", sinkNamespace} {
			entries, _, err := r.Documents(tenant, ns, "", kv.MaxLimit)
			if err != nil {
				return err
			}
			fmt.Fprintf(text, "\nnamespace %s\n", ns)
			for _, d := range entries {
				fmt.Fprintf(text, "document %q version %d expires %d updated %s %s\n",
					d.Key, d.Version, d.Expires, d.Updated.ISO(), d.Value)
				dump.entries[ns+" "+d.Key] = d
			}
		}
		return nil
	})
}
