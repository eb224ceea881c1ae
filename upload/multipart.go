package upload

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"sync"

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

func (s *partBuffer) add(c stages.Chunk) {
	s.chunks = append(s.chunks, c)
	s.size += int64(len(c.Data))
}

// updateHash hashes the chunks added since the last call.
func (s *partBuffer) updateHash() {
	if s.sha == nil {
		s.sha = sha256.New()
	}
	for ; s.hashed < len(s.chunks); s.hashed++ {
		s.sha.Write(s.chunks[s.hashed].Data)
	}
}

// sha256 returns the hash of the whole span.
func (s *partBuffer) sha256() string {
	if s.sum == "" {
		s.updateHash()
		s.sum = hex.EncodeToString(s.sha.Sum(nil))
	}
	return s.sum
}

func (s *partBuffer) data() [][]byte {
	out := make([][]byte, len(s.chunks))
	for i, c := range s.chunks {
		out[i] = c.Data
	}
	return out
}

// release gives the chunks back: nothing reads them any more.
func (s *partBuffer) release() {
	for _, c := range s.chunks {
		c.Release()
	}
	s.chunks = nil
}

// multipartUpload sends the parts of one upload in parallel.
type multipartUpload struct {
	client *s3client.Client
	key    string
	id     string
	hook   func(point string)
	ctx    context.Context // of this upload: it spans several calls and ends with the first failing part
	cancel context.CancelCauseFunc
	slots  chan struct{}
	group  sync.WaitGroup

	mu        sync.Mutex
	etags     []string
	completed int
}

func newMultipartUpload(ctx context.Context, c *s3client.Client, key, id string, hook func(string)) *multipartUpload {
	p := &multipartUpload{client: c, key: key, id: id, hook: hook, slots: make(chan struct{}, partsInFlight)}
	p.ctx, p.cancel = context.WithCancelCause(ctx)
	return p
}

// send starts to send the next part, and waits only for room. It takes ownership of the span,
// whether it fails or not.
func (p *multipartUpload) send(s *partBuffer) error {
	n, err := p.reservePart()
	if err != nil {
		s.release()
		return err
	}
	goSafe(&p.group, p.cancel, func() {
		etag, err := p.client.UploadPart(p.ctx, p.key, p.id, int32(n+1), s.data(), s.sha256())
		s.release()
		if err != nil {
			p.cancel(err)
			return
		}
		p.mu.Lock()
		p.etags[n] = etag
		p.completed++
		midUpload := p.completed < len(p.etags)
		p.mu.Unlock()
		if midUpload {
			p.hook(PointMidUpload)
		}
		<-p.slots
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
func (p *multipartUpload) reservePart() (n int, err error) {
	select {
	case p.slots <- struct{}{}:
	case <-p.ctx.Done():
	}
	if p.ctx.Err() != nil {
		return 0, context.Cause(p.ctx)
	}
	p.mu.Lock()
	n = len(p.etags)
	p.etags = append(p.etags, "")
	midUpload := p.completed > 0
	p.mu.Unlock()
	if n >= maxParts {
		return 0, p.client.WrapError(s3client.OpMultipartPart, p.key,
			fmt.Errorf("the object has more than %d parts, and no store takes more: set a smaller QUEEN_S3_TARGET_MB",
				maxParts))
	}
	if midUpload {
		p.hook(PointMidUpload)
	}
	return n, nil
}

// wait returns the tags of all parts once they are there.
func (p *multipartUpload) wait() ([]string, error) {
	p.group.Wait()
	if p.ctx.Err() != nil {
		return nil, context.Cause(p.ctx)
	}
	p.cancel(nil)
	return p.etags, nil
}
