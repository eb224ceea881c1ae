package upload

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"

	"queen/stages"
	"queen/upload/s3client"
)

// objectWriter streams one object to a bucket. Up to putLimit it uses a single PUT; above that it
// uploads parts while later ones are still being encoded.
//
// Invariants:
//   - Bytes are hashed in order as they arrive, so digests are ready when a body is complete and
//     the object's hash does not depend on how it is sent. Only a single PUT needs the MD5, so it
//     is computed speculatively, if the previous object fit in one.
//   - No request is sent before beforeSend has returned nil.
//   - At most limits.memory bytes are held, including the chunk that write is called with. Chunks
//     are kept, not copied, and are released when the request that carries them is over and nothing
//     can read them any more, or when the object is aborted.
//   - The first failing part fails the object. Every goroutine ends before finish or abort returns,
//     and no chunk is held then.
//   - If the store rejects the write (a bucket may forbid overwrites), an existing object counts
//     as written only after it was read back with the same size and SHA-256.
//   - A failed object aborts the upload it created, and no other.
//
// Outline:
//
//	write   -> buffer the chunk; above putLimit, send each full part and wait for memory
//	finish  -> PUT everything, or send the last part, wait, complete
//	abort   -> cancel, wait, abort the upload
type objectWriter struct {
	client      *s3client.Client
	key         string
	contentType string
	limits      objectLimits
	beforeSend  func(ctx context.Context) error // called before the first request
	hook        func(point string)              // the crash point between two parts

	sha     hash.Hash
	md5     hash.Hash // only a single PUT needs it; nil = computed when the PUT is sent
	size    int64
	pending []*partBuffer    // parts not sent yet; all but the last are full
	upload  *multipartUpload // nil until size exceeds putLimit
	// rejection is set if the store rejected a multipart upload to a key that exists. The remaining
	// chunks are only hashed.
	rejection error
}

// objectLimits decides how an object is divided into requests. All sizes are in bytes.
type objectLimits struct {
	partSize int64
	putLimit int64 // largest single PUT
	memory   int64 // as many parts are sent at once as fit in it
}

// maxSinglePut returns the size limit of a single PUT, which must not need more memory than a
// multipart upload.
func maxSinglePut(partSize, threshold int64) int64 { return min(threshold, partsInMemory*partSize) }

// Memory returns how many bytes of chunks a stage with these options holds at most: a full PUT and
// the chunk that exceeds it, or three parts. It does not include what the encoder and the input
// channel hold, nor the buffers of connections (about 50 KB per request).
func Memory(partSize, threshold int64) int64 {
	single := maxSinglePut(partSize, threshold)/stages.ChunkBytes + 1
	multipart := partsInMemory * partSize / stages.ChunkBytes
	return max(single, multipart) * stages.ChunkBytes
}

// newObjectWriter starts an object. If small is set, it is expected to fit in one PUT.
func newObjectWriter(
	opts StageOptions, limits objectLimits, key, contentType string, small bool,
	beforeSend func(context.Context) error,
) *objectWriter {
	obj := &objectWriter{
		client:      opts.Client,
		key:         key,
		contentType: contentType,
		limits:      limits,
		beforeSend:  beforeSend,
		hook:        opts.Hook,
		sha:         sha256.New(),
	}
	if small {
		obj.md5 = md5.New()
	}
	return obj
}

// write takes ownership of a chunk, even on error. It blocks until there is memory for the next
// chunk.
func (w *objectWriter) write(ctx context.Context, chunk stages.Chunk) error {
	if len(chunk.Data) == 0 {
		chunk.Release()
		return nil
	}
	w.sha.Write(chunk.Data)
	w.size += int64(len(chunk.Data))
	if w.md5 != nil && w.size <= w.limits.putLimit {
		w.md5.Write(chunk.Data)
	}
	if w.rejection != nil {
		chunk.Release()
		return nil
	}
	w.buffer(chunk)
	err := w.sendFullParts(ctx)
	if !s3client.IsRejected(err) {
		return err
	}
	if _, exists, _ := w.client.Head(ctx, w.key); !exists {
		return err
	}
	w.abort(ctx)
	w.rejection = err
	return nil
}

// multipart reports whether the object is too large for a single PUT.
func (w *objectWriter) multipart() bool { return w.size > w.limits.putLimit }

func (w *objectWriter) sendFullParts(ctx context.Context) error {
	if w.upload == nil {
		if !w.multipart() {
			return nil
		}
		if err := w.startMultipart(ctx); err != nil {
			return err
		}
	}
	for len(w.pending) > 0 && w.pending[0].size >= w.limits.partSize {
		if err := w.upload.send(w.popPart()); err != nil {
			return err
		}
	}
	if len(w.pending) > 0 && !w.pending[0].first {
		w.pending[0].updateHash()
	}
	return w.upload.requests.waitForCapacity(w.pendingChunks() + 1)
}

// buffer puts a chunk into the part that it belongs to.
func (w *objectWriter) buffer(chunk stages.Chunk) {
	if n := len(w.pending); n == 0 || w.pending[n-1].size >= w.limits.partSize {
		w.pending = append(w.pending, &partBuffer{first: w.size == int64(len(chunk.Data))})
	}
	last := w.pending[len(w.pending)-1]
	last.add(chunk)
	if last.first && last.size >= w.limits.partSize {
		last.sum = w.sum()
	}
}

// sum is the hash of all bytes so far.
func (w *objectWriter) sum() string { return hex.EncodeToString(w.sha.Sum(nil)) }

// popPart removes and returns the first pending part.
func (w *objectWriter) popPart() *partBuffer {
	out := w.pending[0]
	w.pending = w.pending[1:]
	return out
}

func (w *objectWriter) startMultipart(ctx context.Context) error {
	if err := w.beforeSend(ctx); err != nil {
		return err
	}
	id, err := w.client.CreateMultipart(ctx, w.key, w.contentType)
	if err != nil {
		return err
	}
	w.upload = &multipartUpload{
		client:   w.client,
		key:      w.key,
		id:       id,
		hook:     w.hook,
		requests: newRequestGroup(ctx, w.limits.memory),
	}
	return nil
}

// objectSummary is an object's size and hash, for the manifest.
type objectSummary struct {
	bytes  int64
	sha256 string
}

// summary must be called after the last write.
func (w *objectWriter) summary() objectSummary { return objectSummary{bytes: w.size, sha256: w.sum()} }

// pendingChunks returns how many chunks are held and not being sent.
func (w *objectWriter) pendingChunks() (n int64) {
	for _, part := range w.pending {
		n += int64(len(part.chunks))
	}
	return n
}

// finish sends what is left. When it returns nil, the store has the object. parts is how many
// requests carried it.
func (w *objectWriter) finish(ctx context.Context) (parts int, err error) {
	if err = w.rejection; err == nil {
		parts, err = w.sendRest(ctx)
	}
	if s3client.IsRejected(err) {
		w.abort(ctx)
		err = w.acceptExisting(ctx, err)
	}
	return parts, err
}

// acceptExisting returns nil if the store already has exactly this object, and otherwise the
// rejection of the write.
func (w *objectWriter) acceptExisting(ctx context.Context, rejection error) error {
	body, err := w.client.Open(ctx, w.key)
	if err != nil {
		return rejection
	}
	defer body.Close()
	sha := sha256.New()
	size, err := io.Copy(sha, io.LimitReader(body, w.size+1))
	if err != nil {
		return fmt.Errorf("compare with the existing object %s: %w", w.key, err)
	}
	if size != w.size || hex.EncodeToString(sha.Sum(nil)) != w.sum() {
		return fmt.Errorf("the object exists with other content and cannot be replaced: "+
			"remove it or allow the overwrite: %w", rejection)
	}
	return nil
}

func (w *objectWriter) sendRest(ctx context.Context) (parts int, err error) {
	sum := w.sum()
	if w.upload == nil {
		return 1, w.putSingle(ctx, sum)
	}
	for len(w.pending) > 0 {
		last := w.popPart()
		if last.first {
			last.sum = sum
		}
		if err := w.upload.send(last); err != nil {
			return 0, err
		}
	}
	etags, err := w.upload.wait()
	if err != nil {
		return 0, err
	}
	if err := w.client.CompleteMultipart(ctx, w.key, w.upload.id, etags, w.size); err != nil {
		return 0, err
	}
	w.upload = nil // there is nothing to abort any more
	return len(etags), nil
}

// putSingle sends everything in one PUT.
func (w *objectWriter) putSingle(ctx context.Context, sha256Hex string) error {
	if err := w.beforeSend(ctx); err != nil {
		return err
	}
	var all [][]byte
	for _, part := range w.pending {
		all = append(all, part.data()...)
	}
	if w.md5 == nil {
		w.md5 = md5.New()
		for _, data := range all {
			w.md5.Write(data)
		}
	}
	err := w.client.PutChunks(ctx, w.key, w.contentType, all, s3client.Digests{
		SHA256: sha256Hex,
		MD5:    base64.StdEncoding.EncodeToString(w.md5.Sum(nil)),
	})
	w.releasePending()
	return err
}

// releasePending releases the chunks of all pending parts.
func (w *objectWriter) releasePending() {
	for _, part := range w.pending {
		part.release()
	}
	w.pending = nil
}

// abort discards an unfinished object. It is safe in any state, even if ctx is cancelled.
func (w *objectWriter) abort(ctx context.Context) {
	w.releasePending()
	if u := w.upload; u != nil {
		w.upload = nil
		u.requests.stop()
		w.client.AbortMultipart(ctx, w.key, u.id)
	}
}

var errAborted = errors.New("upload aborted")
