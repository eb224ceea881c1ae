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
	// partsInMemory is how many parts of the configured size a stage has memory for.
	partsInMemory = 3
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
	client   *s3client.Client
	key      string
	id       string
	hook     func(point string)
	requests *requestGroup

	mu        sync.Mutex
	etags     []string
	completed int
}

// send uploads the next part in the background. It takes ownership of the part, even on error.
func (u *multipartUpload) send(part *partBuffer) error {
	n, err := u.reservePart()
	if err == nil {
		err = u.requests.start(int64(len(part.chunks)), func(ctx context.Context) error {
			return u.uploadPart(ctx, n, part)
		})
	}
	if err != nil {
		part.release()
	}
	return err
}

// reservePart returns the next part's index, counted from 0.
func (u *multipartUpload) reservePart() (n int, err error) {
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

// uploadPart sends the part with index n and releases it.
func (u *multipartUpload) uploadPart(ctx context.Context, n int, part *partBuffer) error {
	etag, err := u.client.UploadPart(ctx, u.key, u.id, int32(n+1), part.data(), part.sha256())
	part.release()
	if err != nil {
		return err
	}
	u.mu.Lock()
	u.etags[n] = etag
	u.completed++
	midUpload := u.completed < len(u.etags)
	u.mu.Unlock()
	if midUpload {
		u.hook(PointMidUpload)
	}
	return nil
}

// wait waits for all parts and returns their ETags.
func (u *multipartUpload) wait() ([]string, error) {
	defer u.requests.stop()
	if err := u.requests.waitIdle(); err != nil {
		return nil, err
	}
	return u.etags, nil
}
