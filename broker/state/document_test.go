package state_test

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/internal/testutil/crashdisk"
)

// TestLargeBatchMatchesSingleOperations checks that a KV batch with many keys gives the same
// results as one batch per key. Only the large batch reads with an iterator. The test covers
// entries that are on disk, in memory, or changed by an earlier command of the same raft entry.
func TestLargeBatchMatchesSingleOperations(t *testing.T) {
	var first, second, third []kv.Op
	version := uint64(7)
	for i := range 60 {
		key := fmt.Sprintf("k%02d", i)
		if i%3 > 0 {
			first = append(first, put(key, fmt.Sprint("first", i), 0))
		}
		switch i % 4 {
		case 0:
			second = append(second, put(key, fmt.Sprint("second", i), 0))
		case 1:
			second = append(second, kv.Op{Kind: kv.Delete, NS: "n", Key: key})
		}

		for _, op := range []kv.Op{
			{Kind: kv.Get}, {Kind: kv.PutIfAbsent, Value: []byte(`"third"`), Forever: true},
			{Kind: kv.Put, Value: []byte("9"), Forever: true, Expect: &version}, {Kind: kv.Get}, {Kind: kv.Delete},
		}[i%2:][:3] {
			op.NS, op.Key = "n", key
			third = append(third, op)
		}
	}
	third = append(third, kv.Op{Kind: kv.Get, NS: "m", Key: "k01"}, kv.Op{Kind: kv.Get, NS: "n", Key: "k"},
		kv.Op{Kind: kv.Get, NS: "n", Key: "kz"})

	many, one := newNode(t), newNode(t)
	many.apply(1, kvCmd(first...))
	one.apply(1, kvCmd(first...))
	if err := many.Flush(); err != nil { // the other node keeps its entries in memory
		t.Fatal(err)
	}
	got := many.apply(2, kvCmd(second...), kvCmd(third...))[1].(*kv.Outcome).Results

	single := func(all []kv.Op) (results []kv.Result) {
		var commands []command.Command
		order := make([]int, len(all))
		for i := range all {
			order[i] = i
		}
		// Sort the operations into the order in which a batch applies them.
		slices.SortStableFunc(order, func(a, b int) int {
			return slices.Compare([]string{all[a].NS, all[a].Key}, []string{all[b].NS, all[b].Key})
		})

		for _, i := range order {
			commands = append(commands, kvCmd(all[i]))
		}
		results = make([]kv.Result, len(all))
		for i, o := range one.apply(2, commands...) {
			results[order[i]] = o.(*kv.Outcome).Results[0]
		}
		return results
	}

	single(second)
	want := single(third)
	for i := range want {
		g, w := got[i], want[i]
		g.Entry.Updated, w.Entry.Updated = 0, 0 // the timestamps differ, because each command has its own
		if !reflect.DeepEqual(g, w) {
			t.Errorf("operation %d, %v %s: %+v, individually %+v", i, third[i].Kind, third[i].Key, g, w)
		}
	}
}

// TestLargeBatchReadsItsOwnWrites checks that a read of many keys at the end of a batch sees the
// writes of that batch.
func TestLargeBatchReadsItsOwnWrites(t *testing.T) {
	n := newNode(t)
	for _, value := range []string{"1", "2"} {
		var all []kv.Op
		var keys []string
		for i := range 20 {
			keys = append(keys, fmt.Sprintf("k%02d", i))
			all = append(all, put(keys[i], value, 0))
		}
		all = append(all, kv.Op{Kind: kv.GetMany, NS: "n", Keys: keys})

		entries := n.apply(1, kvCmd(all...))[0].(*kv.Outcome).Results[20].Entries
		if len(entries) != 20 {
			t.Fatalf("%d entries", len(entries))
		}
		for _, r := range entries {
			if string(r.Value) != value {
				t.Errorf("%s is %s, want %s", r.Key, r.Value, value)
			}
		}
	}
}

// TestConflictInLargeBatchClosesIterator makes a required operation fail at the end of a large
// batch. The batch must close its iterator, or closing the state would fail.
func TestConflictInLargeBatchClosesIterator(t *testing.T) {
	n := openNode(t, crashdisk.New(), 1)
	never := uint64(99)
	var all []kv.Op
	for i := range 30 {
		all = append(all, put(fmt.Sprintf("k%02d", i), "1", 0))
	}
	all = append(all, kv.Op{
		Kind: kv.Put, NS: "n", Key: "z", Value: []byte("1"), Forever: true, Expect: &never, Required: true,
	})
	if out := n.apply(1, kvCmd(all...))[0].(*kv.Outcome); out.Conflict == nil || out.Conflict.FailedIndex != 30 {
		t.Errorf("%+v", out)
	}
	n.close()
}
