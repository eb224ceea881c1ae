package sink

import (
	"context"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"queen/encode"
	"queen/encode/codec"
	"queen/encode/rows"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
	"queen/upload"
)

// Shared holds the limits and pools that all sinks of a process share.
type Shared struct {
	budget   *stages.Budget
	encoders *semaphore.Weighted // see limitedEncoder
	chunks   stages.ChunkPool
	formats  encode.Registry
	load     atomic.Int64      // queues held by all sinks
	cpu      *codec.CPULimiter // nil if pushes are not counted
}

// SharedOptions configure a Shared.
type SharedOptions struct {
	Memory  int64 // bytes (QUEEN_S3_MEMORY_MB)
	Threads int   // windows encoded at once (QUEEN_S3_THREADS)
	// Held, if set, is called in order with the reserved bytes whenever they change. It must not
	// block.
	Held func(bytes int64)
	// Pushes, if set, returns how many pushes the broker has applied. While that number grows,
	// compression leaves one processor free.
	Pushes func() uint64
	// Processors returns how many processors the process may use. It is required with Pushes.
	Processors func() int
}

// NewShared returns the shared limits of a process.
func NewShared(opts SharedOptions) *Shared {
	var cpu *codec.CPULimiter
	if opts.Pushes != nil {
		cpu = codec.NewCPULimiter(opts.Pushes, opts.Processors)
	}
	return &Shared{
		budget:   stages.NewBudget(opts.Memory, opts.Held),
		encoders: semaphore.NewWeighted(int64(max(1, opts.Threads))),
		formats:  encode.NewRegistry(cpu),
		cpu:      cpu,
	}
}

const (
	// chunksInTransit counts the chunk that the encoder fills and the one that waits for the
	// upload.
	chunksInTransit = 2
	// maxBytesPerAppend is the size per append, without its partition, that contract B3 assumes:
	// memory pressure never closes a window whose listing fits into half of the budget at this
	// size.
	maxBytesPerAppend = 40
	// maxExpansion bounds the size of an object, in times its weight: JSON escapes a control
	// character in six bytes.
	maxExpansion = 6
)

// memoryPlan is the memory that a window needs while it is written, in bytes. While it fills, it
// needs none.
type memoryPlan struct {
	limit     int64
	part      int64 // size of a part of a multipart upload
	threshold int64 // largest object that is sent in one request
	fixed     int64 // everything but the listing: encoder, read-ahead, parts
	readers   int   // concurrent reads of record bodies
}

// newMemoryPlan divides a memory limit. A part is a twelfth of it, so that listings still fit at 64
// MiB, and read-ahead at most an eighth. Below about 52 MiB (58 with several objects per window), a
// window needs more than the limit, and windows are written one at a time.
func newMemoryPlan(limit, threshold int64, readers int, encoder int64) memoryPlan {
	p := memoryPlan{limit: limit}
	p.part = min(max(limit/12, upload.MinPart), upload.MaxPart) &^ (stages.ChunkBytes - 1)
	p.threshold = min(threshold, 3*p.part)
	p.readers = int(max(1, min(int64(readers), limit/8/rows.BufferBytes-1)))
	p.fixed = upload.Memory(p.part, p.threshold) + chunksInTransit*stages.ChunkBytes + encoder + rows.Memory(p.readers)
	return p
}

// fixedBytes returns what a window needs apart from its listing. Only the merged layout builds the
// manifest after the object is sent; the others hold both at once.
func (p memoryPlan) fixedBytes(layout string) int64 {
	if layout == "merged" {
		return p.fixed
	}
	return p.fixed + upload.ManifestMemory
}

// maxAppends returns how many appends a window may hold. Its listing gets at most half of the limit
// and at most what fixedBytes leaves, but never less than contract B3 guarantees.
func (p memoryPlan) maxAppends(partitions int64, layout string) int64 {
	capacity := max(min(p.limit/2, p.limit-p.fixedBytes(layout)), p.limit/2/maxBytesPerAppend*record.AppendBytes)
	appends := (capacity - partitions*record.PartitionBytes) / record.AppendBytes
	if appends < partitions { // each append may have a partition of its own
		appends = capacity / (record.AppendBytes + record.PartitionBytes)
	}
	return max(1024, appends)
}

// windowBytes returns what a window needs in total.
func (p memoryPlan) windowBytes(appends, partitions int64, layout string) int64 {
	return p.fixedBytes(layout) + appends*record.AppendBytes + min(appends, partitions)*record.PartitionBytes
}

// unusedUploadBytes returns how much of the upload's memory a window of this weight cannot fill.
// Each of its objects may end with a chunk that is not full.
func (p memoryPlan) unusedUploadBytes(weight, objects int64) int64 {
	return max(0, upload.Memory(p.part, p.threshold)-weight*maxExpansion-objects*stages.ChunkBytes)
}

// reservation is a pipeline's part of the memory budget. A window acquires all that it needs at
// once, before its intent. It never asks for more while it holds any, so windows cannot deadlock. A
// small window keeps only its encoded bytes while it waits for the bucket; any other keeps
// everything until it is committed or fails.
type reservation struct {
	out    *queueOutput
	cursor *cursor

	held   atomic.Int64 // bytes
	needed atomic.Int64 // bytes that the last window asked for
}

// Acquire waits for the memory of a window.
func (r *reservation) Acquire(ctx context.Context, w stages.Window) error {
	out := r.out
	layout := out.spec.Layout
	if w.Reason == stages.Redo { // cut earlier, possibly with other settings
		var err error
		if w.Appends, w.Weight, err = r.measure(ctx, w); err != nil {
			return err
		}
		if position := r.cursor.committed(); position.Redo != nil {
			layout = position.Redo.Layout
		}
	}
	partitions := out.partitions.Load()
	objects := int64(1)
	if layout != "merged" {
		objects = w.Appends
	}
	unused := out.plan.unusedUploadBytes(w.Weight, objects)
	if w.Appends == 0 { // the queue was deleted, and only the listing will show the window's size
		w.Appends = out.plan.maxAppends(partitions, layout)
		unused = 0
	}
	needed := out.plan.windowBytes(w.Appends, partitions, layout) - unused
	if checkpointDue(out.cfg, w.K) {
		needed += partitions*sinkapi.PositionBytes + min(unused, upload.SidecarMemory)
	}
	r.needed.Store(needed)
	return r.reacquire(ctx)
}

// reacquire releases what is held, and waits for all the memory of the last window.
func (r *reservation) reacquire(ctx context.Context) error {
	r.Release()
	owner := r.out.output // the budget is fair between sinks, not between queues
	granted, err := r.out.shared.budget.Acquire(ctx, owner, r.needed.Load())
	if err != nil {
		return err
	}
	r.held.Add(granted)
	return nil
}

// Release returns the memory to the budget, if any is held.
func (r *reservation) Release() { r.out.shared.budget.Release(r.out.output, r.held.Swap(0)) }

// shrink is called when a window has been encoded into the given number of chunks. If they are few,
// it keeps only those, one for the manifest, and the listing. A large window keeps its encoder's
// memory, because the encoder stays in a pool at its full size.
func (r *reservation) shrink(list *record.Listing, chunks int64) {
	if chunks*stages.ChunkBytes > upload.MinPart || len(list.Lost) > 0 { // lost ranges can make a manifest long
		return
	}
	keep := (chunks+1)*stages.ChunkBytes +
		int64(len(list.Appends))*record.AppendBytes + int64(len(list.Partitions))*record.PartitionBytes
	surplus := max(0, r.held.Load()-keep)
	r.held.Add(-surplus)
	r.out.shared.budget.Release(r.out.output, surplus)
}

// measure returns the size of a window that was cut earlier.
func (r *reservation) measure(ctx context.Context, w stages.Window) (appends, weight int64, err error) {
	for h, err := range r.out.log.Headers(ctx, r.cursor.queue.ID, w.Start, w.End) {
		if err != nil {
			return 0, 0, fmt.Errorf("count the appends of window %d: %w", w.K, err)
		}
		appends++
		weight += int64(h.Weight)
	}
	return appends, weight, nil
}

// limitedEncoder limits how many windows a process encodes at once. An encoder holds a permit while
// it reads and encodes, but not while a chunk waits for the upload. So the holder of a permit waits
// only for the log, which cannot deadlock. Pausing an encoder does not affect its output.
type limitedEncoder struct {
	stages.Stage[*stages.Job, stages.Chunk]
	permits *semaphore.Weighted
	encoded func(list *record.Listing, chunks int64) // if set, called before the last chunk is emitted
}

// Do relies on the encoder to emit from one goroutine at a time, and not after it has returned.
func (e limitedEncoder) Do(ctx context.Context, job *stages.Job, emit func(stages.Chunk) error) error {
	if err := acquire(ctx, e.permits); err != nil {
		return err
	}
	held := true
	release := func() {
		if held {
			e.permits.Release(1)
			held = false
		}
	}
	defer release()
	var chunks int64
	return e.Stage.Do(ctx, job, func(c stages.Chunk) error {
		release()
		if chunks++; c.EndOfJob && e.encoded != nil {
			e.encoded(&job.Listing, chunks)
		}
		if err := emit(c); err != nil || c.EndOfJob {
			return err
		}
		err := acquire(ctx, e.permits)
		held = err == nil
		return err
	})
}
