package lake

import (
	"bytes"
	"context"
	"io"
	"iter"
	"sync"
)

// A table has up to 1,000 snapshots and thousands of windows, each with a few small files. Read one
// after the other at 50 ms each, they would take minutes.
const (
	prefetchItems    = 16      // the items whose files are read together
	maxPrefetchFiles = 32      // of those items; further files are read when they are opened
	maxPrefetchBytes = 4 << 20 // a larger file is read again when it is opened
)

// Prefetcher is a Store that holds some files in memory. Only one goroutine may use it.
type Prefetcher struct {
	Store
	files map[string][]byte
}

// Open implements Store.
func (p Prefetcher) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	file := p.files[key]
	if file == nil {
		return p.Store.Open(ctx, key)
	}
	return io.NopCloser(bytes.NewReader(file)), nil
}

// Prefetch yields the items and their indexes, in order. keysOf returns the files that the caller
// will open for an item. Those files are read ahead, for several items at once.
func Prefetch[T any](ctx context.Context, p Prefetcher, items []T, keysOf func(T) []string) iter.Seq2[int, T] {
	return func(yield func(int, T) bool) {
		var keys []string
		forget := func() {
			for _, key := range keys {
				delete(p.files, key)
			}
			keys = nil
		}
		defer forget()

		for i, item := range items {
			if i%prefetchItems == 0 {
				forget()
				for _, next := range items[i:min(i+prefetchItems, len(items))] {
					keys = append(keys, keysOf(next)...)
				}
				keys = keys[:min(len(keys), maxPrefetchFiles)]
				p.load(ctx, keys)
			}
			if !yield(i, item) {
				return
			}
		}
	}
}

// load reads files at the same time. It ignores errors: whoever opens such a file gets the error.
func (p Prefetcher) load(ctx context.Context, keys []string) {
	files := make([][]byte, len(keys))
	var readers sync.WaitGroup
	for i, key := range keys {
		readers.Go(func() {
			file, err := readLimited(ctx, p.Store, key, maxPrefetchBytes+1)
			if err == nil && len(file) <= maxPrefetchBytes {
				files[i] = file
			}
		})
	}
	readers.Wait()

	for i, key := range keys {
		p.files[key] = files[i]
	}
}
