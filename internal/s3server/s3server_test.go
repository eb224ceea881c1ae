package s3server_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"queen/internal/s3server"
	"queen/upload/s3client"
)

// store is a Handler on a Dir. Its root has the directories lake and uploads, and the file secret.
type store struct {
	t    *testing.T
	root string
	dir  *s3server.Dir
	url  string
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newStore(t *testing.T) *store {
	s := &store{t: t, root: t.TempDir()}
	check(t, os.WriteFile(filepath.Join(s.root, "secret"), []byte("private"), 0o600))
	var err error
	s.dir, err = s3server.OpenDir(filepath.Join(s.root, "lake"), filepath.Join(s.root, "uploads"))
	check(t, err)
	t.Cleanup(s.dir.Close)
	server := httptest.NewServer(s3server.Handler{Name: "lake", Bucket: s.dir, AccessKey: "id", SecretKey: "key"})
	t.Cleanup(server.Close)
	s.url = server.URL
	return s
}

func (s *store) client() *s3client.Client {
	c, err := s3client.New(s3client.Options{
		Endpoint: s.url, Region: "us-east-1", Bucket: "lake", AccessKey: "id", SecretKey: "key", PathStyle: true,
	})
	check(s.t, err)
	s.t.Cleanup(c.Close)
	return c
}

func (s *store) sdk() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: &s.url, Region: "us-east-1", UsePathStyle: true,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "id", SecretAccessKey: "key"}, nil
		}),
	})
}

func hexSum(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

// request returns a request with the hash of its body. target is sent as it is.
func (s *store) request(method, target, body string) *http.Request {
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.url+target, strings.NewReader(body))
	check(s.t, err)
	r.Header.Set(s3server.PayloadHashHeader, hexSum([]byte(body)))
	return r
}

func (s *store) sign(r *http.Request, id, key string) *http.Request {
	signer := v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })
	check(s.t, signer.SignHTTP(s.t.Context(), aws.Credentials{AccessKeyID: id, SecretAccessKey: key}, r,
		r.Header.Get(s3server.PayloadHashHeader), "s3", "us-east-1", time.Now()))
	return r
}

func (s *store) send(r *http.Request) (status int, body string) {
	resp, err := http.DefaultClient.Do(r)
	check(s.t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	check(s.t, err)
	return resp.StatusCode, string(text)
}

func (s *store) do(method, target, body string) (status int, response string) {
	return s.send(s.sign(s.request(method, target, body), "id", "key"))
}

// wantFiles fails unless these are all regular files below the root, as name=content.
func (s *store) wantFiles(want ...string) {
	s.t.Helper()
	var got []string
	check(s.t, fs.WalkDir(os.DirFS(s.root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(s.root, name))
		got = append(got, fmt.Sprintf("%s=%.20s", name, data))
		return err
	}))
	want = append(want, "secret=private")
	slices.Sort(want)
	if !slices.Equal(got, want) {
		s.t.Errorf("the files are %q, want %q", got, want)
	}
}

func TestObjectsAreFiles(t *testing.T) {
	s := newStore(t)
	c := s.client()
	const key = "q/queue=a%20b+ü c/w-1.json"
	check(t, c.Probe(t.Context(), "q"))
	check(t, c.Put(t.Context(), key, "application/json", []byte("old")))
	check(t, c.Put(t.Context(), key, "application/json", []byte("0123456789")))
	check(t, c.Probe(t.Context(), "q"))
	s.wantFiles("lake/" + key + "=0123456789")

	for byteRange, want := range map[string]string{"bytes=2-4": "234", "bytes=-3": "789", "bytes=8-99": "89"} {
		out, err := s.sdk().GetObject(t.Context(),
			&s3.GetObjectInput{Bucket: new("lake"), Key: new(key), Range: &byteRange})
		check(t, err)
		if got, err := io.ReadAll(out.Body); string(got) != want {
			t.Errorf("%s: %q, %v, want %q", byteRange, got, err, want)
		}
	}
	for _, missing := range []string{"q", "q/other", key + "/below", strings.Repeat("n", 300)} {
		if _, found, err := c.Head(t.Context(), missing); found || err != nil {
			t.Errorf("HEAD %s: found %v, %v", missing, found, err)
		}
		check(t, c.Delete(t.Context(), missing))
	}
	check(t, c.Delete(t.Context(), key))
	s.wantFiles()
}

func TestObjectAppearsWholeOrNotAtAll(t *testing.T) {
	s := newStore(t)
	_, err := s.dir.Put("a", "", strings.NewReader("old"))
	check(t, err)

	body, writer := io.Pipe()
	done := make(chan error)
	go func() {
		_, err := s.dir.Put("a", "", body)
		done <- err
	}()

	for _, piece := range []string{"n", "e", "w"} {
		_, err := io.WriteString(writer, piece)
		check(t, err)
		entries, err := os.ReadDir(filepath.Join(s.root, "lake"))
		if data, _ := os.ReadFile(filepath.Join(s.root, "lake", "a")); len(entries) != 1 || string(data) != "old" {
			t.Fatalf("during the upload, the bucket has %v (%v), and a is %q", entries, err, data)
		}
	}
	writer.Close()
	check(t, <-done)

	truncated := io.MultiReader(strings.NewReader("cut"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if _, err := s.dir.Put("a", "", truncated); err == nil {
		t.Error("a truncated body was accepted")
	}

	r := s.request("PUT", "/lake/a", "bad")
	r.Header.Set(s3server.PayloadHashHeader, hexSum([]byte("sad")))
	if status, body := s.send(s.sign(r, "id", "key")); status != 400 {
		t.Errorf("a body with another hash: %d %s", status, body)
	}
	s.wantFiles("lake/a=new")
}

func TestMultipartUpload(t *testing.T) {
	s := newStore(t)
	c := s.client()
	parts := [][]byte{bytes.Repeat([]byte("a"), 5<<20), []byte("end")}
	id, err := c.CreateMultipart(t.Context(), "d/big", "")
	check(t, err)

	etags := make([]string, len(parts))
	for i, part := range slices.Backward(parts) {
		etags[i], err = c.UploadPart(t.Context(), "d/big", id, int32(i+1), [][]byte{part}, hexSum(part))
		check(t, err)
	}

	if entries, err := os.ReadDir(filepath.Join(s.root, "lake")); len(entries) > 0 {
		t.Errorf("before the upload is complete, the bucket has %v (%v)", entries, err)
	}
	if status, body := s.do("DELETE", "/lake/other?uploadId="+id, ""); status != 404 {
		t.Errorf("the ID of another key's upload: %d %s", status, body)
	}
	if err := c.CompleteMultipart(t.Context(), "d/big", id, []string{etags[1], etags[0]}, 0); err == nil {
		t.Error("parts with wrong ETags were accepted")
	}

	check(t, c.CompleteMultipart(t.Context(), "d/big", id, etags, 0))
	if data, _, err := c.Get(t.Context(), "d/big", 6<<20); !bytes.Equal(data, bytes.Join(parts, nil)) {
		t.Errorf("the object has %d bytes, %v", len(data), err)
	}
	s.wantFiles("lake/d/big=" + strings.Repeat("a", 20))
}

func TestOpenLocksTheDirectoryAndRemovesOnlyItsOldUploads(t *testing.T) {
	s := newStore(t)
	id, err := s.dir.CreateUpload("a", "")
	check(t, err)
	if status, body := s.do("PUT", "/lake/a?partNumber=1&uploadId="+id, "part"); status != 200 {
		t.Fatal(status, body)
	}

	open := func() (*s3server.Dir, error) {
		return s3server.OpenDir(filepath.Join(s.root, "lake"), filepath.Join(s.root, "uploads"))
	}
	if _, err := open(); !errors.Is(err, s3server.ErrLocked) {
		t.Errorf("while the directory is open: %v", err)
	}

	s.dir.Close()
	check(t, os.WriteFile(filepath.Join(s.root, "uploads", "photo.jpg"), []byte("precious"), 0o600))
	dir, err := open()
	check(t, err)
	dir.Close()
	s.wantFiles("uploads/photo.jpg=precious")
}

func TestListingsInPages(t *testing.T) {
	s := newStore(t)
	keys := []string{"a+b c", "a.txt", "a/1", "a/b/2", "a/b/3", "a/c/4", "a/d", "a0", "b/gone/5", "é/6"}
	for _, key := range keys {
		_, err := s.dir.Put(key, "", strings.NewReader(key))
		check(t, err)
	}
	check(t, s.dir.Delete("b/gone/5"))

	for _, c := range []struct{ prefix, delimiter, after, want string }{
		{want: "a+b c,a.txt,a/1,a/b/2,a/b/3,a/c/4,a/d,a0,é/6"},
		{prefix: "a/b", want: "a/b/2,a/b/3"},
		{prefix: "a", after: "a/b/2", want: "a/b/3,a/c/4,a/d,a0"},
		{prefix: "a/d/"},
		{delimiter: "/", want: "a+b c,a.txt,a/,a0,é/"},
		{prefix: "a/", delimiter: "/", want: "a/1,a/b/,a/c/,a/d"},
	} {
		pages := s3.NewListObjectsV2Paginator(s.sdk(), &s3.ListObjectsV2Input{
			Bucket: new("lake"), Prefix: &c.prefix, Delimiter: &c.delimiter, StartAfter: &c.after,
			MaxKeys: new(int32(1)),
		})

		var got []string
		for pages.HasMorePages() && len(got) <= len(keys) {
			page, err := pages.NextPage(t.Context())
			check(t, err)
			for _, o := range page.Contents {
				got = append(got, *o.Key)
				if *o.Size != int64(len(*o.Key)) || o.LastModified == nil {
					t.Errorf("%s has the size %d and the time %v", *o.Key, *o.Size, o.LastModified)
				}
			}
			for _, p := range page.CommonPrefixes {
				got = append(got, *p.Prefix)
			}
		}

		if strings.Join(got, ",") != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}

	page, err := s.sdk().ListObjectsV2(t.Context(),
		&s3.ListObjectsV2Input{Bucket: new("lake"), Prefix: new("a+"), EncodingType: types.EncodingTypeUrl})
	if err != nil || len(page.Contents) != 1 || *page.Contents[0].Key != "a%2Bb%20c" {
		t.Errorf("with URL encoding: %+v, %v", page, err)
	}
}

func TestNoKeyLeavesTheDirectory(t *testing.T) {
	s := newStore(t)
	for name, target := range map[string]string{"up": "..", "root": s.root, "link": "../secret"} {
		check(t, os.Symlink(target, filepath.Join(s.root, "lake", name)))
	}

	for _, key := range []string{
		"../secret", "a/../../secret", "..", "./../secret", "../uploads/x", "../new/x", s.root + "/secret", "a%00b",
		"up/secret", "up/new/x", "root/secret",
	} {
		for _, method := range []string{"GET", "PUT", "DELETE"} {
			status, body := s.do(method, "/lake/"+key, "changed")
			if status == 403 || status == 200 || strings.Contains(body, "private") {
				t.Errorf("%s %s: %d %s", method, key, status, body)
			}
		}
		if _, body := s.do("GET", "/lake?list-type=2&prefix="+key, ""); !strings.Contains(body, "<KeyCount>0<") {
			t.Errorf("the listing of %s: %s", key, body)
		}
	}

	if status, body := s.do("GET", "/lake/link", ""); status == 200 {
		t.Errorf("a symbolic link was followed: %s", body)
	}
	for _, id := range []string{"..", "../lake", "../secret", "."} {
		if status, body := s.do("DELETE", "/lake/a?uploadId="+id, ""); status != 404 {
			t.Errorf("the upload %s: %d %s", id, status, body)
		}
	}
	s.wantFiles()
}

func TestRejectedRequestsChangeNothing(t *testing.T) {
	s := newStore(t)
	if status, body := s.do("PUT", "/lake/a", "kept"); status != 200 {
		t.Fatal(status, body)
	}

	for name, c := range map[string]struct {
		target, host, header, id, key, want string
	}{
		"another site's page":     {header: "Origin: https://example.com", want: "AccessDenied"},
		"a browser without CORS":  {header: "Sec-Fetch-Site: cross-site", want: "AccessDenied"},
		"DNS rebinding":           {host: "example.com:6639", want: "AccessDenied"},
		"a name that looks local": {host: "127.0.0.1.example.com", want: "AccessDenied"},
		"a wrong access key":      {id: "i", want: "InvalidAccessKeyId"},
		"a wrong secret key":      {key: "other", want: "SignatureDoesNotMatch"},
		"another bucket":          {target: "/lakes/a", want: "NoSuchBucket"},
		"a copy":                  {header: "X-Amz-Copy-Source: lake/b", want: "NotImplemented"},
		"a condition":             {header: "If-None-Match: *", want: "NotImplemented"},
		"encryption":              {header: "X-Amz-Server-Side-Encryption: AES256", want: "NotImplemented"},
		"tags":                    {target: "/lake/a?tagging", want: "NotImplemented"},
		"a key below a file":      {target: "/lake/a/b", want: "InvalidArgument"},
	} {
		r := s.request("PUT", cmp.Or(c.target, "/lake/a"), "changed")
		r.Host = cmp.Or(c.host, r.Host)
		if name, value, ok := strings.Cut(c.header, ": "); ok {
			r.Header.Set(name, value)
		}
		if _, body := s.send(s.sign(r, cmp.Or(c.id, "id"), cmp.Or(c.key, "key"))); !strings.Contains(body, c.want) {
			t.Errorf("%s: got %q, want %s", name, body, c.want)
		}
	}

	for _, method := range []string{"GET", "PUT", "OPTIONS"} {
		if status, body := s.send(s.request(method, "/lake/a", "")); status != 403 {
			t.Errorf("%s without a signature: %d %s", method, status, body)
		}
	}
	s.wantFiles("lake/a=kept")
}
