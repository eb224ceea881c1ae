package state_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// segmentSyncInjector makes syncs of segment files fail with EIO once the field on is set.
type segmentSyncInjector struct{ on atomic.Bool }

func (d *segmentSyncInjector) MaybeError(op errorfs.Op) error {
	sync := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
	if d.on.Load() && sync && strings.HasSuffix(op.Path, ".seg") {
		return syscall.EIO
	}
	return nil
}

func (d *segmentSyncInjector) String() string { return "segment sync errors" }

// TestFailedSyncStopsPebble makes a sync of the segments fail. pebble must then persist no entry
// that refers to the unsynced records, even if the process does not end at once. After a power cut,
// the state must be that of the last successful flush (docs/DESIGN.md section 4).
func TestFailedSyncStopsPebble(t *testing.T) {
	for name, flush := range map[string]func(*state.State) error{
		"pebble's own flush": (*state.State).FlushDB,
		"our flush":          (*state.State).Flush,
		"our flush, then pebble's": func(s *state.State) error {
			return errors.Join(s.Flush(), s.FlushDB())
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk, dead := crashdisk.New(), &segmentSyncInjector{}
			fs := errorfs.Wrap(disk, dead)
			segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", SealBytes: sealBytes, Generation: 1})
			if err != nil {
				t.Fatal(err)
			}

			var fatalCalls atomic.Int64
			s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: func(error) {
				fatalCalls.Add(1)
			}})
			if err != nil {
				t.Fatal(err)
			}

			next := uint32(0)
			apply := func(index uint64) error {
				_, err := s.Apply(index, entry(record.Micros(index)*1000,
					pushCmd(&next, 0, item{"q", "p", 0, []string{"=" + strings.Repeat("x", 3000)}})))
				return err
			}

			for i := uint64(1); i <= 5; i++ {
				if err := apply(i); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
			for i := uint64(6); i <= 10; i++ {
				if err := apply(i); err != nil {
					t.Fatal(err)
				}
			}

			dead.on.Store(true)
			if err := flush(s); !errors.Is(err, syscall.EIO) {
				t.Errorf("flush: %v", err)
			}
			if fatalCalls.Load() != 1 {
				t.Errorf("Fatal was called %d times, want 1", fatalCalls.Load())
			}

			if err := apply(11); err == nil || strings.Count(err.Error(), "state: ") != 1 {
				t.Errorf("Apply after a failed sync = %v, want an error with one state prefix", err)
			}
			if err := s.Read(func(*state.Reader) error { return nil }); err == nil ||
				strings.Count(err.Error(), "state: ") != 1 {
				t.Errorf("Read after a failed sync = %v, want an error with one state prefix", err)
			}

			before := disk.CrashClone(vfs.CrashCloneCfg{})
			if err := s.Close(); err != nil { // Close must neither flush nor wait for pebble's blocked flush
				t.Errorf("close: %v", err)
			}
			if err := segments.Close(); err != nil {
				t.Error(err)
			}

			for when, disk := range map[string]*crashdisk.FS{
				"before the close": before, "after it": disk.CrashClone(vfs.CrashCloneCfg{}),
			} {
				n, err := tryOpen(t, disk, 2)
				if err != nil {
					t.Fatalf("power cut %s: %v", when, err)
				}
				if n.Applied() != 5 {
					t.Errorf("power cut %s: applied %d", when, n.Applied())
				}
				n.close()
			}
		})
	}
}

// pebble retries a failed flush forever, so nothing may wait for that flush.
func TestFlushOnAFullDiskFailsAndTheStateCloses(t *testing.T) {
	fs := errorfs.Wrap(crashdisk.New(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
			return syscall.ENOSPC
		}
		return nil
	}))

	segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer segments.Close()
	s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments, Fatal: func(error) {}})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := s.Apply(1, entry(1, tickCmd())); err != nil {
		t.Fatal(err)
	}
	if err := s.Flush(); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("flush: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Errorf("close: %v", err)
	}
}
