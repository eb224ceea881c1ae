package state_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// BenchmarkApplyPush applies pushes of 100 records of 256 bytes to 1 or 100 partitions, on a real
// disk. Each raft entry has eight pushes. One operation is one record.
func BenchmarkApplyPush(b *testing.B) {
	for _, partitions := range []int{1, 100} {
		for _, sent := range []bool{false, true} {
			b.Run(fmt.Sprintf("partitions=%d, ids sent=%v", partitions, sent), func(b *testing.B) {
				timeApply(b, openOnDisk(b), pushEntries(b.N, partitions, sent))
			})
		}
	}
}

// cpuTime returns the CPU time that the process has used, in nanoseconds.
func cpuTime(b *testing.B) int64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return u.Utime.Nano() + u.Stime.Nano()
}

// BenchmarkApplyRepeated stores a million records and then repeats their pushes, as producers do
// after a failover. One operation is one duplicate.
func BenchmarkApplyRepeated(b *testing.B) {
	s, entries := openOnDisk(b), pushEntries(1_000_000, 1, true)
	applyAll(b, s, entries)
	for _, from := range []struct {
		name    string
		entries [][]byte
	}{{"older half", entries[:len(entries)/2]}, {"newer half", entries[len(entries)/2:]}} {
		b.Run(from.name, func(b *testing.B) {
			var again [][]byte
			for i := 0; i*recordsPerEntry < b.N; i++ {
				again = append(again, from.entries[i%len(from.entries)])
			}
			timeApply(b, s, again)
		})
	}
}

const (
	recordsPerPush  = 100
	recordsPerEntry = 8 * recordsPerPush
)

// openOnDisk opens an empty state on a real disk.
func openOnDisk(b *testing.B) *state.State {
	segments, err := segment.Open(segment.Options{FS: vfs.Default, Dir: b.TempDir(), Generation: 1})
	if err != nil {
		b.Fatal(err)
	}
	s, err := statetest.Open(state.Options{Dir: b.TempDir(), Segments: segments,
		Fatal: func(err error) { b.Error(err) }})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := errors.Join(s.Close(), segments.Close()); err != nil {
			b.Error(err)
		}
	})
	return s
}

// pushEntries returns raft entries with at least the given number of records. Each push is spread
// over the partitions; the records have transaction IDs if sent is true.
func pushEntries(records, partitions int, sent bool) (entries [][]byte) {
	payload := `{"x":"` + strings.Repeat("a", 248) + `"}`
	n := uint32(0)

	for len(entries)*recordsPerEntry < records {
		var commands []command.Command
		for range recordsPerEntry / recordsPerPush {
			items := make([]item, partitions)
			for i := range recordsPerPush {
				it := &items[i%partitions]
				it.queue, it.partition = "q", fmt.Sprint("p", i%partitions)
				tx := ""
				if sent {
					tx = fmt.Sprintf("order-%d-%d", n, i)
				}
				it.messages = append(it.messages, tx+"="+payload)
			}
			commands = append(commands, pushCmd(&n, 0, items...))
		}
		entries = append(entries, entry(record.Micros(1_760_000_000_000_000)+record.Micros(n), commands...))
	}
	return entries
}

func applyAll(b *testing.B, s *state.State, entries [][]byte) {
	for _, e := range entries {
		if _, err := s.Apply(s.Applied()+1, e); err != nil {
			b.Fatal(err)
		}
	}
}

// timeApply measures applying the raft entries, which hold b.N records. The CPU time includes
// pebble's work in the background.
func timeApply(b *testing.B, s *state.State, entries [][]byte) {
	b.SetBytes(256)
	b.ReportAllocs()
	before := cpuTime(b)
	b.ResetTimer()
	applyAll(b, s, entries)
	b.StopTimer()
	b.ReportMetric(float64(cpuTime(b)-before)/float64(b.N), "cpu-ns/op")
}

// BenchmarkDelete deletes a queue of 400,000 appends that a sink has not read. The time matters,
// because every push waits for the delete.
func BenchmarkDelete(b *testing.B) {
	const appends, inEntry = 400_000, 2000
	for _, partitions := range []int{1, 1000, 100_000} {
		b.Run(fmt.Sprint("partitions=", partitions), func(b *testing.B) {
			n, next := &node{t: b, State: openOnDisk(b)}, uint32(0)
			n.apply(1, registerCmd("s"), putSinkDoc("q", "start", `{"start":"earliest","wait":0}`))

			for b.Loop() {
				b.StopTimer()
				for i := 0; i < appends; {
					var pushes []command.Command
					for range inEntry {
						pushes = append(pushes, pushCmd(&next, 1, item{
							queue: "q", partition: fmt.Sprint(i % partitions), messages: []string{"=x"},
						}))
						i++
					}
					n.apply(1, pushes...)
				}

				b.StartTimer()
				n.apply(1, deleteCmd("q"))
			}
		})
	}
}
