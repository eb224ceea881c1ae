package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

// leaseForJumps keeps the jumps of the clock in eraseOffsets from counting as takeovers.
const leaseForJumps = "QUEEN_S3_LEASE_TTL_MS=3600000"

// eraseOffsets erases records of partition 0, and audits the lake.
func (f *historyFixture) eraseOffsets(offsets ...int64) {
	f.t.Helper()
	var runs []record.Run
	for _, offset := range offsets {
		ts := record.MicrosOf(f.fetchOverHTTP(offset, true).Records[0].TS)
		runs = append(runs, record.Run{Partition: "0", TS: ts, From: offset, To: offset})
	}

	eraser := &eraseFixture{healthFixture: f.healthFixture}
	e := eraser.request(record.NewRuns(runs), true)
	_, err := f.node.sink.ConfirmErasure(f.t.Context(), record.DefaultTenant, "orders", e.ID)
	must(f.t, err)
	eraser.awaitErasure("the erasure ends", func(e sinkstate.Erasure) bool { return e.State == sinkstate.ErasureDone })

	fail := func(p lake.Problem) { f.t.Error(p) }
	o := audit.Options{Options: lake.Options{Prefix: "queen", Warn: fail}}
	_, err = audit.Verify(f.t.Context(), fakeLakeStore{f.store}, o, fail)
	must(f.t, err)
}

func TestHistorySkipsErasedRecords(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{
		"FORMAT=parquet ICEBERG=true", "FORMAT=parquet ICEBERG=true LAYOUT=per-partition",
		"FORMAT=jsonl", "FORMAT=jsonl COMPRESSION=gzip LAYOUT=per-partition",
	} {
		t.Run(settings, func(t *testing.T) {
			if settings != "FORMAT=jsonl" {
				rounds.Slow(t)
			}
			variables := strings.Fields("QUEEN_S3_" + strings.ReplaceAll(settings, " ", " QUEEN_S3_"))
			f := newHistoryFixture(t, append(variables, leaseForJumps, "QUEEN_S3_ICEBERG_INTERVAL_MS=1000")...)
			f.configure(200, "orders", `"columns":[{"name":"n","type":"long"}]`)
			for _, list := range []string{"0 1 2 3 4 1:0", "5 6", "7 8 1:1"} {
				time.Sleep(2 * time.Millisecond) // Kafka's times have milliseconds
				f.windows(list)
			}
			second := f.fetchOverHTTP(5, false).Records[0].TS.UnixMilli()
			f.removeAll(2)
			f.expectAll("0=0 1=1 2=2 3=3 4=4 5=5 6=6 7=7 8=8") // fills the cache

			f.eraseOffsets(0, 2, 5, 6)
			f.expectFetch(1, "1 3 4")
			f.eraseOffsets(4, 8)
			f.send("9")
			for _, checkpoints := range []string{"with", "without"} {
				f.expectAll("1=1 3=3 7=7 9=9")
				f.expectOffset(0, earliestOffset, 0)
				f.expectOffset(0, 0, 1)
				f.expectOffset(0, second, 7)
				for offset, want := range map[int64]int64{0: 1, 4: 7, 6: 7, 8: 9} {
					if e := f.fetchOverHTTP(offset, true); e.SkippedTo != want {
						t.Errorf("a fetch at %d gives %+v", offset, e)
					}
				}
				if n := f.stats().Skipped; n != 0 {
					t.Errorf("%s checkpoints, %d records count as lost", checkpoints, n)
				}

				f.deleteObjects("/checkpoint/")
				f.restart(f.settings...)
			}
		})
	}
}

func TestHistoryTreatsAWindowThatOutlivesItsSuccessorAsExpired(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t, leaseForJumps)
	f.windows("0 1", "2 3", "4", "5")
	f.removeAll(2)
	f.eraseOffsets(0, 2)
	f.restart(f.settings...)
	f.expectAll("1=1 3=3 4=4 5=5")

	for _, expired := range []string{f.object(3), fmt.Sprintf("/windows/%010d", 3)} {
		f.deleteObjects(expired)
		f.restart(f.settings...)
		f.expectAll("5=5")
	}
}

func TestHistoryServesTheWindowsBeforeALostOneOfTheSameErasure(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t, leaseForJumps)
	f.windows("0 1", "2 3", "4 5", "6")
	f.removeAll(2)
	f.eraseOffsets(0, 2, 4)
	f.deleteObjects(f.object(3))
	f.restart(f.settings...)
	f.expectAll("1=1 3=3")
}

func TestErasureFreesCachedWindowsThatNobodyReads(t *testing.T) {
	rounds.Slow(t)
	f := newHistoryFixture(t, leaseForJumps)
	f.windows(`0 "` + strings.Repeat("x", 100<<10) + `"`)
	f.removeAll(2)
	if f.fetchOverHTTP(0, true); f.stats().Cached == 0 {
		t.Fatal("the window is not on the disk")
	}

	f.eraseOffsets(1)
	waitUntil(t, "the cache is empty", func() bool { return f.stats().Cached == 0 })
}
