package lake

import (
	"bytes"
	"context"
	"io"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"queen/upload/s3client"
)

const (
	aheadObjects     = 32       // how far a plan is read ahead, and the most requests in flight
	aheadBytes       = 16 << 20 // the most that one plan holds in memory
	maxAheadObject   = 4 << 20  // a larger object is streamed when it is opened
	readsPerIncrease = 16       // after a failure, this many good reads allow one more request in flight
	maxDrainTime     = time.Second
)

// ReadAhead is a Store that downloads small objects before they are opened. A year of one queue has
// 100,000 windows. Read one after the other at 25 ms each, their manifests alone take 40 minutes.
//
// A command stays sequential. It announces a plan, which lists the objects that it will probably
// open, in order (see Expect). Each Open moves the position in the plan, and starts the downloads of
// the next 32 objects. The rules are:
//   - A plan is only a hint. An object that it lacks, or that is larger than it says, is read from
//     the store when it is opened. So a wrong plan costs time, but changes no result.
//   - A download gets one attempt. If that fails, Open asks the store itself, with the usual
//     retries. So an error is reported at its place, and only for an object that is needed.
//   - A failure halves the number of requests in flight, because the store may be throttling.
//   - Only Open starts downloads. So a command that stops reading sends no further request.
//
// Only one goroutine may use a ReadAhead. The underlying store must be safe for concurrent use.
type ReadAhead struct {
	// Progress receives the listed keys and the bytes that are read from opened objects.
	Progress io.Writer

	store     Store
	plans     []*plan           // the innermost is first
	fetches   map[string]*fetch // by key
	limit     int               // of the requests in flight
	goodReads int               // since the limit was last changed
	running   sync.WaitGroup
}

// plan is a list of objects, and how far they have been read.
type plan struct {
	objects   []Object
	positions map[string][]int // where each key is in objects, in ascending order
	at        int              // the position of the object that was opened last
}

// fetch is the download of one object. Its results are valid once done is closed.
type fetch struct {
	cancel context.CancelFunc
	done   chan struct{}
	data   []byte // nil if the object is larger than expected
	err    error
}

// NewReadAhead returns a store that follows the plans of this package's commands.
func NewReadAhead(store Store) *ReadAhead {
	return &ReadAhead{Progress: io.Discard, store: store, limit: aheadObjects}
}

// Expect tells a store which objects will be opened next. It does nothing unless the store is a
// ReadAhead. An object may be listed several times, and its size may be an upper bound. Plans can be
// nested, as for the tables of a lake and the snapshots of one table. The caller must call done,
// which cancels the plan's downloads.
func Expect(store Store, objects []Object) (done func()) {
	a, ok := store.(*ReadAhead)
	if !ok {
		return func() {}
	}

	p := &plan{objects: objects, positions: map[string][]int{}}
	for i, o := range objects {
		p.positions[o.Key] = append(p.positions[o.Key], i)
	}
	a.plans = slices.Insert(a.plans, 0, p)

	return func() {
		a.plans = slices.DeleteFunc(a.plans, func(other *plan) bool { return other == p })
		a.keepOnly(a.upcoming())
		if len(a.plans) == 0 {
			a.running.Wait()
		}
	}
}

// withoutReadAhead returns a store whose answers are not older than the requests.
func withoutReadAhead(store Store) Store {
	if a, ok := store.(*ReadAhead); ok {
		return a.store
	}
	return store
}

// List implements Store.
func (a *ReadAhead) List(ctx context.Context, prefix string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		for object, err := range a.store.List(ctx, prefix) {
			_, _ = io.WriteString(a.Progress, object.Key) // a broken progress bar must not fail the command
			if !yield(object, err) {
				return
			}
		}
	}
}

// Open implements Store.
func (a *ReadAhead) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	for _, p := range a.plans {
		if p.moveTo(key) {
			a.slide(ctx)
			break
		}
	}

	body, err := a.open(ctx, key)
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.TeeReader(body, a.Progress), body}, nil
}

func (a *ReadAhead) open(ctx context.Context, key string) (io.ReadCloser, error) {
	f := a.fetches[key]
	if f == nil || !f.wait(ctx) {
		return a.store.Open(ctx, key)
	}

	switch {
	case f.hasFailed():
		a.slowDown(ctx)
	case f.err != nil:
		return nil, f.err
	case f.data != nil:
		a.speedUp()
		return io.NopCloser(bytes.NewReader(f.data)), nil
	}
	return a.store.Open(ctx, key)
}

// moveTo moves to the next position of a key, or else back to its last position. It reports whether
// the plan has the key.
func (p *plan) moveTo(key string) bool {
	positions := p.positions[key]
	if len(positions) == 0 {
		return false
	}
	i, _ := slices.BinarySearch(positions, p.at)
	p.at = positions[min(i, len(positions)-1)]
	return true
}

// upcoming returns the objects that should be in memory or on their way, the most urgent first.
func (a *ReadAhead) upcoming() (objects []Object) {
	for _, p := range a.plans {
		var size int64
		for _, o := range p.objects[p.at:min(p.at+aheadObjects, len(p.objects))] {
			if o.Size < 0 || o.Size > maxAheadObject {
				continue
			}
			size += o.Size
			if size > aheadBytes {
				break
			}
			objects = append(objects, o)
		}
	}
	return objects
}

// keepOnly cancels and forgets the downloads of all other objects.
func (a *ReadAhead) keepOnly(objects []Object) {
	kept := make(map[string]*fetch, len(objects))
	for _, o := range objects {
		if f := a.fetches[o.Key]; f != nil {
			kept[o.Key] = f
			delete(a.fetches, o.Key)
		}
	}
	for _, f := range a.fetches {
		f.cancel()
	}
	a.fetches = kept
}

// slide drops the objects that have been passed, and starts as many downloads as the limit allows.
func (a *ReadAhead) slide(ctx context.Context) {
	objects := a.upcoming()
	a.keepOnly(objects)

	inFlight := 0
	for _, f := range a.fetches {
		// A failed download keeps its slot. Otherwise a store that refuses would get ever more requests.
		if !f.isDone() || f.hasFailed() {
			inFlight++
		}
	}
	for _, o := range objects {
		if inFlight < a.limit && a.fetches[o.Key] == nil {
			a.fetches[o.Key] = a.start(ctx, o)
			inFlight++
		}
	}
}

func (a *ReadAhead) start(ctx context.Context, o Object) *fetch {
	ctx, cancel := context.WithCancel(ctx)
	ctx = s3client.WithOutcomes(ctx, func(attempt s3client.Outcome) {
		if attempt.Err != nil && attempt.Err.Retryable {
			cancel()
		}
	})

	f := &fetch{cancel: cancel, done: make(chan struct{})}
	a.running.Go(func() {
		defer close(f.done)
		defer cancel()
		f.data, f.err = readSmall(ctx, a.store, o)
	})
	return f
}

// readSmall returns the content of an object, or nil if the object is larger than o.Size.
func readSmall(ctx context.Context, store Store, o Object) ([]byte, error) {
	body, err := store.Open(ctx, o.Key)
	if err != nil {
		return nil, err
	}
	defer body.Close()

	data := bytes.NewBuffer(make([]byte, 0, o.Size+1+bytes.MinRead)) // never has to grow
	n, err := data.ReadFrom(io.LimitReader(body, o.Size+1))
	if err != nil || n > o.Size {
		return nil, err
	}
	return data.Bytes(), nil
}

// slowDown halves the limit, and forgets the failed downloads so that they start again. It first
// waits for the requests in flight, because a store that is busy with them would refuse the next.
func (a *ReadAhead) slowDown(ctx context.Context) {
	a.limit = max(a.limit/2, 1)
	a.goodReads = 0

	ctx, cancel := context.WithTimeout(ctx, maxDrainTime)
	defer cancel()
	maps.DeleteFunc(a.fetches, func(_ string, f *fetch) bool { return f.wait(ctx) && f.hasFailed() })
}

func (a *ReadAhead) speedUp() {
	a.goodReads++
	if a.goodReads == readsPerIncrease {
		a.limit = min(a.limit+1, aheadObjects)
		a.goodReads = 0
	}
}

// wait reports whether the download has ended before ctx.
func (f *fetch) wait(ctx context.Context) bool {
	select {
	case <-f.done:
	case <-ctx.Done():
	}
	return f.isDone()
}

func (f *fetch) isDone() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// hasFailed reports whether a download that is done has no answer. A missing object is an answer.
func (f *fetch) hasFailed() bool { return f.err != nil && !IsNotFound(f.err) }
