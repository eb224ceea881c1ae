package record_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"queen/stages/record"
)

func TestRunsAgreeWithASetOfRecords(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	draw := func() (record.Runs, map[record.Run]bool) {
		var list []record.Run
		members := map[record.Run]bool{}
		for range random.IntN(12) {
			r := record.Run{Partition: "ab"[:1+random.IntN(2)], TS: record.Micros(random.IntN(2))}
			r.From = random.Int64N(12)
			r.To = r.From + random.Int64N(4)
			list = append(list, r)
			for offset := r.From; offset <= r.To; offset++ {
				members[record.Run{Partition: r.Partition, TS: r.TS, From: offset, To: offset}] = true
			}
		}
		return record.NewRuns(list), members
	}
	expect := func(operation string, got record.Runs, isMember func(record.Run) bool) {
		var want []record.Run
		for i := range int64(2 * 2 * 16) {
			r := record.Run{Partition: "ab"[:1+i/16%2], TS: record.Micros(i / 32), From: i % 16, To: i % 16}
			if isMember(r) {
				want = record.AppendRun(want, r)
			}
			if got.Has(r.Partition, r.TS, r.From) != isMember(r) {
				t.Fatalf("%s: %v is wrong about %v", operation, got, r)
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%s: got %v, want %v", operation, got, want)
		}
	}

	for range 500 {
		a, inA := draw()
		b, inB := draw()
		expect("union", a.Union(b), func(r record.Run) bool { return inA[r] || inB[r] })
		expect("minus", a.Minus(b), func(r record.Run) bool { return inA[r] && !inB[r] })
		expect("between", a.Between(1, 2), func(r record.Run) bool { return inA[r] && r.TS == 1 })
		expect("unchanged", a, func(r record.Run) bool { return inA[r] })
		if a.Records() != int64(len(inA)) {
			t.Fatalf("%v has %d records, want %d", a, a.Records(), len(inA))
		}
	}
}
