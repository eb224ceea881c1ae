package upload

import (
	"context"
	"fmt"
	"io"
	"iter"

	"queen/upload/s3client"
)

// ManifestPageBytes is how much of a manifest's list of objects a ManifestReader keeps in memory.
const ManifestPageBytes = 256 << 10

// ManifestReader reads a manifest of any length in bounded memory. No connection stays open between
// two objects, so the caller may send other requests meanwhile.
type ManifestReader struct {
	// Manifest has the first page of the objects, and nothing from `lost` on.
	Manifest
	// PageBytes is the length of the text that Manifest was read from, without the other pages.
	PageBytes int64

	client *s3client.Client
	key    string
	more   bool // there may be other pages
}

// OpenManifest reads the manifest of window k. It returns nil if there is none. Unlike the other
// methods of History, it treats 403 as an error.
func (h History) OpenManifest(ctx context.Context, k uint64) (*ManifestReader, error) {
	var r *ManifestReader
	var parseErr error
	key := h.manifestKey(k)
	found, err := h.Client.Stream(ctx, key, func(body io.Reader) {
		r = &ManifestReader{client: h.Client, key: key}
		p := newManifestParser(body)
		p.head(&r.Manifest)
		r.Objects, r.more = p.page()
		r.PageBytes = p.offset
		for p.more('{', ']') {
			p.object()
		}
		p.totals(&r.Manifest)
		p.literal(`,"lost":[`)
		parseErr = p.err
	})
	if !found {
		return nil, err
	}
	if parseErr != nil || r.K != k || r.Tenant != h.Identity.Tenant || r.Queue != h.Identity.Queue ||
		(r.Records > 0 && r.MinTS == nil) {
		return nil, h.invalidManifest(k)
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
			p := newManifestParser(body)
			p.offset = offset
			p.afterElement = true
			page, more = p.page()
			offset = p.offset
			body.Close()
			if p.err != nil {
				yield(Object{}, fmt.Errorf("read %s: malformed or truncated %w", r.key, p.err))
				return
			}
		}
	}
}

// page reads objects until it has ManifestPageBytes or the list ends, and reports whether the list
// may continue.
func (p *manifestParser) page() (objects []Object, more bool) {
	for begin := p.offset; p.more('{', ']'); {
		objects = append(objects, p.object())
		if p.offset-begin >= ManifestPageBytes {
			return objects, true
		}
	}
	// more also returns false after a read error, which must not pass for the end of the list.
	next, err := p.r.Peek(1)
	p.check(err == nil && next[0] == ']')
	return objects, false
}
