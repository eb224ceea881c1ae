package kv_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"queen/broker/state/kv"
	"queen/stages/record"
)

// TestApplyTranscripts runs the files in testdata/transcripts. Their commands are batch, fill,
// sweep, find, list and dump. The input of batch is the HTTP form of a batch, and its arguments are
// tenant, now and ttlnow (both times in µs).
func TestApplyTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		tx := newMemTx()
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			return runCommand(t, tx, d)
		})
	})
}

func runCommand(t *testing.T, tx *memTx, d *datadriven.TestData) string {
	var now, ttlNow, count, size, limit int
	tenant, ns, key := 1, "n", ""
	d.MaybeScanArgs(t, "now", &now)
	d.MaybeScanArgs(t, "ttlnow", &ttlNow)
	d.MaybeScanArgs(t, "tenant", &tenant)
	d.MaybeScanArgs(t, "count", &count)
	d.MaybeScanArgs(t, "size", &size)
	d.MaybeScanArgs(t, "limit", &limit)
	d.MaybeScanArgs(t, "key", &key)
	id, at, ttlTime := record.TenantID{byte(tenant)}, record.Micros(now), record.Micros(ttlNow)

	switch d.Cmd {
	case "batch":
		ops, err := kv.ParseBatch([]byte(d.Input))
		if err != nil {
			t.Fatalf("%s: %v", d.Pos, err)
		}
		out, err := kv.Apply(tx, id, at, ttlTime, ops)
		if err != nil {
			return err.Error()
		}
		return formatOutcome(out)
	case "fill":
		for i := range count {
			op := kv.Op{
				Kind: kv.Put, NS: ns, Key: fmt.Sprintf("f%04d", i), Value: bytes.Repeat([]byte("1"), size), TTL: 1,
			}
			if _, err := kv.Apply(tx, id, at, ttlTime, []kv.Op{op}); err != nil {
				return err.Error()
			}
		}
		return ""
	case "sweep":
		before := len(tx.entries)
		if err := removeExpired(tx, ttlTime); err != nil {
			return err.Error()
		}
		return fmt.Sprintf("%d entries removed\n", before-len(tx.entries))
	case "find":
		entry, ok, err := kv.Find(tx, id, at, ttlTime, ns, key)
		return fmt.Sprintf("%v %v %v\n", formatEntry(entry), ok, err)
	case "list":
		entries, more, err := kv.List(tx, id, at, ttlTime, ns, key, limit)
		return fmt.Sprintf("%s more=%v %v\n",
			formatOutcome(kv.Outcome{Results: []kv.Result{{Kind: kv.GetPrefix, Entries: entries}}}), more, err)
	case "dump":
		return tx.dump()
	}
	t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
	return ""
}

// TestReadsAreBounded checks that the multi-key reads of a batch return at most 4 MiB together, and
// that the reads which hit this limit set Truncated.
func TestReadsAreBounded(t *testing.T) {
	tx := newMemTx()
	var keys []string
	for i := range 100 {
		key := fmt.Sprintf("k%03d", i)
		keys = append(keys, key)
		op := kv.Op{Kind: kv.Put, NS: "n", Key: key, Value: bytes.Repeat([]byte("1"), kv.MaxValue), Forever: true}
		if _, err := kv.Apply(tx, record.TenantID{}, 1, 1, []kv.Op{op}); err != nil {
			t.Fatal(err)
		}
	}

	out, err := kv.Apply(tx, record.TenantID{}, 1, 1, []kv.Op{
		{Kind: kv.GetMany, NS: "n", Keys: keys[:40]},
		{Kind: kv.GetPrefix, NS: "n", Key: "k", Limit: 1000},
		{Kind: kv.GetPrefix, NS: "n", Key: "k", Limit: 1000},
	})
	if err != nil {
		t.Fatal(err)
	}

	total := 0
	for _, r := range out.Results {
		for _, entry := range r.Entries {
			total += len(entry.Key) + len(entry.Value)
		}
	}
	first, second, third := out.Results[0], out.Results[1], out.Results[2]
	if len(first.Entries) != 40 || first.Truncated || len(second.Entries) == 0 || !second.Truncated ||
		!third.Truncated {
		t.Errorf("entries %d %d %d", len(first.Entries), len(second.Entries), len(third.Entries))
	}
	if total > kv.MaxRead || total < kv.MaxRead-2*kv.MaxValue {
		t.Errorf("%d bytes returned, want just under %d", total, kv.MaxRead)
	}
}

// countingTx is a Tx that counts the bytes of the entries it reads.
type countingTx struct {
	*memTx
	bytes int
}

func (s *countingTx) Scan(lower, upper []byte, fn func(key, value []byte) bool) error {
	return s.memTx.Scan(lower, upper, func(key, value []byte) bool {
		s.bytes += len(key) + len(value)
		return fn(key, value)
	})
}

// TestScansAreBounded checks that the 4 MiB limit also applies to entries that a batch scans but
// does not return, because the batch holds a lock while it scans. The two cases are keys-only
// reads, and expired documents that are not removed yet. Reading page after page must still return
// every live key.
func TestScansAreBounded(t *testing.T) {
	tx := &countingTx{memTx: newMemTx()}
	put := func(key string, ttl record.Micros) {
		op := kv.Op{
			Kind: kv.Put, NS: "n", Key: key, Value: bytes.Repeat([]byte("1"), kv.MaxValue), TTL: ttl, Forever: ttl == 0,
		}
		if _, err := kv.Apply(tx, record.TenantID{}, 1, 1, []kv.Op{op}); err != nil {
			t.Fatal(err)
		}
	}

	var want []string
	for i := range 200 {
		put(fmt.Sprintf("expired%03d", i), 1)
		put(fmt.Sprintf("live%03d", i), 0)
		want = append(want, fmt.Sprintf("live%03d", i))
	}
	put("expired050x", 0)
	want = append([]string{"expired050x"}, want...)

	for _, prefix := range []string{"live", "expired"} {
		ops := make([]kv.Op, 10)
		for i := range ops {
			ops[i] = kv.Op{Kind: kv.GetPrefix, NS: "n", Key: prefix, Limit: 1000, KeysOnly: true}
		}
		tx.bytes = 0
		_, err := kv.Apply(tx, record.TenantID{}, 5, 5, ops)
		if err != nil || tx.bytes > kv.MaxRead+11*(kv.MaxValue+100) {
			t.Errorf("%s: scanned %d bytes, %v", prefix, tx.bytes, err)
		}
	}

	var got []string
	for _, prefix := range []string{"expired", "live"} {
		op := kv.Op{Kind: kv.GetPrefix, NS: "n", Key: prefix, Limit: 1000, KeysOnly: true}
		for more := true; more; {
			out, err := kv.Apply(tx, record.TenantID{}, 5, 5, []kv.Op{op})
			if err != nil {
				t.Fatal(err)
			}
			for _, entry := range out.Results[0].Entries {
				got = append(got, entry.Key)
			}

			after, on := out.Results[0].NextAfter()
			more = out.Results[0].Truncated
			if more && (!on || (op.After != nil && after <= *op.After)) {
				t.Fatalf("after %q there is more, and the cursor is %q", got, after)
			}
			op.After = &after
		}
	}

	if !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// TestRandomBatchesKeepInvariants checks four invariants after each random batch. A batch with a
// conflict changes nothing. The index of expiry times matches the documents. The versions of a key
// increase, even across deletes. The same batch on a copy of the store has the same outcome.
func TestRandomBatchesKeepInvariants(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	tx, twin := newMemTx(), newMemTx()
	newest := make(map[string]uint64)
	now, ttlNow, conflicts := record.Micros(1), record.Micros(0), 0

	for round := range 5000 {
		now += record.Micros(rng.IntN(5) + 1)
		ttlNow += record.Micros(rng.IntN(3))
		ops := randomBatch(rng, newest)
		before := maps.Clone(tx.entries)
		out, err := kv.Apply(tx, record.TenantID{1}, now, ttlNow, ops)
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}

		again, err := kv.Apply(twin, record.TenantID{1}, now, ttlNow, ops)
		if err != nil || formatOutcome(again) != formatOutcome(out) || !maps.Equal(tx.entries, twin.entries) ||
			tx.next != twin.next {
			t.Fatalf("round %d: a second run differs: %v", round, err)
		}

		if out.Conflict != nil {
			conflicts++
			if !maps.Equal(before, tx.entries) {
				t.Fatalf("round %d: a conflicting batch changed entries", round)
			}
		}
		checkVersions(t, ops, out, newest)

		if rng.IntN(10) == 0 {
			if err := removeExpired(tx, ttlNow); err != nil {
				t.Fatal(err)
			}
			if err := removeExpired(twin, ttlNow); err != nil {
				t.Fatal(err)
			}
		}
		checkExpiryIndex(t, tx)
	}

	if conflicts < 100 || conflicts > 4900 {
		t.Errorf("%d of 5000 batches conflicted, want a mix of outcomes", conflicts)
	}
}

// removeExpired removes one page of expired documents, as an expire command does.
func removeExpired(tx kv.Tx, ttlNow record.Micros) error {
	page, err := kv.FindExpired(tx, nil, ttlNow, func(record.TenantID) bool { return true })
	for _, id := range page.Documents {
		err = errors.Join(err, kv.RemoveExpired(tx, id, ttlNow))
	}
	return err
}

func randomBatch(rng *rand.Rand, newest map[string]uint64) (ops []kv.Op) {
	for _, k := range rng.Perm(6)[:1+rng.IntN(3)] {
		op := kv.Op{Kind: kv.Kind(1 + rng.IntN(8)), NS: "n", Key: fmt.Sprintf("k%d", k), Required: rng.IntN(4) == 0}
		switch op.Kind {
		case kv.GetMany:
			op.Keys, op.Key = []string{"k3", "k0"}, ""
		case kv.GetPrefix:
			op.Key, op.Limit = "k", 1+rng.IntN(6)
		case kv.Put, kv.Delete, kv.Check:
			if rng.IntN(2) == 0 || op.Kind == kv.Check {
				v := newest[op.Key] * uint64(rng.IntN(2))
				op.Expect = &v
			}
		}

		if op.Kind.Expires() {
			op.Value, op.Delta = []byte("7"), 1
			op.Forever = rng.IntN(3) == 0
			if !op.Forever {
				op.TTL = record.Micros(1 + rng.IntN(8))
			}
		}
		ops = append(ops, op)
	}
	return ops
}

func checkVersions(t *testing.T, ops []kv.Op, out kv.Outcome, newest map[string]uint64) {
	t.Helper()
	for i, r := range out.Results {
		if !ops[i].Kind.Writes() || !r.Applied || ops[i].Kind == kv.Delete {
			continue
		}
		if r.Version <= newest[r.Key] {
			t.Fatalf("key %s: version %d after %d", r.Key, r.Version, newest[r.Key])
		}
		newest[r.Key] = r.Version
	}
}

func checkExpiryIndex(t *testing.T, tx *memTx) {
	t.Helper()
	want, got := 0, 0
	for k, v := range tx.entries {
		switch {
		case k[0] == 'X':
			got++
		case v[9:17] != "\x7f\xff\xff\xff\xff\xff\xff\xff":
			want++
			if _, ok := tx.entries["X"+v[9:17]+k[1:]]; !ok {
				t.Fatalf("document %q has no expiry entry", k)
			}
		}
	}
	if want != got {
		t.Fatalf("%d expiry entries for %d documents that expire", got, want)
	}
}

func TestCorruptEntryIsRejected(t *testing.T) {
	for _, entry := range []string{"", "\x02" + strings.Repeat("x", 30), "\x01short"} {
		tx := newMemTx()
		if _, err := kv.Apply(tx, record.TenantID{1}, 1, 1, []kv.Op{
			{Kind: kv.Put, NS: "n", Key: "k", Value: []byte("1"), Forever: true},
		}); err != nil {
			t.Fatal(err)
		}
		for k := range tx.entries {
			tx.entries[k] = entry
		}

		for _, op := range []kv.Op{
			{Kind: kv.Get, NS: "n", Key: "k"},
			{Kind: kv.GetMany, NS: "n", Keys: []string{"k"}},
			{Kind: kv.GetPrefix, NS: "n", Key: "k", Limit: 1},
		} {
			if _, err := kv.Apply(tx, record.TenantID{1}, 1, 1, []kv.Op{op}); err == nil {
				t.Errorf("%v of entry %q: no error", op.Kind, entry)
			}
		}
	}
}
