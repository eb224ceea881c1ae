package sink

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"queen/commit"
	"queen/encode"
	"queen/encode/codec"
	"queen/encode/rows"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
	"queen/upload"
)

// Shared is what the sinks of one process share, such as the memory budget and the number of
// windows encoded at once.
type Shared struct {
	budget   *stages.Budget
	encoders permits
	chunks   stages.ChunkPool  // of all objects being written
	formats  encode.Registry   // with the encoders of all objects
	load     atomic.Int64      // queues that the sinks hold
	pace     *codec.CPULimiter // nil: nobody counts pushes
}

// SharedOptions are what a process gives its sinks.
type SharedOptions struct {
	Memory  int64 // bytes (QUEEN_S3_MEMORY_MB)
	Threads int   // windows encoded at once (QUEEN_S3_THREADS)
	// called with the bytes held each time they change, in order; must return at once. May be nil
	Held func(bytes int64)
	// how many pushes the broker has applied: compressors leave a processor to them. nil = they use
	// all processors
	Pushes func() uint64

	Processors func() int // how many the process may use; needed with Pushes
}

// NewShared returns the share of a process.
func NewShared(o SharedOptions) *Shared {
	var pace *codec.CPULimiter
	if o.Pushes != nil {
		pace = codec.NewPace(o.Pushes, o.Processors)
	}
	return &Shared{
		pace:     pace,
		budget:   stages.NewBudget(o.Memory, o.Held),
		encoders: permits{free: newSemaphore(max(1, o.Threads))},
		formats:  encode.NewRegistry(pace),
	}
}

// chunksBetween is how many chunks are between encoder and upload: the one being filled, and the
// one after it.
const chunksBetween = 2

// memoryPlan is the memory that a window takes while it is written. While it fills, it is only a
// few counters.
type memoryPlan struct {
	part      int64 // bytes of a part of an upload
	threshold int64 // bytes up to which an object goes in one request
	fixed     int64 // bytes besides the list: encoder, records read ahead, parts
	readers   int   // reads of bodies in flight
	memory    int64
}

// maxBytesPerAppend is the most memory that an append in a window's list may take, without its
// partition. The length of its list never closes a window while the list, at this size per append,
// fits into half of the memory (contract B3).
const maxBytesPerAppend = 40

// newMemoryPlan divides a memory limit. A part of an upload is a twelfth of it, which leaves room for
// lists at 64 MiB, and at most an eighth is read ahead. With less than some 52 MiB (58 in a layout
// of many objects) a window needs more than there is; then one is still written at a time.
func newMemoryPlan(memory, threshold int64, readers int, encoder int64) memoryPlan {
	n := memoryPlan{
		memory: memory,
		part:   min(max(memory/12, upload.MinPart), upload.MaxPart) &^ (stages.ChunkBytes - 1),
	}
	n.threshold = min(threshold, 3*n.part)
	n.readers = int(max(1, min(int64(readers), memory/8/rows.BufferBytes-1)))
	n.fixed = upload.Memory(n.part, n.threshold) + chunksBetween*stages.ChunkBytes + encoder + rows.Memory(n.readers)
	return n
}

// fixedBytes is what writing a window takes besides its list. In the merged layout the manifest is made
// when the object has been sent; in any other both are in memory at the same time.
func (n memoryPlan) fixedBytes(layout string) int64 {
	if layout == "merged" {
		return n.fixed
	}
	return n.fixed + upload.ManifestMemory
}

// maxAppends returns how many appends a window may hold when its queue has this many partitions. Its
// list takes at most half of the memory, and at most what the rest of the writing leaves free, but
// never less than what is promised (maxBytesPerAppend).
func (n memoryPlan) maxAppends(partitions int64, layout string) int64 {
	capacity := max(min(n.memory/2, n.memory-n.fixedBytes(layout)), n.memory/2/maxBytesPerAppend*record.AppendBytes)
	limit := (capacity - partitions*record.PartitionBytes) / record.AppendBytes
	if limit < partitions { // each append may have a partition of its own
		limit = capacity / (record.AppendBytes + record.PartitionBytes)
	}
	return max(1024, limit)
}

// windowBytes is what writing a window takes.
func (n memoryPlan) windowBytes(appends, partitions int64, layout string) int64 {
	return n.fixedBytes(layout) + appends*record.AppendBytes + min(appends, partitions)*record.PartitionBytes
}

// reservation is one pass's hold on memory; it implements commit.Slot. Each window takes all that
// it needs in one request, from before its intent until its pointer has moved, and asks for no more
// meanwhile, so no two windows can wait for each other. A pass that fails gives its memory back
// before it waits. While somebody waits for memory, a request that runs into a time limit ends its
// pass (upload.ClientOptions.Wanted); and no window takes memory while its bucket does not answer
// at all (bucketStatus.answering).
type reservation struct {
	q *queueRunner

	mu     sync.Mutex
	held   int64 // bytes
	wanted int64 // bytes that the last window asked for
}

var _ commit.Slot = (*reservation)(nil)

// Take waits for the memory of a window. Status shows that the queue waits: its window is cut but
// not begun.
func (s *reservation) Take(ctx context.Context, w stages.Window) error {
	sink := s.q.s
	sink.emit(s.q, entered{state: stateIntent})
	appends := w.Appends
	if w.Reason == stages.Redo { // cut by an earlier life, maybe with other settings
		var err error
		if appends, err = s.count(ctx, w); err != nil {
			return err
		}
	}
	if err := sink.bucket.answering(ctx); err != nil {
		return err
	}
	s.q.mu.Lock()
	partitions := s.q.partitions
	layout := sink.pins.Layout
	if in := s.q.adopted.at.Redo; w.Reason == stages.Redo && in != nil {
		layout = in.Layout
	}
	s.q.mu.Unlock()
	if appends == 0 { // the queue was deleted: only the listing shows the open window
		appends = sink.need.maxAppends(int64(partitions), layout)
	}
	wanted := sink.need.windowBytes(appends, int64(partitions), layout)
	if sink.checkpointDue(w.K) {
		wanted += int64(partitions) * sinkapi.PositionBytes
	}
	s.mu.Lock()
	s.wanted = wanted
	s.mu.Unlock()
	return s.retake(ctx)
}

// retake waits for the memory of the last window again. The slot must hold none when it is called.
func (s *reservation) retake(ctx context.Context) error {
	s.mu.Lock()
	wanted := s.wanted
	s.mu.Unlock()
	charged, err := s.q.s.shared.budget.Acquire(ctx, s.q.s, wanted)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held += charged
	return nil
}

// count counts the appends of a window.
func (s *reservation) count(ctx context.Context, w stages.Window) (n int64, err error) {
	s.q.mu.Lock()
	id := s.q.adopted.info.ID
	s.q.mu.Unlock()
	for _, err := range s.q.s.o.Log.Headers(ctx, id, w.Start, w.End) {
		if err != nil {
			return 0, fmt.Errorf("count the appends of window %d: %w", w.K, err)
		}
		n++
	}
	return n, nil
}

// Give gives the memory back if it is held.
func (s *reservation) Give() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.q.s.shared.budget.Release(s.held)
	s.held = 0
}

// permits bound how many windows all sinks of a process encode at once. An encoder holds a permit
// while it reads bodies and makes bytes, and not while a chunk of them waits for the upload. This
// cannot deadlock: whoever holds a permit waits for the log alone, and gives it back without
// needing a slot. The bytes do not depend on it either: an encoder without a permit stands still,
// and then goes on.
type permits struct{ free semaphore }

// around bounds a stage that encodes.
func (p permits) around(stage stages.Stage[*stages.Job, stages.Chunk]) stages.Stage[*stages.Job, stages.Chunk] {
	return encoding{Stage: stage, free: p.free}
}

type encoding struct {
	stages.Stage[*stages.Job, stages.Chunk]
	free semaphore
}

// Do implements stages.Stage. Emit is called by one goroutine at a time, and Do of the stage
// returns after it.
func (e encoding) Do(ctx context.Context, job *stages.Job, emit func(stages.Chunk) error) error {
	if err := e.free.take(ctx); err != nil {
		return err
	}
	held := true
	defer func() {
		if held {
			e.free.give()
		}
	}()
	return e.Stage.Do(ctx, job, func(c stages.Chunk) error {
		e.free.give()
		held = false
		if err := emit(c); err != nil || c.EndOfJob {
			return err
		}
		if err := e.free.take(ctx); err != nil {
			return err
		}
		held = true
		return nil
	})
}

// semaphore limits how many run at once; whoever waits longest is next.
type semaphore chan struct{}

func newSemaphore(n int) semaphore { return make(semaphore, n) }

func (s semaphore) take(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s semaphore) give() { <-s }
