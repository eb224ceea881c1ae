package s3server

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/xml"
	"errors"
	"hash"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
)

// Handler serves one bucket to programs on the same machine. Its listener must be on loopback.
type Handler struct {
	Name                 string // of the bucket
	Bucket               Bucket
	AccessKey, SecretKey string
}

func (h Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := h.serve(w, r); err != nil {
		WriteError(w, r, err)
	}
}

func (h Handler) serve(w http.ResponseWriter, r *http.Request) error {
	if err := rejectBrowsers(r); err != nil {
		return err
	}
	if err := h.authenticate(r); err != nil {
		return err
	}

	bucket, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	if bucket != h.Name {
		return Errorf(http.StatusNotFound, "NoSuchBucket",
			"This store has only the bucket %s, which is addressed in path style.", h.Name)
	}
	if err := rejectUnsupported(r); err != nil {
		return err
	}

	switch op := Operation(r); {
	case key != "" || op == "list":
	case op == "head":
		return nil // the bucket exists
	case op == "get" && r.URL.Query().Has("location"):
		writeXML(w, http.StatusOK, struct {
			XMLName xml.Name `xml:"LocationConstraint"`
		}{})
		return nil
	default:
		return notImplemented("this request for a bucket; it lists objects with ListObjectsV2")
	}

	if want := r.Header.Get(PayloadHashHeader); want != "UNSIGNED-PAYLOAD" {
		r = r.Clone(r.Context())
		r.Body = &verifiedBody{ReadCloser: r.Body, hash: sha256.New(), want: want}
	}
	return Serve(w, r, h.Bucket, key)
}

// rejectBrowsers keeps web pages out. The keys of a local store are no secret, so a page could sign
// its requests. But a browser marks the requests to another site with a header. A page can avoid that
// only by pointing its own host name at this machine (DNS rebinding), which shows in the Host header.
func rejectBrowsers(r *http.Request) error {
	if r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != "" {
		return Errorf(http.StatusForbidden, "AccessDenied", "This store does not answer web browsers.")
	}
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = r.Host
	}
	if !strings.EqualFold(host, "localhost") && !net.ParseIP(host).IsLoopback() {
		return Errorf(http.StatusForbidden, "AccessDenied",
			"This store answers only at 127.0.0.1 or localhost, with path-style URLs.")
	}
	return nil
}

func (h Handler) authenticate(r *http.Request) error {
	auth := r.Header.Get("Authorization")
	if auth != "" && !strings.Contains(auth, "Credential="+h.AccessKey+"/") {
		return Errorf(http.StatusForbidden, "InvalidAccessKeyId", "This store does not know the access key.")
	}
	return CheckSignature(r, h.SecretKey)
}

// rejectUnsupported fails for the requests that would be mistaken for others. For example, a PUT
// with ?tagging would replace the object with its tags, and a copy would write an empty object.
func rejectUnsupported(r *http.Request) error {
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		for _, name := range []string{"acl", "attributes", "tagging", "uploadId", "partNumber"} {
			if r.URL.Query().Has(name) {
				return notImplemented("the parameter " + name)
			}
		}
		return nil
	}

	for name := range r.URL.Query() {
		if !slices.Contains([]string{"uploads", "uploadId", "partNumber", "x-id"}, name) {
			return notImplemented("the parameter " + name)
		}
	}
	for _, name := range []string{"X-Amz-Copy-Source", "X-Amz-Server-Side-Encryption", "If-Match", "If-None-Match"} {
		if r.Header.Get(name) != "" {
			return notImplemented("the header " + name)
		}
	}
	if strings.HasPrefix(r.Header.Get(PayloadHashHeader), "STREAMING-") {
		return notImplemented("the content encoding aws-chunked")
	}
	return nil
}

func notImplemented(what string) error {
	return Errorf(http.StatusNotImplemented, "NotImplemented", "This store does not support %s.", what)
}

// verifiedBody fails at the end of a body that does not have the hash which the client has signed.
type verifiedBody struct {
	io.ReadCloser
	hash hash.Hash
	want string // in hex
}

func (b *verifiedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.hash.Write(p[:n])
	if errors.Is(err, io.EOF) && hex.EncodeToString(b.hash.Sum(nil)) != b.want {
		return n, badRequest("XAmzContentSHA256Mismatch", "The body does not have the SHA-256 in the header.")
	}
	return n, err
}
