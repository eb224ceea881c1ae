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

// partBuffer is one part: the chunks of it, and their hash as far as it is known.
type partBuffer struct {
	chunks []stages.Chunk
	size   int64
	first  bool      // the first part of the object: its hash is the object's so far, so no byte is hashed twice
	sha    hash.Hash // of the first `hashed` chunks; nil = of none
	hashed int
	sum    string // of all of it, hex; "" = not known yet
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

// sha256 returns the hash of the whole span.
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

// release gives the chunks back: nothing reads them any more.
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
	ctx    context.Context // of this upload: it spans several calls and ends with the first failing part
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

// send starts to send the next part, and waits only for room. It takes ownership of the span,
// whether it fails or not.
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

// reservePart waits for room for one more part and returns its number, from 0.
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
			fmt.Errorf("the object has more than %d parts, and no store takes more: set a smaller QUEEN_S3_TARGET_MB",
				maxParts))
	}
	if midUpload {
		u.hook(PointMidUpload)
	}
	return n, nil
}

// wait returns the tags of all parts once they are there.
func (u *multipartUpload) wait() ([]string, error) {
	u.group.Wait()
	if u.ctx.Err() != nil {
		return nil, context.Cause(u.ctx)
	}
	u.cancel(nil)
	return u.etags, nil
}
