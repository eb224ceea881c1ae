package erase

import (
	"context"

	"queen/stages"
	"queen/upload"
)

const (
	// manifestRoom is the memory for the manifests that are worked on at once. A larger manifest is alone.
	manifestRoom = 8 << 20
	// manifestExpansion is the memory of a manifest that is being changed, in multiples of its text.
	manifestExpansion = 4
	// transferMemory covers one large upload, and the small ones beside it.
	transferMemory = upload.SidecarMemory + maxTransfers*stages.ChunkBytes
	// inputCopies is how often the named records may be in memory, for example as the set of those that were found.
	inputCopies = 3
)

// memoryNeeds is the memory of an Eraser, in bytes. The needs of files and manifests show only during the work. They
// are remembered, so that a slice that could not get more memory is followed by one that reserves it from the start.
type memoryNeeds struct{ base, manifest, codec int64 }

func (m memoryNeeds) total() int64 {
	return m.base + max(m.manifest, manifestRoom) + m.codec + transferMemory
}

// withMemory calls fn with e.named, and with extra bytes besides the Eraser's own needs. fn may be cancelled at any
// time, so it should write the entry with ctx instead.
func (e *Eraser) withMemory(ctx context.Context, extra int64, fn func(context.Context) error) error {
	return e.reserve(ctx, extra+inputCopies*e.state.Memory, func(ctx context.Context) (err error) {
		if e.named, err = e.env.readInput(ctx, e.env.Local, e.state.Input); err != nil {
			return err
		}
		defer func() { e.named = nil }()
		return fn(ctx)
	})
}

func (e *Eraser) reserve(ctx context.Context, base int64, fn func(context.Context) error) error {
	e.memory.base = base
	return e.env.Reserve(ctx, e.memory.total(), func(ctx context.Context, permit Permit) error {
		e.permit = permit
		return fn(ctx)
	})
}

// needManifest reserves the memory for the manifest of a window.
func (e *Eraser) needManifest(w window) error { return e.need(&e.memory.manifest, e.manifestMemory(w)) }

// needCodec reserves the memory for decoding and encoding one file.
func (e *Eraser) needCodec(bytes int64) error { return e.need(&e.memory.codec, bytes) }

func (e *Eraser) need(part *int64, bytes int64) error {
	e.memoryMu.Lock()
	defer e.memoryMu.Unlock()
	*part = max(*part, bytes)
	return e.permit.Grow(e.memory.total())
}

// manifestMemory returns the memory for changing the manifest of a window, which grows by its erased records and by
// another content for each object.
func (e *Eraser) manifestMemory(w window) int64 {
	const (
		runBytes     = 100 // without the name of the partition
		contentBytes = 150
	)
	bytes := w.manifestBytes + w.objects*contentBytes
	for _, r := range e.recordsOf(w) {
		bytes += runBytes + 2*int64(len(r.Partition))
	}
	return manifestExpansion * bytes
}
