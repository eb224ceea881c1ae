package broker

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/service"
	"queen/broker/state/retention"
	"queen/internal/testutil/encryptiontest"
	"queen/stages/record"
)

// timeModel compares searches by event time with a scan of what a fetch returns.
type timeModel struct {
	t     *testing.T
	rng   *rand.Rand
	clock *manualClock
	b     *Broker
	call  *service.Call
	ids   int // the number of transaction IDs so far
}

const timeModelPartitions = 3

func (m *timeModel) start(opts Options) {
	m.b = startBroker(m.t, opts)
	s, err := service.New(service.Options{
		Broker: m.b, MaxBody: 1 << 20, Now: m.clock.now, Rand: rand.NewChaCha8([32]byte{byte(m.ids)}), Key: opts.Key,
	})
	must(m.t, err)
	admin := service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessAdmin}}
	m.call, err = s.Begin(m.t.Context(), service.Client{Principal: admin}, service.Request{})
	must(m.t, err)
	m.t.Cleanup(m.call.End)
}

func (m *timeModel) propose(kind command.Kind, body []byte) {
	m.t.Helper()
	_, err := m.b.Propose(m.t.Context(), kind, body)
	must(m.t, err)
}

func (m *timeModel) configure(options ...command.Option) {
	c := command.Configure{Tenant: m.call.Tenant(), Queue: "q", Options: options}
	m.propose(command.KindConfigure, c.Append(nil))
}

// payload returns live data, copied history, a record without a time of its own, or an outlier.
func (m *timeModel) payload(isHistory bool) []byte {
	millis := m.clock.now().UnixMilli() + m.rng.Int64N(4000) - 2000
	switch n := m.rng.IntN(200); {
	case n == 0:
		millis = []int64{-1, 0, 2 * millis, 1000 * millis, math.MaxInt64}[m.rng.IntN(5)]
	case n < 20:
		return []byte(`{"plain":true}`)
	case isHistory:
		millis -= 60_000
	}
	return fmt.Appendf(nil, `{"kafka":1,"timestamp":%d,"value":"%040d"}`, millis, 0)
}

// push stores small and compressed appends. Some of their records are duplicates.
func (m *timeModel) push(pushes int) {
	for range pushes {
		m.clock.elapsed.Add(int64(700 * time.Millisecond))
		var p service.Push
		isHistory := m.rng.IntN(3) == 0
		for range []int{1, 4, 60}[m.rng.IntN(3)] {
			group, err := p.GroupOf([]byte("q"), fmt.Append(nil, m.rng.IntN(timeModelPartitions)))
			must(m.t, err)
			m.ids++
			id := fmt.Append(nil, m.ids-m.rng.IntN(4))
			p.Add(&service.PushItem{Group: group, TxID: p.Keep(id), Payload: p.Keep(m.payload(isHistory))}, false)
		}
		_, err := m.call.Push(&p)
		must(m.t, err)
	}
}

type timedRecord struct {
	offset, millis int64
	header         record.Header
}

func (m *timeModel) fetch(partition string) (records []timedRecord) {
	bounds := []service.EventTimeSearch{{Queue: "q", Partition: partition, From: -1}}
	must(m.t, m.call.FindEventTimes(bounds))
	wanted := service.FetchPartition{Queue: "q", Partition: partition, Offset: bounds[0].Low, MaxBytes: 8 << 20}
	results, err := m.call.Fetch(service.Fetch{Partitions: []service.FetchPartition{wanted}, MaxBytes: 8 << 20},
		func(_ int, rec record.Record, h *record.Header) {
			envelope := struct{ Timestamp int64 }{Timestamp: h.TS.Time().UnixMilli()}
			must(m.t, json.Unmarshal(rec.Payload, &envelope))
			records = append(records, timedRecord{offset: rec.Offset, millis: envelope.Timestamp, header: *h})
		})
	must(m.t, err)
	must(m.t, results[0].Err)
	return records
}

// check searches the times in known, and the next millisecond of each.
func (m *timeModel) check(when string, known []timedRecord) {
	m.t.Helper()
	for p := range timeModelPartitions {
		records := m.fetch(fmt.Sprint(p))
		var searches []service.EventTimeSearch
		for i, r := range slices.Concat(known, records) {
			if from := r.millis + int64(i%2); from >= 0 {
				searches = append(searches, service.EventTimeSearch{Queue: "q", Partition: fmt.Sprint(p), From: from})
			}
		}

		must(m.t, m.call.FindEventTimes(searches))
		for _, e := range searches {
			var want timedRecord
			i := slices.IndexFunc(records, func(r timedRecord) bool { return r.millis >= e.From })
			if i >= 0 {
				want = records[i]
			}
			if e.Err != nil || e.Found != (i >= 0) || e.Offset != want.offset || e.Time != want.millis {
				m.t.Fatalf("%s: found %+v, want %+v", when, e, want)
			}
		}
	}
}

func TestSearchByEventTimeAgreesWithAFetch(t *testing.T) {
	t.Parallel()
	clock := &manualClock{start: time.Date(2026, 10, 2, 10, 0, 0, 0, time.UTC)}
	opts := clock.options(t, t.TempDir())
	opts.SealBytes = 8 << 10
	opts.Key = encryptiontest.Key(t, encryptiontest.KeyHex)
	m := &timeModel{t: t, rng: rand.New(rand.NewPCG(1, 2)), clock: clock}
	m.start(opts)
	m.push(80)
	m.configure(command.Option{Number: command.OptEncryptionEnabled, Type: command.TypeBool, Bool: true})
	m.push(20)
	m.check("after the pushes", nil)
	all := m.fetch("0")

	must(t, m.b.Close())
	m.start(opts)
	m.check("after a restart", nil)

	queue, _ := m.b.Queues(record.DefaultTenant, "lake").Find("q")
	m.configure(
		command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		command.Option{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: 40})
	m.propose(command.KindRetain, command.Retain{MaxAppends: 1000, Queues: []record.QueueID{queue.ID}}.Append(nil))
	kept := m.fetch("0")
	if len(kept) == 0 || len(kept) == len(all) {
		t.Fatalf("retention has kept %d of %d records", len(kept), len(all))
	}
	m.check("after retention", all)

	h := kept[0].header
	lost := retention.GivenUp{{Partition: h.Partition, TS: h.TS, Base: h.Base, End: h.Base + int64(h.Count)}}
	m.propose(command.KindGiveUp, command.GiveUp{Queue: queue.ID, Appends: lost}.Append(nil))
	if len(m.fetch("0")) == len(kept) {
		t.Fatal("nothing was given up")
	}
	m.check("after giving up an append", all)

	must(t, m.b.Close())
	m.start(opts)
	m.check("after the second restart", all)
}
