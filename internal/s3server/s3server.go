// Package s3server implements the server side of the S3 requests that Queen's client and query
// engines send: PUT, GET with ranges, HEAD, DELETE, listings and multipart uploads, for one bucket in
// path style. It is the store of `queen dev`, and the core of the tests' fake store. It has no
// versions, permissions or object metadata, and is not meant for production data.
//
// Serve translates a request into calls of a Bucket. Dir is a Bucket that keeps each object as a
// file. Handler adds the checks that a store on a developer's machine needs.
//
// The requests and responses are those of the Amazon S3 API Reference, version 2006-03-01.
package s3server

import (
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strconv"
	"time"
)

// Info describes an object, or a part of a multipart upload.
type Info struct {
	Key         string
	Size        int64  // in bytes
	ETag        string // with its quotes
	ContentType string // empty if unknown
	Modified    time.Time
}

// Bucket stores objects. Its methods may be called concurrently. An *Error is sent to the client as
// it is, and any other error as status 500. If reading a body fails, nothing may be stored.
type Bucket interface {
	// Put creates or replaces an object. Readers see all of it or none.
	Put(key, contentType string, body io.Reader) (Info, error)
	// Open returns the content of an object, or ErrNoSuchKey.
	Open(key string) (io.ReadSeekCloser, Info, error)
	// Delete removes an object. A missing object is not an error.
	Delete(key string) error
	// List yields the objects whose keys have the prefix and are greater than after, in byte order.
	List(prefix, after string) iter.Seq2[Info, error]
	// CreateUpload starts a multipart upload, and returns its ID.
	CreateUpload(key, contentType string) (id string, err error)
	// Upload returns an upload of this key that has not ended, or ErrNoSuchUpload.
	Upload(key, id string) (Upload, error)
}

// Error is an S3 error response.
type Error struct {
	XMLName xml.Name `xml:"Error"`
	Status  int      `xml:"-"`
	Code    string
	Message string
}

func (e *Error) Error() string { return e.Code + ": " + e.Message }

// Errorf returns an Error with an HTTP status, an S3 error code and a formatted message.
func Errorf(status int, code, format string, args ...any) *Error {
	return &Error{Status: status, Code: code, Message: fmt.Sprintf(format, args...)}
}

// The errors that a Bucket returns for what it does not have.
var (
	ErrNoSuchKey    = Errorf(http.StatusNotFound, "NoSuchKey", "The specified key does not exist.")
	ErrNoSuchUpload = Errorf(http.StatusNotFound, "NoSuchUpload", "The specified upload does not exist.")
)

// Operation returns the type of a request: put, get, head, list, delete, multipart_create,
// multipart_part, multipart_complete or multipart_abort. It returns "" for other methods.
func Operation(r *http.Request) string {
	q := r.URL.Query()
	switch {
	case r.Method == http.MethodHead:
		return "head"
	case r.Method == http.MethodGet && q.Has("list-type"):
		return "list"
	case r.Method == http.MethodGet:
		return "get"
	case r.Method == http.MethodPost && q.Has("uploads"):
		return "multipart_create"
	case r.Method == http.MethodPost && q.Has("uploadId"):
		return "multipart_complete"
	case r.Method == http.MethodDelete && q.Has("uploadId"):
		return "multipart_abort"
	case r.Method == http.MethodDelete:
		return "delete"
	case r.Method == http.MethodPut && q.Has("partNumber"):
		return "multipart_part"
	case r.Method == http.MethodPut:
		return "put"
	}
	return ""
}

// Serve executes a request for a key of the bucket b. It does not authenticate the request.
// If it fails, the caller must pass the error to WriteError.
func Serve(w http.ResponseWriter, r *http.Request, b Bucket, key string) error {
	switch op := Operation(r); op {
	case "put":
		info, err := b.Put(key, r.Header.Get("Content-Type"), r.Body)
		if err == nil {
			w.Header().Set("ETag", info.ETag)
		}
		return err
	case "get", "head":
		return get(w, r, b, key)
	case "list":
		return list(w, r.URL.Query(), b)
	case "delete":
		return noContent(w, b.Delete(key))
	case "multipart_create":
		return createUpload(w, r, b, key)
	case "multipart_part", "multipart_complete", "multipart_abort":
		return continueUpload(w, r, b, key, op)
	}
	return Errorf(http.StatusMethodNotAllowed, "MethodNotAllowed", "The specified method is not allowed.")
}

func get(w http.ResponseWriter, r *http.Request, b Bucket, key string) error {
	content, info, err := b.Open(key)
	if err != nil {
		return err
	}
	defer content.Close()

	// ServeContent rejects these two requests as well, but without S3's error codes.
	if tag := r.Header.Get("If-Match"); tag != "" && tag != "*" && !sameETag(tag, info.ETag) {
		return Errorf(http.StatusPreconditionFailed, "PreconditionFailed", "The object has another ETag.")
	}
	var from int64
	if n, _ := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &from); n == 1 && from >= info.Size {
		return Errorf(http.StatusRequestedRangeNotSatisfiable, "InvalidRange", "The requested range is not satisfiable")
	}

	r = r.Clone(r.Context())
	r.Header.Del("If-Match")
	w.Header().Set("ETag", info.ETag)
	w.Header().Set("Content-Type", cmp.Or(info.ContentType, "application/octet-stream"))
	http.ServeContent(w, r, "", info.Modified, content)
	return nil
}

// sameETag compares two ETags. Some clients drop the quotes.
func sameETag(sent, stored string) bool { return sent == stored || `"`+sent+`"` == stored }

func noContent(w http.ResponseWriter, err error) error {
	if err == nil {
		w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// WriteError sends err as the response to r.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		e = Errorf(http.StatusInternalServerError, "InternalError", "%v", err)
	}
	if r.Method == http.MethodHead {
		w.WriteHeader(e.Status)
		return
	}
	writeXML(w, e.Status, e)
}

func writeXML(w http.ResponseWriter, status int, document any) {
	body, err := xml.Marshal(document)
	if err != nil {
		panic(err) // the documents have only strings and numbers
	}
	body = append([]byte(xml.Header), body...)
	w.Header().Set("Content-Type", "application/xml")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	w.Write(body)
}
