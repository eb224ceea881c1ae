package segment

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/goleak"

	"queen/stages/record"
)

// A frame is one append as a segment file stores it: a header and the records. The tail is the
// position at which a queue's log ends.

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// runUntilStopped calls each function in a loop, in a goroutine of its own, until stop is called.
// stop waits for the goroutines.
func runUntilStopped(t *testing.T, fs ...func() error) (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	for _, f := range fs {
		wg.Go(func() {
			for {
				if err := f(); err != nil {
					t.Error(err)
					return
				}
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}

	return func() { close(done); wg.Wait() }
}

// While the writer, readers and Sync run concurrently, a view always shows exactly the frames up to
// its tail, and all these frames can be read.
func TestViewsAreConsistentDuringAppends(t *testing.T) {
	const calls, queues = 400, 2
	s := openStore(t, vfs.NewMem(), 9000)
	gen := newFrameGenerator(6, 4)
	var all [calls][]Frame
	var flat []Frame

	// mu plays the role of the state's lock. It makes an append and the matching element of count
	// visible together.
	var mu sync.Mutex
	count := map[Tail]int{{}: 0} // number of frames up to each tail
	for i := range all {
		all[i] = gen.batch(20)
		flat = append(flat, all[i]...)
	}

	read := func() error {
		mu.Lock()
		views := []View{s.View(1), s.View(2)}
		n := count[views[0].Tail()]
		mu.Unlock()

		for q, v := range views {
			if v.Tail() != views[0].Tail() {
				return fmt.Errorf("queues differ: %v %v", v.Tail(), views[0].Tail())
			}
			if err := verifyView(v, record.QueueID(q+1), flat[:n]); err != nil {
				return fmt.Errorf("view of %d frames: %w", n, err)
			}
		}
		return nil
	}

	stop := runUntilStopped(t, read, read, s.Sync, s.Sync)
	written := 0
	for _, fs := range all {
		mu.Lock()
		written += len(fs)
		for q := record.QueueID(1); q <= queues; q++ {
			count[mustAppend(t, s, q, fs)] = written
		}
		mu.Unlock()
	}
	stop()

	if err := errors.Join(read(), s.Sync()); err != nil {
		t.Error(err)
	}
}

// Frames whose Append returned before Sync was called are durable when Sync returns, even with
// another Sync and an Append running.
func TestConcurrentSyncMakesEarlierAppendsDurable(t *testing.T) {
	disk := newDisk(t)
	s := openStore(t, disk, 3000)
	gen := newFrameGenerator(8, 3)
	var mu sync.Mutex
	var appended []Frame
	var tail Tail

	type check struct {
		frames int
		tail   Tail
		disk   *vfs.MemFS
	}
	checks := make(chan check, 1000)
	done := make(chan struct{})
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for {
				mu.Lock()
				c := check{frames: len(appended), tail: tail}
				mu.Unlock()
				if err := s.Sync(); err != nil {
					t.Error(err)
				}
				c.disk = disk.CrashClone(vfs.CrashCloneCfg{})

				select {
				case <-done:
					return
				case checks <- c:
				default: // the channel already has enough samples
				}
			}
		})
	}

	for range 300 {
		fs := gen.batch(20)
		tl := mustAppend(t, s, 1, fs)
		mu.Lock()
		appended, tail = append(appended, fs...), tl
		mu.Unlock()
	}
	close(done)
	wg.Wait()
	close(checks)

	n := 0
	for c := range checks {
		n++
		if n%10 != 0 {
			continue
		}

		after := openStore(t, c.disk, 3000)
		if err := after.recoverQueue(1, c.tail); err != nil {
			t.Fatalf("%v: %v", c.tail, err)
		}
		requireFrames(t, after, 1, appended[:c.frames])
	}
	t.Logf("%d crashes", n)
}
