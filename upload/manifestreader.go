package upload

import (
	"context"
	"fmt"
	"io"
	"iter"
	"strings"

	"queen/stages/record"
	"queen/upload/s3client"
)

// ManifestPageBytes is how much of a manifest's list of objects a ManifestReader keeps in memory.
const ManifestPageBytes = 256 << 10

// ManifestReader reads a manifest of any length in bounded memory. No connection stays open between
// two objects, so the caller may send other requests meanwhile.
type ManifestReader struct {
	// Manifest contains the first page of the objects, and neither lost ranges nor erased records.
	Manifest
	// PageBytes is the length of the manifest's text up to the end of the first page's last object.
	PageBytes int64
	// Size is the length of the whole text.
	Size int64
	// HasErased means that the manifest lists erased records. Rewritten means that an erasure has replaced an
	// object, and Replacing that it has begun to replace one.
	HasErased, Rewritten, Replacing bool

	client *s3client.Client
	key    string
	more   bool // there are other pages
}

// OpenManifest reads the manifest of window k. It returns nil if there is none. Unlike the other
// methods of Lake, it treats 403 as an error.
func (l Lake) OpenManifest(ctx context.Context, k uint64) (*ManifestReader, error) {
	var r *ManifestReader
	var parseErr error
	key := l.ManifestKey(k)
	found, err := l.Client.Stream(ctx, key, func(body io.Reader) {
		r = &ManifestReader{client: l.Client, key: key}
		p := newManifestParser(body)
		var page []Object
		var m *Manifest
		m, parseErr = p.manifest(func(o Object) {
			r.Rewritten = r.Rewritten || len(o.Earlier) > 0
			r.Replacing = r.Replacing || o.Next != nil
			if r.PageBytes < ManifestPageBytes {
				page = append(page, o)
				r.PageBytes = p.Offset()
			} else {
				r.more = true
			}
		}, func(LostRange) {}, func(record.Run) { r.HasErased = true })
		if parseErr == nil {
			r.Manifest = *m
			r.Objects = page
			r.Size = p.BytesRead()
		}
	})

	if !found {
		return nil, err
	}
	if parseErr != nil || r.K != k || r.Tenant != l.Identity.Tenant.String() || r.Queue != l.Identity.Queue ||
		(r.Records > 0 && r.MinTS == nil) {
		return nil, l.invalidManifest(k)
	}
	return r, nil
}

// All yields all objects. It reads the pages after the first from the bucket.
func (r *ManifestReader) All(ctx context.Context) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		page, offset, more := r.Objects, r.PageBytes, r.more
		for {
			for _, o := range page {
				if !yield(o, nil) {
					return
				}
			}
			if !more {
				return
			}

			body, err := r.client.OpenAt(ctx, r.key, offset)
			if err != nil {
				yield(Object{}, err)
				return
			}

			var length int64
			page, length, more, err = readPage(body)
			body.Close()
			if err != nil {
				yield(Object{}, fmt.Errorf("read %s: malformed or truncated after byte %d: %w", r.key, offset, err))
				return
			}
			offset += length
		}
	}
}

// readPage reads objects until it has read ManifestPageBytes or the list ends. The body begins just
// after an object. readPage returns the length of the page in bytes, and whether objects follow.
func readPage(body io.Reader) (page []Object, length int64, more bool, err error) {
	// The decoder cannot begin inside a list, so a placeholder stands for the earlier objects.
	const earlier = "[{}"
	p := newManifestParser(io.MultiReader(strings.NewReader(earlier), body))
	if err := p.Expect('['); err != nil {
		return nil, 0, false, err
	}
	if err := p.Skip(); err != nil {
		return nil, 0, false, err
	}

	for p.More() {
		if length >= ManifestPageBytes {
			return page, length, true, nil
		}
		o, err := p.object()
		if err != nil {
			return nil, 0, false, err
		}
		page = append(page, o)
		length = p.Offset() - int64(len(earlier))
	}
	return page, length, false, p.Expect(']')
}
