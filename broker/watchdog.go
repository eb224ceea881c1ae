package broker

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"

	"queen/broker/state"
	"queen/stages/record"
)

// stallTimeout is how long applying one raft entry may take before the node counts as stalled.
const stallTimeout = 10 * time.Second

// watchdog reports a raft entry that is not applied within stallTimeout. The cause is a disk that
// hangs, or a command that is too expensive. Meanwhile the node can serve no request that reads the
// state, and without the watchdog the node would still look healthy.
type watchdog struct {
	timeout time.Duration // stallTimeout; lower in tests
	log     zerolog.Logger
	current func() state.Activity // the command that is being applied
	stalled atomic.Bool

	mu    sync.Mutex
	timer *time.Timer
	index uint64 // the entry that is being applied; 0 if there is none
}

// begin starts to watch an entry.
func (w *watchdog) begin(index uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.index = index
	if w.timer == nil {
		w.timer = time.AfterFunc(w.timeout, w.report)
	} else {
		w.timer.Reset(w.timeout)
	}
}

// end stops watching the entry. took is how long the entry took to apply.
func (w *watchdog) end(took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	if w.stalled.Swap(false) {
		w.log.Warn().Uint64("index", w.index).Dur("took", took).
			Msg("stalled raft entry applied, serving requests again")
	}
	w.index = 0
}

// report marks the node as stalled, and logs why. It repeats until the entry is applied.
func (w *watchdog) report() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.index == 0 {
		return
	}
	w.stalled.Store(true)
	w.timer.Reset(w.timeout)
	activity := w.current()
	event := w.log.Error().Uint64("index", w.index).Stringer("command", activity.Kind)
	if activity.Tenant != record.NoTenant {
		event = event.Stringer("tenant", activity.Tenant)
	}
	event.Dur("limit", w.timeout).Msg("applying a raft entry has stalled, /health fails until it is done")
}

// slowWorkTime is how long a flush, a read or the check of one file may take before the disk counts as slow.
const slowWorkTime = 30 * time.Second

// watchDiskWork makes the status report a slow disk from slowWorkTime on, until done is called. That
// covers the files which raft does not wait for. The node does not stop, because such work has no bound.
func (b *Broker) watchDiskWork() (done func()) {
	timer := time.AfterFunc(slowWorkTime, func() { b.overdueWork.Add(1) })
	return func() {
		if !timer.Stop() {
			b.overdueWork.Add(-1)
		}
	}
}

// watchedFS applies watchDiskWork to each read of a file.
type watchedFS struct {
	vfs.FS
	broker *Broker
}

// Open implements vfs.FS.
func (w watchedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := w.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	return watchedFile{File: f, broker: w.broker}, nil
}

type watchedFile struct {
	vfs.File
	broker *Broker
}

// ReadAt implements io.ReaderAt.
func (f watchedFile) ReadAt(b []byte, off int64) (int, error) {
	defer f.broker.watchDiskWork()()
	return f.File.ReadAt(b, off)
}
