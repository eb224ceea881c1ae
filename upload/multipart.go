package upload

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"sync"

	"golang.org/x/sync/semaphore"

	"queen/stages"
	"queen/upload/s3client"
)

// Limits of multipart uploads.
const (
	// MinPart and MaxPart are the limits for the size of every part but the last, in bytes: the
	// protocol allows no smaller ones, and larger ones make no upload faster. The size does not
	// change the object's bytes, only how they are sent.
	MinPart = 5 << 20
	MaxPart = 16 << 20
	// partsInFlight is how many parts of one object are sent at once.
	partsInFlight = 2
	// maxParts is the protocol's limit on parts of one upload.
	maxParts = 10_000
)

// partBuffer holds the chunks of one part and their running hash.
type partBuffer struct {
	chunks []stages.Chunk
	size   int64
	first  bool      // the first part reuses the object's running hash
	sha    hash.Hash // covers chunks[:hashed]; may be nil
	hashed int
	sum    string // final hex digest, or "" if not yet computed
}

func (part *partBuffer) add(c stages.Chunk) {
	part.chunks = append(part.chunks, c)
	part.size += int64(len(c.Data))
}

// updateHash hashes the chunks added since the last call.
func (part *partBuffer) updateHash() {
	if part.sha == nil {
		part.sha = sha256.New()
	}
	for ; part.hashed < len(part.chunks); part.hashed++ {
		part.sha.Write(part.chunks[part.hashed].Data)
	}
}

// sha256 returns the hash of the whole part.
func (part *partBuffer) sha256() string {
	if part.sum == "" {
		part.updateHash()
		part.sum = hex.EncodeToString(part.sha.Sum(nil))
	}
	return part.sum
}

func (part *partBuffer) data() [][]byte {
	out := make([][]byte, len(part.chunks))
	for i, c := range part.chunks {
		out[i] = c.Data
	}
	return out
}

// release returns the chunks to their pool.
func (part *partBuffer) release() {
	for _, c := range part.chunks {
		c.Release()
	}
	part.chunks = nil
}

// multipartUpload sends the parts of one upload in parallel.
type multipartUpload struct {
	client *s3client.Client
	key    string
	id     string
	hook   func(point string)
	ctx    context.Context // cancelled when a part fails
	cancel context.CancelCauseFunc
	slots  *semaphore.Weighted // limits the parts in flight
	group  sync.WaitGroup

	mu        sync.Mutex
	etags     []string
	completed int
}

func newMultipartUpload(ctx context.Context, c *s3client.Client, key, id string, hook func(string)) *multipartUpload {
	u := &multipartUpload{client: c, key: key, id: id, hook: hook, slots: semaphore.NewWeighted(partsInFlight)}
	u.ctx, u.cancel = context.WithCancelCause(ctx)
	return u
}

// send waits for a slot and uploads the next part in the background. It takes ownership of the
// part, even on error.
func (u *multipartUpload) send(part *partBuffer) error {
	n, err := u.reservePart()
	if err != nil {
		part.release()
		return err
	}
	goSafe(&u.group, u.cancel, func() {
		etag, err := u.client.UploadPart(u.ctx, u.key, u.id, int32(n+1), part.data(), part.sha256())
		part.release()
		if err != nil {
			u.cancel(err)
			return
		}
		u.mu.Lock()
		u.etags[n] = etag
		u.completed++
		midUpload := u.completed < len(u.etags)
		u.mu.Unlock()
		if midUpload {
			u.hook(PointMidUpload)
		}
		u.slots.Release(1)
	})
	return nil
}

// goSafe runs fn on its own goroutine. A panic there ends the upload and not the process; what fn
// held is left to the garbage collector.
func goSafe(group *sync.WaitGroup, fail context.CancelCauseFunc, fn func()) {
	group.Go(func() {
		if err := stages.CatchPanic(func() error { fn(); return nil }); err != nil {
			fail(err)
		}
	})
}

// reservePart waits for a slot and returns the next part's index, counted from 0.
func (u *multipartUpload) reservePart() (n int, err error) {
	if u.slots.Acquire(u.ctx, 1) != nil {
		return 0, context.Cause(u.ctx)
	}
	u.mu.Lock()
	n = len(u.etags)
	u.etags = append(u.etags, "")
	midUpload := u.completed > 0
	u.mu.Unlock()
	if n >= maxParts {
		return 0, u.client.WrapError(s3client.OpMultipartPart, u.key,
			fmt.Errorf("object exceeds the S3 limit of %d parts: lower QUEEN_S3_TARGET_MB",
				maxParts))
	}
	if midUpload {
		u.hook(PointMidUpload)
	}
	return n, nil
}

// wait waits for all parts and returns their ETags.
func (u *multipartUpload) wait() ([]string, error) {
	u.group.Wait()
	if u.ctx.Err() != nil {
		return nil, context.Cause(u.ctx)
	}
	u.cancel(nil)
	return u.etags, nil
}
