package upload

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"hash"
	"io"
	"slices"

	"queen/stages"
	"queen/upload/s3client"
)

// Limits of multipart uploads.
const (
	// MinPart and MaxPart limit the size of every part but the last, in bytes. The protocol allows
	// no smaller parts, and larger parts make no upload faster. The part size does not change the
	// object's bytes, only how they are sent.
	MinPart = s3client.MinPart
	MaxPart = 16 << 20
	// MinPartsInMemory is the least number of parts that a window needs memory for.
	MinPartsInMemory = 3
	// maxParts is the protocol's limit on the parts of one upload.
	maxParts = 10_000
)

// objectWriter streams one object, whose size is not known in advance, to a bucket. It keeps the
// chunks of the first putLimit bytes, and sends them in a single PUT if the object ends there. A
// larger object becomes a multipart upload: each chunk is then copied into an s3client.Upload and
// released, and parts are sent while later chunks are still being encoded.
//
// Invariants:
//   - Bytes are hashed in order as they arrive, so the object's hash does not depend on how the
//     object is sent. Only a single PUT needs an MD5. So the MD5 is computed on arrival only if the
//     previous object fit in a single PUT. Otherwise it is computed just before the PUT.
//   - No request is sent before beforeSend has returned nil, and the object does not exist before
//     finish is called.
//   - Chunks and part buffers together take at most limits.memory bytes, including the chunk that
//     write is called with.
//   - The first failing part fails the object. Every goroutine ends before finish or abort returns,
//     and no chunk is held then.
//   - If the store rejects the write (a bucket may forbid overwrites), an existing object counts
//     as written only after it was read back with the same size and SHA-256.
//   - A failed object aborts the upload it created, and no other.
type objectWriter struct {
	client      *s3client.Client
	key         string
	contentType string
	limits      objectLimits
	beforeSend  func(ctx context.Context) error // called before the first request
	hook        func(point string)              // the crash point between two parts

	sha     hash.Hash
	md5     hash.Hash // nil unless the MD5 is computed as the chunks arrive
	size    int64
	pending []stages.Chunk   // kept for a single PUT
	upload  *s3client.Upload // nil until size exceeds putLimit
	// rejection is set if the store rejected a multipart upload to a key that exists. The remaining
	// chunks are then only hashed, so that finish can compare them with the existing object.
	rejection error
}

// objectLimits decides how an object is divided into requests. All sizes are in bytes.
type objectLimits struct {
	partSize int64
	putLimit int64 // largest single PUT
	memory   int64 // for the part buffers and the chunk that is being copied into them
}

// MultipartOverhead returns how many bytes a multipart upload may need in addition to the object's
// own bytes: one and a half parts. The peak is at the start, when s3client.Upload copies the first
// part while the writer still holds the chunks of that part.
func MultipartOverhead(partSize int64) int64 { return partSize * 3 / 2 }

// MaxSinglePut returns the size in bytes of the largest object that is sent in one PUT. That is
// threshold, up to a cap. An object that grows beyond the result becomes a multipart upload, so the
// cap leaves room for MultipartOverhead within the smallest Memory. With parts of 16 MiB the cap is
// 24 MiB.
func MaxSinglePut(partSize, threshold int64) int64 {
	room := MinPartsInMemory*partSize - MultipartOverhead(partSize)
	return min(threshold, room/stages.ChunkBytes*stages.ChunkBytes)
}

// Memory returns how many bytes the upload of one window holds at most: its parts, and the chunk
// that is being passed to Do. This excludes the memory of the encoder and of the input channel, and
// the buffers of connections (about 50 KB per request).
func Memory(partSize int64, partsInMemory int) int64 {
	return int64(partsInMemory)*partSize + stages.ChunkBytes
}

// newObjectWriter starts an object. If small is set, the object is expected to fit in one PUT.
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

// write takes ownership of a chunk, even on error. It blocks while all part buffers are full.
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

	w.pending = append(w.pending, chunk)
	if !w.multipart() {
		return nil
	}

	err := w.uploadPending(ctx)
	if !s3client.IsRejected(err) {
		return err
	}

	_, exists, _ := w.client.Head(ctx, w.key)
	if !exists {
		return err
	}
	w.abort()
	w.rejection = err
	return nil
}

// multipart reports whether the object is too large for a single PUT.
func (w *objectWriter) multipart() bool { return w.size > w.limits.putLimit }

// uploadPending moves the pending chunks into the multipart upload, which it starts if necessary.
func (w *objectWriter) uploadPending(ctx context.Context) error {
	if w.size > maxParts*w.limits.partSize {
		return w.client.WrapError(s3client.OpMultipartPart, w.key,
			fmt.Errorf("object exceeds the S3 limit of %d parts: lower QUEEN_S3_TARGET_MB", maxParts))
	}

	if w.upload == nil {
		if err := w.beforeSend(ctx); err != nil {
			return err
		}
		w.upload = w.client.StartUpload(ctx, s3client.UploadOptions{
			Key:          w.key,
			ContentType:  w.contentType,
			PartSize:     w.limits.partSize,
			Buffers:      int((w.limits.memory - stages.ChunkBytes) / w.limits.partSize),
			BetweenParts: func() { w.hook(PointMidUpload) },
		})
	}

	for len(w.pending) > 0 {
		if err := w.upload.Write(w.pending[0].Data); err != nil {
			return err
		}
		w.pending[0].Release()
		w.pending = slices.Delete(w.pending, 0, 1)
	}
	return nil
}

// sum is the hash of all bytes so far.
func (w *objectWriter) sum() string { return hex.EncodeToString(w.sha.Sum(nil)) }

// objectSummary is an object's size and hash, for the manifest.
type objectSummary struct {
	bytes  int64
	sha256 string
}

// summary must be called after the last write.
func (w *objectWriter) summary() objectSummary { return objectSummary{bytes: w.size, sha256: w.sum()} }

// pendingChunks returns how many chunks are kept for a single PUT.
func (w *objectWriter) pendingChunks() int64 { return int64(len(w.pending)) }

// closeWrite lets a multipart upload send its last part before finish is called.
func (w *objectWriter) closeWrite() {
	if w.upload != nil {
		w.upload.CloseWrite()
	}
}

// finish sends the remaining bytes. When finish returns nil, the object is stored. parts is the
// number of requests that carried the object's bytes.
func (w *objectWriter) finish(ctx context.Context) (parts int, err error) {
	switch {
	case w.rejection != nil:
		err = w.rejection
	case w.upload != nil:
		parts, err = w.upload.Finish()
	default:
		parts = 1
		err = w.putSingle(ctx)
	}

	if s3client.IsRejected(err) {
		w.abort()
		err = w.acceptExisting(ctx, err)
	}
	return parts, err
}

// acceptExisting handles a write that the store has rejected. It returns nil if the store already
// contains exactly this object, and otherwise an error.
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

// putSingle sends everything in one PUT.
func (w *objectWriter) putSingle(ctx context.Context) error {
	if err := w.beforeSend(ctx); err != nil {
		return err
	}

	var all [][]byte
	for _, chunk := range w.pending {
		all = append(all, chunk.Data)
	}
	if w.md5 == nil {
		w.md5 = md5.New()
		for _, data := range all {
			w.md5.Write(data)
		}
	}

	err := w.client.PutChunks(ctx, w.key, w.contentType, all, s3client.Digests{
		SHA256: w.sum(),
		MD5:    base64.StdEncoding.EncodeToString(w.md5.Sum(nil)),
	})
	w.releasePending()
	return err
}

// releasePending returns the pending chunks to their pool.
func (w *objectWriter) releasePending() {
	for _, chunk := range w.pending {
		chunk.Release()
	}
	w.pending = nil
}

// abort discards an unfinished object. It is safe in any state.
func (w *objectWriter) abort() {
	w.releasePending()
	if w.upload != nil {
		w.upload.Abort()
		w.upload = nil
	}
}
