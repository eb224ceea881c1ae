package upload

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"hash"

	"queen/stages"
	"queen/upload/s3client"
)

// objectWriter streams one data object to a bucket: in one PUT up to the limit, above it in parts that
// are sent while the next ones are being made.
//
// Invariants:
//   - The bytes are hashed in the order in which they come, so the hash is that of the object,
//     however it is sent. All digests of a request are ready when the body is whole. (The MD5 is a
//     guess: an object that is sent in parts does not need it, so it is computed on the way only if
//     the last object went in one PUT.)
//   - No request is sent before begin has returned nil.
//   - At most Memory bytes are held. Chunks are kept, not copied, and are released when the request
//     that carries them is over and nothing can read them any more, or when the object is aborted.
//   - The first failing part fails the object. Every goroutine ends before finish or abort returns,
//     and no chunk is held then.
//   - A failed object aborts the upload it created, and no other.
//
// Outline:
//
//	write   -> keep the chunk; above the limit cut parts and send them
//	finish  -> PUT everything, or send the last part, wait, complete
//	abort   -> cancel, wait, abort the upload
type objectWriter struct {
	client      *s3client.Client
	key         string
	contentType string
	partSize    int64                           // bytes of a part
	putLimit    int64                           // bytes up to which one PUT carries all
	beforeSend  func(ctx context.Context) error // once, right before the first request
	hook        func(point string)              // the crash point between two parts
	sequential  bool                            // one part is sent at a time, and write waits for it

	sha     hash.Hash
	md5     hash.Hash // only a single PUT needs it; nil = computed when the PUT is sent
	size    int64
	pending []*partBuffer    // parts not sent yet; all but the last are whole
	upload  *multipartUpload // nil until the limit is passed
}

// maxSinglePut is the most that one PUT carries, in bytes. An object that would need more memory
// than parts in flight do is sent in parts.
func maxSinglePut(part, threshold int64) int64 { return min(threshold, (partsInFlight+1)*part) }

// Memory returns how many bytes of chunks a stage with these options holds at most: a full PUT and
// the chunk that exceeds it, or the parts in flight and the one being filled. It does not include
// what the encoder and the edge before the stage hold, nor the buffers of connections (some 50 KB a
// request).
func Memory(part, threshold int64) int64 {
	return max(maxSinglePut(part, threshold)/stages.ChunkBytes+1,
		(partsInFlight+1)*part/stages.ChunkBytes) * stages.ChunkBytes
}

// newObjectWriter starts an object; small says that it is expected to go in one PUT.
func newObjectWriter(opts StageOptions, key, contentType string, small bool, beforeSend func(context.Context) error) *objectWriter {
	obj := &objectWriter{
		client:      opts.Client,
		key:         key,
		contentType: contentType,
		partSize:    opts.PartSize,
		putLimit:    maxSinglePut(opts.PartSize, opts.Threshold),
		beforeSend:  beforeSend,
		hook:        opts.Hook,
		sha:         sha256.New(),
	}
	if small {
		obj.md5 = md5.New()
	}
	return obj
}

// write takes ownership of a chunk, whether it fails or not. It blocks while the maximum number of
// parts is in flight.
func (o *objectWriter) write(ctx context.Context, chunk stages.Chunk) error {
	if len(chunk.Data) == 0 {
		chunk.Release()
		return nil
	}
	o.sha.Write(chunk.Data)
	o.size += int64(len(chunk.Data))
	if o.md5 != nil && o.size <= o.putLimit {
		o.md5.Write(chunk.Data)
	}
	o.buffer(chunk)
	if o.upload == nil {
		if o.size <= o.putLimit {
			return nil
		}
		if err := o.startMultipart(ctx); err != nil {
			return err
		}
	}
	for len(o.pending) > 0 && o.pending[0].size >= o.partSize {
		if err := o.upload.send(o.popPart()); err != nil {
			return err
		}
		if o.sequential {
			o.upload.group.Wait() // the next send, or wait, returns its error
		}
	}
	if len(o.pending) > 0 && !o.pending[0].first {
		o.pending[0].updateHash()
	}
	return nil
}

// buffer puts a chunk into the part that it belongs to.
func (o *objectWriter) buffer(chunk stages.Chunk) {
	if n := len(o.pending); n == 0 || o.pending[n-1].size >= o.partSize {
		o.pending = append(o.pending, &partBuffer{first: o.size == int64(len(chunk.Data))})
	}
	last := o.pending[len(o.pending)-1]
	last.add(chunk)
	if last.first && last.size >= o.partSize {
		last.sum = o.sum()
	}
}

// sum is the hash of all bytes so far.
func (o *objectWriter) sum() string { return hex.EncodeToString(o.sha.Sum(nil)) }

// popPart removes the first part of what is held.
func (o *objectWriter) popPart() *partBuffer {
	out := o.pending[0]
	o.pending = o.pending[1:]
	return out
}

func (o *objectWriter) startMultipart(ctx context.Context) error {
	if err := o.beforeSend(ctx); err != nil {
		return err
	}
	id, err := o.client.CreateMultipart(ctx, o.key, o.contentType)
	if err != nil {
		return err
	}
	o.upload = newMultipartUpload(ctx, o.client, o.key, id, o.hook)
	return nil
}

// objectSummary is what a manifest says of an object.
type objectSummary struct {
	bytes  int64
	sha256 string
}

// summary returns what a manifest says of an object whose last chunk has come.
func (o *objectWriter) summary() objectSummary { return objectSummary{bytes: o.size, sha256: o.sum()} }

// pendingChunks returns how many chunks are held and not being sent.
func (o *objectWriter) pendingChunks() (n int64) {
	for _, s := range o.pending {
		n += int64(len(s.chunks))
	}
	return n
}

// finish sends what is left. When it returns nil, the store has the object. parts is how many
// requests carried it.
func (o *objectWriter) finish(ctx context.Context) (parts int, err error) {
	sum := o.sum()
	if o.upload == nil {
		return 1, o.putSingle(ctx, sum)
	}
	for len(o.pending) > 0 {
		last := o.popPart()
		if last.first {
			last.sum = sum
		}
		if err := o.upload.send(last); err != nil {
			return 0, err
		}
	}
	etags, err := o.upload.wait()
	if err != nil {
		return 0, err
	}
	if err := o.client.CompleteMultipart(ctx, o.key, o.upload.id, etags, o.size); err != nil {
		return 0, err
	}
	o.upload = nil // there is nothing to abort any more
	return len(etags), nil
}

// putSingle sends everything in one PUT.
func (o *objectWriter) putSingle(ctx context.Context, sha256Hex string) error {
	if err := o.beforeSend(ctx); err != nil {
		return err
	}
	var all [][]byte
	for _, s := range o.pending {
		all = append(all, s.data()...)
	}
	if o.md5 == nil {
		o.md5 = md5.New()
		for _, data := range all {
			o.md5.Write(data)
		}
	}
	err := o.client.PutChunks(ctx, o.key, o.contentType, all, s3client.Digests{
		SHA256: sha256Hex,
		MD5:    base64.StdEncoding.EncodeToString(o.md5.Sum(nil)),
	})
	o.releasePending()
	return err
}

// releasePending releases what is not sent.
func (o *objectWriter) releasePending() {
	for _, s := range o.pending {
		s.release()
	}
	o.pending = nil
}

// abort ends an object that is not finished. It is safe on any object and works although ctx has
// ended.
func (o *objectWriter) abort(ctx context.Context) {
	o.releasePending()
	if u := o.upload; u != nil {
		o.upload = nil
		u.cancel(errAborted)
		u.group.Wait()
		o.client.AbortMultipart(ctx, o.key, u.id)
	}
}

var errAborted = errors.New("the upload was given up")
