package fakes3

import (
	"bytes"
	"crypto/md5"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strings"

	"queen/internal/s3server"
)

// bucket is the s3server.Bucket of a Server. The caller of its methods holds the server's mutex.
type bucket struct {
	server *Server
	// listRoot is the name of the listed bucket and a slash, if the server has several buckets.
	listRoot string
}

// body is a body in memory. A bucket keeps its data without a copy.
type body struct {
	*bytes.Reader
	data []byte
}

func (body) Close() error { return nil }

func (o object) info(key string) s3server.Info {
	return s3server.Info{Key: key, Size: int64(len(o.data)), ETag: o.etag, ContentType: o.contentType}
}

func (s *Server) etag(data []byte) string {
	if s.opts.ETag != nil {
		return s.opts.ETag(data)
	}
	return fmt.Sprintf(`"%x"`, md5.Sum(data))
}

func (b bucket) Put(key, contentType string, content io.Reader) (s3server.Info, error) {
	data := content.(body).data
	o := object{data: data, contentType: contentType, etag: b.server.etag(data)}
	b.server.objects[key] = o
	return o.info(key), nil
}

func (b bucket) Open(key string) (io.ReadSeekCloser, s3server.Info, error) {
	o, ok := b.server.objects[key]
	switch {
	case ok:
		return body{Reader: bytes.NewReader(o.data)}, o.info(key), nil
	case b.server.opts.DenyMissingKeys:
		return nil, s3server.Info{}, s3server.Errorf(http.StatusForbidden, "AccessDenied", "Access Denied")
	}
	return nil, s3server.Info{}, s3server.ErrNoSuchKey
}

// Delete fails, because the sink must not need it.
func (bucket) Delete(string) error {
	return s3server.Errorf(http.StatusMethodNotAllowed, "MethodNotAllowed", "The specified method is not allowed.")
}

func (b bucket) List(prefix, after string) iter.Seq2[s3server.Info, error] {
	return func(yield func(s3server.Info, error) bool) {
		for _, stored := range sortedKeys(b.server.objects) {
			key, inBucket := strings.CutPrefix(stored, b.listRoot)
			if !inBucket || !strings.HasPrefix(key, prefix) || key <= after {
				continue
			}
			if !yield(b.server.objects[stored].info(key), nil) {
				return
			}
		}
	}
}

func (b bucket) CreateUpload(key, contentType string) (string, error) {
	s := b.server
	s.nextID++
	id := fmt.Sprintf("upload-%d", s.nextID)
	s.uploads[id] = &upload{server: s, id: id, key: key, contentType: contentType, parts: map[int]object{}}
	return id, nil
}

func (b bucket) Upload(key, id string) (s3server.Upload, error) {
	u, ok := b.server.uploads[id]
	if !ok || u.key != key {
		return nil, s3server.ErrNoSuchUpload
	}
	return u, nil
}

type upload struct {
	server               *Server
	id, key, contentType string
	parts                map[int]object
}

func (u *upload) PutPart(n int, content io.Reader) (s3server.Info, error) {
	data := content.(body).data
	u.parts[n] = object{data: data, etag: u.server.etag(data)}
	return u.parts[n].info(u.key), nil
}

func (u *upload) Part(n int) (s3server.Info, bool) {
	o, ok := u.parts[n]
	return o.info(u.key), ok
}

func (u *upload) Complete(numbers []int) (s3server.Info, error) {
	var parts [][]byte
	for _, n := range numbers {
		parts = append(parts, u.parts[n].data)
	}
	o := object{
		data:        bytes.Join(parts, nil),
		contentType: u.contentType,
		etag:        fmt.Sprintf(`"%s-%d"`, u.id, len(parts)),
	}
	u.server.objects[u.key] = o
	return o.info(u.key), u.Abort()
}

func (u *upload) Abort() error {
	delete(u.server.uploads, u.id)
	return nil
}
