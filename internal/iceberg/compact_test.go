package iceberg

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/sinkstate"
	"queen/internal/testutil/rounds"
	"queen/internal/testutil/tabletest"
	"queen/stages/record"
	"queen/stages/typed"
)

// fakeMerger writes compacted files that have other bytes at each attempt.
type fakeMerger struct {
	*fixture
	now     time.Duration // by how much the log's clock is ahead of the last window
	damaged string        // objects with this text in their key cannot be merged
	during  func()        // if set, called in each merge
	batches [][]Source

	onlyFills bool // small objects are not merged
}

func (*fakeMerger) Memory([]typed.LakeColumn) int64 { return 0 }

func (m *fakeMerger) Merge(ctx context.Context, job MergeJob) (CompactedFile, error) {
	m.batches = append(m.batches, job.Sources)
	if m.during != nil {
		m.during()
	}
	data := fmt.Append(nil, "attempt ", len(m.batches))
	c := CompactedFile{Bytes: int64(len(data)), SHA256: fmt.Sprintf("%x", sha256.Sum256(data))}
	for _, s := range job.Sources {
		if s.Problem != nil || (m.damaged != "" && strings.Contains(s.Key, m.damaged)) {
			c.Skipped = append(c.Skipped, sinkstate.SkippedFile{Key: s.Key, Reason: fmt.Sprint(s.Problem)})
		} else {
			c.Merged = append(c.Merged, s)
		}
	}
	if len(c.Merged) < job.MinSources {
		return c, nil
	}
	return c, m.Put(ctx, job.Key, "", data)
}

func (m *fakeMerger) options() CompactOptions {
	return CompactOptions{Merger: m, SmallObjects: !m.onlyFills, Fill: true, WithMemory: m.publisher().WithMemory}
}

// tryCompact publishes and compacts in turn, as the sink does, until nothing is left to do.
func (m *fakeMerger) tryCompact() error {
	p := m.publisher()
	p.Now = func() record.Micros { return m.clock.Add(m.now) }
	for range 100 {
		if err := m.tryPublish(); err != nil {
			return err
		}
		if more, err := p.Compact(m.t.Context(), m.options()); !more || err != nil {
			return err
		}
	}
	return fmt.Errorf("no progress: %+v", m.entry())
}

// compact checks the table's records and files after all compactions.
func (m *fakeMerger) compact(records, files int64) {
	m.t.Helper()
	if err := m.tryCompact(); err != nil {
		m.t.Fatal(err)
	}
	m.check(records)
	if got := m.entry().Published.Files; got != files {
		m.t.Fatalf("the table has %d files, want %d", got, files)
	}
}

// commitHours commits and publishes a window of each length.
func (f *fixture) commitHours(hours ...int) {
	for _, n := range hours {
		f.commit("parquet", time.Duration(n)*time.Hour, 1)
		f.publish()
	}
}

func TestCompactionWorksThroughTheFinishedDays(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(8, 8, 8, 24, 12, 12, 1, 1)
	m.compact(80, 1+1+1+2)
	byTime := func(a, b Source) int { return int(a.MinTS - b.MinTS) }
	if len(m.batches) != 2 || !slices.IsSortedFunc(m.batches[0], byTime) {
		t.Errorf("merged %+v", m.batches)
	}
	metadata := string(m.objects[m.table.MetadataKey(m.entry().Published.Version)])
	for _, want := range []string{`"operation":"replace"`, `"deleted-data-files":"5"`, `"removed-files-size":"4500"`} {
		if !strings.Contains(metadata, want) {
			t.Errorf("no %s in %s", want, metadata)
		}
	}

	m.requests = 0
	if more, err := m.publisher().Compact(t.Context(), m.options()); more || err != nil || m.requests != 1 {
		t.Errorf("with nothing to do: %v, %v, %d requests", more, err, m.requests)
	}

	m.now = 22 * time.Hour // midnight
	m.compact(80, 5)
	m.now += settleTime
	m.compact(80, 4)
	m.commitHours(1, 1) // late windows of the same day
	m.compact(100, 5)

	if dropped := m.drop("2026-01-03", false); dropped != 40 {
		t.Errorf("dropped %d records", dropped)
	}
	m.compact(60, 3)
	m.removeFiles("v")
	m.commitHours(20)
	m.compact(70, 2) // the rebuilt table starts from the originals
	if compacted := m.entry().Compaction.Files; compacted != int64(len(m.batches)) {
		t.Errorf("the entry counts %d of %d compacted files", compacted, len(m.batches))
	}
}

func TestLargeDayBecomesSeveralCompactedFiles(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commit("parquet", 12*time.Hour, maxMergedObjects+10)
	m.commitHours(12)
	m.compact(10*(maxMergedObjects+11), 2)
}

func TestObjectThatCannotBeMergedStaysInTheTable(t *testing.T) {
	for files, hours := range map[int64][]int{3: {8, 8, 8, 12, 12}, 4: {12, 12, 12, 12, 1}} {
		m := &fakeMerger{fixture: newFixture(t), damaged: "/w-2-"}
		m.commitHours(hours...)
		m.compact(50, files)
		if got := m.entry().Compaction; got.SkippedObjects != 1 || len(m.batches) != 2 {
			t.Errorf("%+v after %d merges", got, len(m.batches))
		}
	}
}

func TestDropOvertakesACompaction(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12, 1)
	m.during = func() { m.drop("2026-01-02", false) }
	m.compact(10, 1)
}

// failCompaction makes one attempt, which crashes after it has written a file whose key has the
// given text.
func (m *fakeMerger) failCompaction(text string) {
	m.t.Helper()
	before := maps.Clone(m.objects)
	m.intercept = func(request func()) error {
		request()
		for key := range m.objects {
			if before[key] == nil && strings.Contains(key, text) {
				return errCrash
			}
		}
		return nil
	}
	if err := m.tryCompact(); !errors.Is(err, errCrash) {
		m.t.Fatal(err)
	}
	m.intercept = nil
}

func TestAbandonedCompactionIsNotRepeated(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12, 1)
	m.failCompaction(compactedSuffix)
	m.failCompaction("/m-")
	m.commit("parquet", time.Hour, 1) // must not take the number of the second attempt either
	m.compact(40, 3)
}

func TestRestoredBrokerSkipsTheNumbersOfFailedCompactions(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12)
	restore := m.backup()
	m.commitHours(1)
	m.failCompaction(compactedSuffix)
	m.failCompaction(compactedSuffix)
	restore()
	m.setPointer() // stands for `queen lake resume`
	m.compact(30, 2)
}

func TestRestoredBrokerDoesNotOverwriteAnAbandonedCompactedFile(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12, 1)
	restore := m.backup() // has the newest version, so there is nothing to adopt
	m.failCompaction(compactedSuffix)
	m.failCompaction(compactedSuffix)
	restore()
	m.compact(30, 2)
}

func TestRestoredBrokerDoesNotOverwriteAnAbandonedCompaction(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12, 1)
	restore := m.backup()
	m.failCompaction(compactedSuffix)
	m.failCompaction(".metadata.json")
	restore()
	m.commit("parquet", time.Hour, 1) // takes the number of the first attempt
	m.compact(40, 3)
}

func TestBackupDuringACompactionKeepsThatCompaction(t *testing.T) {
	m := &fakeMerger{fixture: newFixture(t)}
	m.commitHours(12, 12, 1)
	var restore func()
	m.during = func() { restore = m.backup() }
	m.compact(30, 2)
	restore()
	m.publish()
	m.check(30)
}

func TestCompactionSurvivesACrashAtAnyRequest(t *testing.T) {
	errCrash := errors.New("crash")
	for _, applied := range []bool{true, false} {
		if !applied && !rounds.Long() {
			return // a request that is not applied leaves the same state as a crash after the request before
		}

		for crashAt, crashed := 1, true; crashed; crashAt++ {
			m := &fakeMerger{fixture: newFixture(t)}
			m.commit("parquet", 24*time.Hour, 2)
			m.commitHours(1)

			m.requests = 0
			m.intercept = func(request func()) error {
				if m.requests != crashAt || applied {
					request()
				}
				if m.requests == crashAt {
					return errCrash
				}
				return nil
			}

			crashed = errors.Is(m.tryCompact(), errCrash)
			m.intercept = nil
			if _, err := tabletest.Check(m); err != nil {
				t.Fatalf("after a crash at request %d: %v", crashAt, err)
			}
			m.compact(30, 2)
		}
	}
}
