package state

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// The lost ranges of a sink are deleted as soon as a manifest lists them (lost.go), but an operator
// has to hear of a loss even if nobody looked at that moment. So each command that loses records
// also adds them to a tally: a KV entry per sink and queue name, which only an acknowledgement
// deletes. The entries belong to record.ProxyTenant, which no client can reach. They outlive the
// queue and the sink's registration.
//
// Records that are removed while a sink is unregistered are no loss, unless the sink is registered
// again and continues where it stopped. They have a tally of their own, which counts only while the
// sink covers the queue. A third tally counts the records that an Iceberg table has left out.
const tallyNamespace = "losses"

// lossKind says why records are missing.
type lossKind string

const (
	lossNone         lossKind = ""             // they were owed to nobody, so they have no tally
	lossRemoved      lossKind = "removed"      // retention, a delete or a give-up removed them unread
	lossUnregistered lossKind = "unregistered" // the same, while the sink did not cover the queue
	lossExcluded     lossKind = "excluded"     // they are in the lake, but cannot be in the Iceberg table
)

// tallyEntry is the value of a tally. The time of the last loss is the time of the entry's last
// update.
type tallyEntry struct {
	Tenant  record.TenantID `json:"tenant"`
	Sink    string          `json:"sink"`
	Queue   string          `json:"queue"`
	Kind    lossKind        `json:"kind"`
	Records int64           `json:"records"`
}

// tallyLoss adds records to a tally. If records is negative, the tally may end.
func (tx *transaction) tallyLoss(sink sinkID, queue string, kind lossKind, records int64) error {
	if kind == lossNone {
		return nil
	}
	m := &tx.s.meta
	key := queueTallyPrefix(sink, queue) + string(kind)
	doc, found, err := kv.Find(tx.documents(), record.ProxyTenant, m.now, m.ttlNow, tallyNamespace, key)
	if err != nil {
		return err
	}

	tally := tallyEntry{Tenant: sink.tenant, Sink: sink.name, Queue: queue, Kind: kind}
	if found {
		if err := json.Unmarshal(doc.Value, &tally); err != nil {
			return fmt.Errorf("tally %q: %w", key, err)
		}
	}

	tally.Records += records
	op := kv.Op{Kind: kv.Put, NS: tallyNamespace, Key: key, Forever: true}
	if op.Value, err = sinkapi.MarshalEntry(tally); err != nil {
		return err
	}
	if tally.Records <= 0 {
		op = kv.Op{Kind: kv.Delete, NS: tallyNamespace, Key: key}
	}
	_, err = kv.Apply(tx.documents(), record.ProxyTenant, m.now, m.ttlNow, []kv.Op{op})
	return err
}

// moveTally ends a tally, and adds its records to the tally of another kind.
func (tx *transaction) moveTally(sink sinkID, queue string, from, to lossKind) error {
	m := &tx.s.meta
	key := queueTallyPrefix(sink, queue) + string(from)
	doc, found, err := kv.Find(tx.documents(), record.ProxyTenant, m.now, m.ttlNow, tallyNamespace, key)
	var tally tallyEntry
	if !found || json.Unmarshal(doc.Value, &tally) != nil {
		return err
	}
	return cmp.Or(tx.tallyLoss(sink, queue, from, -tally.Records), tx.tallyLoss(sink, queue, to, tally.Records))
}

// exclusion is a write of a table's entry that changes what the table leaves out.
type exclusion struct {
	op      int // index in the KV batch
	sink    sinkID
	queue   string
	records int64 // negative if the table starts over
	windows bool  // more windows are missing
}

// findExclusions returns the exclusions of a KV batch that has not been applied yet.
func (tx *transaction) findExclusions(batch command.KV) (found []exclusion, _ error) {
	for i := range batch.Ops {
		op := &batch.Ops[i]
		name, isTable := strings.CutPrefix(op.Key, sinkstate.TableKeyPrefix)
		if op.NS != SinkNamespace || op.Kind != kv.Put || !isTable {
			continue
		}

		value, err := tx.sinkReader(batch.Tenant).get(op.Key)
		if err != nil {
			return nil, err
		}

		// A missing or invalid entry has excluded nothing.
		old, _ := sinkstate.ParseTable(value)
		next, _ := sinkstate.ParseTable(op.Value)
		sink, _, _ := strings.Cut(name, ":")
		e := exclusion{
			op:      i,
			sink:    sinkID{tenant: batch.Tenant, name: sink},
			queue:   cmp.Or(next.Queue, old.Queue),
			records: next.Published.ExcludedRecords - old.Published.ExcludedRecords,
			windows: next.Published.MissingWindows > old.Published.MissingWindows,
		}
		if e.records != 0 || e.windows {
			found = append(found, e)
		}
	}
	return found, nil
}

// tallyExclusions tallies the exclusions that a KV batch has applied.
func (tx *transaction) tallyExclusions(exclusions []exclusion, results []kv.Result) (err error) {
	for _, e := range exclusions {
		if err == nil && results[e.op].Applied && e.records != 0 {
			err = tx.tallyLoss(e.sink, e.queue, lossExcluded, e.records)
		}
		if err == nil && results[e.op].Applied && e.windows {
			err = tx.noteMissingWindows(e.sink, e.queue)
		}
	}
	return err
}

func tallyPrefix(tenant record.TenantID) string { return tenant.String() + ":" }

func queueTallyPrefix(sink sinkID, queue string) string {
	return tallyPrefix(sink.tenant) + sink.name + ":" + record.EscapeName(queue) + ":"
}

// LossTally counts the records of one queue name that a sink has lost since an operator last
// acknowledged a loss of that queue. A sink and a queue may have more than one LossTally.
type LossTally struct {
	Tenant      record.TenantID
	Sink, Queue string
	Records     int64
	Windows     int64         // instead of Records: windows whose manifests are gone
	Last        record.Micros // when the last of the records was lost, on the log clock
	TableOnly   bool          // the lake has the records, but the Iceberg table leaves them out
	Emptied     bool          // the bucket has lost the windows after their commit
	Deleted     bool          // with Emptied: the queue that had their records has been deleted

	key          string
	version      uint64
	acknowledged []byte // if Windows is set, the value of the entry that ends the tally
}

// AcknowledgeOp returns the operation that ends the tally, and the tenant in whose KV batch it belongs.
// The operation does nothing if more records have been lost since the tally was read.
func (t LossTally) AcknowledgeOp() (record.TenantID, kv.Op) {
	if t.acknowledged != nil {
		op := putSinkEntry(missingKey(t.Sink, t.Queue), t.acknowledged)
		if t.Emptied {
			op.Key = sinkstate.EmptiedKey(t.Sink, t.Queue)
		}
		op.Expect = &t.version
		return t.Tenant, op
	}
	return record.ProxyTenant, kv.Op{Kind: kv.Delete, NS: tallyNamespace, Key: t.key, Expect: &t.version}
}

// LossTallies returns the unacknowledged losses of all tenants, grouped by tenant and sink. Commands
// are applied during the call, so a loss that happens meanwhile may be missing.
func (s *State) LossTallies() ([]LossTally, error) { return s.lossTallies(lossScope{}) }

// SinkLossTallies is LossTallies for one sink.
func (s *State) SinkLossTallies(tenant record.TenantID, sink string) ([]LossTally, error) {
	return s.lossTallies(lossScope{sink: sinkID{tenant: tenant, name: sink}})
}

// lossScope selects one queue of a sink, all queues of a sink, or, if it is zero, all sinks.
type lossScope struct {
	sink  sinkID
	queue string
}

func (s lossScope) prefix() string {
	switch {
	case s.sink.name == "":
		return ""
	case s.queue == "":
		return tallyPrefix(s.sink.tenant) + s.sink.name + ":"
	}
	return queueTallyPrefix(s.sink, s.queue)
}

// lossTallies returns what is left to acknowledge. The status, a flush and an acknowledgement all ask
// here, so that they agree.
func (s *State) lossTallies(scope lossScope) ([]LossTally, error) {
	tallies, err := s.storedTallies(scope.prefix())
	if err != nil {
		return nil, err
	}
	missing, err := s.missingWindowTallies(scope)
	emptied, emptiedErr := s.emptiedTallies(scope)
	tallies = slices.Concat(tallies, missing, emptied)
	slices.SortFunc(tallies, func(a, b LossTally) int { return cmp.Compare(a.key, b.key) })
	return tallies, cmp.Or(err, emptiedErr)
}

func (s *State) storedTallies(prefix string) (tallies []LossTally, _ error) {
	coverage := map[record.TenantID]coverageFunc{}
	err := s.ScanDocuments(record.ProxyTenant, tallyNamespace, prefix, func(r *Reader, entry kv.Entry) error {
		var t tallyEntry
		if err := json.Unmarshal(entry.Value, &t); err != nil {
			return fmt.Errorf("tally %q: %w", entry.Key, err)
		}

		if t.Kind == lossUnregistered {
			if coverage[t.Tenant] == nil {
				coverage[t.Tenant] = r.coverageOf(t.Tenant)
			}
			if !coverage[t.Tenant](r, t.Sink, t.Queue) {
				return nil
			}
		}

		tallies = append(tallies, LossTally{
			Tenant:    t.Tenant,
			Sink:      t.Sink,
			Queue:     t.Queue,
			Records:   t.Records,
			Last:      entry.Updated,
			TableOnly: t.Kind == lossExcluded,
			key:       entry.Key,
			version:   entry.Version,
		})
		return nil
	})
	return tallies, err
}

// PurgeTalliesOps returns operations that delete some of a tenant's tallies, for a KV batch of
// record.ProxyTenant. It returns none if the tenant has no tally.
func (r *Reader) PurgeTalliesOps(tenant record.TenantID) (ops []kv.Op, _ error) {
	entries, _, err := r.Documents(record.ProxyTenant, tallyNamespace, tallyPrefix(tenant), kv.MaxOps)
	for _, entry := range entries {
		ops = append(ops, kv.Op{Kind: kv.Delete, NS: tallyNamespace, Key: entry.Key})
	}
	return ops, err
}
