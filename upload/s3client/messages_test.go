package s3client

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"queen/internal/testutil/fakes3"
)

const testKey = "queen/k"

var update = flag.Bool("update", false, "write testdata/errors.golden")

// TestErrorMessages triggers the errors that operators see in lastError, bucket.error, the log and
// `queen lake`, and compares them with testdata/errors.golden.
func TestErrorMessages(t *testing.T) {
	var b strings.Builder
	section := func(title string, lines []string) {
		fmt.Fprintf(&b, "# %s\n", title)
		for _, line := range lines {
			// The error for a closed connection depends on which end closed first.
			line = strings.ReplaceAll(line, "io: read/write on closed pipe", "unexpected EOF")
			fmt.Fprintf(&b, "%s\n", ports.ReplaceAllString(line, "127.0.0.1:PORT"))
		}
		b.WriteString("\n")
	}

	section("S3 errors", serverErrors(t))
	section("invalid responses", invalidResponseErrors(t))
	section("no response", transportErrors(t))
	section("credentials", credentialErrors(t))
	section("reads", readErrors(t))
	section("options", optionErrors())
	got := b.String()

	const name = "testdata/errors.golden"
	if *update {
		if err := os.WriteFile(name, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("messages differ from %s; run with -update and review the diff:\n%s", name, got)
	}
	if strings.Contains(got, testSecret) || strings.Contains(got, "operation error S3") {
		t.Error("a message contains the secret or the SDK's prefix")
	}
}

var ports = regexp.MustCompile(`127\.0\.0\.1:\d+(->127\.0\.0\.1:\d+)?`)

// serverErrors returns the messages for S3 error documents.
func serverErrors(t *testing.T) []string {
	var out []string
	id := http.Header{"X-Amz-Request-Id": {"4442587FB7D0A2F9"}}
	with := func(name, value string) http.Header {
		return http.Header{name: {value}, "X-Amz-Request-Id": {"4442587FB7D0A2F9"}}
	}

	synctest.Test(t, func(t *testing.T) {
		date := func(ahead time.Duration) string { return time.Now().Add(ahead).UTC().Format(http.TimeFormat) }
		for _, r := range []fakes3.Rule{
			{
				Status: 301, Code: "PermanentRedirect",
				Body:   "The bucket you are attempting to access must be addressed using the specified endpoint.",
				Header: with("X-Amz-Bucket-Region", "eu-west-1"),
			},
			{
				Status: 307, Code: "TemporaryRedirect",
				Body: "Please re-send this request to the specified temporary endpoint.", Header: id,
			},
			{
				Status: 400, Code: "AuthorizationHeaderMalformed",
				Body:   "The authorization header is malformed; the region 'us-east-1' is wrong; expecting 'eu-west-1'",
				Header: id,
			},
			{
				Status: 400, Code: "BadDigest", Body: "The Content-MD5 you specified did not match what we received.",
				Header: id,
			},
			{Status: 400, Code: "ExpiredToken", Body: "The provided token has expired.", Header: id},
			{
				Status: 400, Code: "InvalidRequest",
				Body: "Missing required header for this request: x-amz-object-lock-mode", Header: id,
			},
			{Status: 400, Code: "KeyTooLongError", Body: "Your key is too long", Header: id},
			{Status: 403, Code: "AccessDenied", Body: "Access Denied", Header: id},
			{
				Status: 403, Code: "AccessDenied",
				Body: "User is not authorized to perform: kms:GenerateDataKey on this resource", Header: id,
			},
			{
				Status: 403, Code: "InvalidAccessKeyId",
				Body: "The AWS Access Key Id you provided does not exist in our records.", Header: id,
			},
			{
				Status: 403, Code: "RequestTimeTooSkewed",
				Body:   "The difference between the request time and the current time is too large.",
				Header: with("Date", date(time.Hour)),
			},
			{
				Status: 403, Code: "RequestTimeTooSkewed",
				Body:   "The difference between the request time and the current time is too large.",
				Header: with("Date", date(-time.Hour)),
			},
			{
				Status: 403, Code: "RequestTimeTooSkewed",
				Body:   "The difference between the request time and the current time is too large.",
				Header: with("Date", "yesterday"),
			},
			{
				Status: 403, Code: "SignatureDoesNotMatch",
				Body: "The request signature we calculated does not match the signature you provided.", Header: id,
			},
			{Status: 403, Code: "AccessDenied", Body: "Access Denied because object protected by object lock."},
			{Status: 403, Code: "AllAccessDisabled", Body: "All access to this object has been disabled"},
			{Status: 403, Code: "InvalidTokenId", Body: "The security token included in the request is invalid"},
			{Status: 400, Code: "InvalidArgument", Body: "S3 API Requests must be made to API port."},
			{Status: 400, Code: "KMS.ThrottlingException", Body: "Rate exceeded"},
			{Status: 404, Code: "NoSuchBucket", Body: "The specified bucket does not exist", Header: id},
			{Status: 404, Code: "NotHere", Body: "nothing is here", Header: id},
			{
				Status: 409, Code: "OperationAborted",
				Body: "A conflicting conditional operation is currently in progress against this resource.", Header: id,
			},
			{Status: 409, Code: "ObjectParentIsFile", Body: "Object parent already exists as a file", Header: id},
			{Status: 429, Code: "QpsLimitExceeded", Body: "Too many requests", Header: id},
			{Status: 400, Code: "KMS.NotFoundException", Body: "Invalid keyId 'key-1'", Header: id},
			{
				Status: 507, Code: "XMinioStorageFull",
				Body: "Storage backend has reached its minimum free drive threshold.", Header: id,
			},
			{
				Status: 400, Code: "RequestTimeout",
				Body: "Your socket connection to the server was not read from or written to within the " +
					"timeout period.",
				Header: id,
			},
			{
				Status: 500, Code: "InternalError", Body: "We encountered an internal error. Please try again.",
				Header: id,
			},
			{
				Status: 501, Code: "NotImplemented",
				Body: "A header you provided implies functionality that is not implemented.", Header: id,
			},
			{Status: 503, Code: "SlowDown", Body: "Please reduce your request rate.", Header: id},
		} {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
			b.s3.Script(r)
			out = append(out, b.Put(t.Context(), testKey, "text/plain", []byte("x")).Error())
		}

		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
		b.s3.Script(fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"})
		for _, err := range b.List(t.Context(), "queen/", "") {
			out = append(out, err.Error())
		}
		_, err := b.UploadPart(t.Context(), testKey, "gone", 1, [][]byte{[]byte("x")}, fakes3.SHA256([]byte("x")))
		out = append(out, err.Error())

		b = newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "multipart_complete", Times: 1, Status: 500})
		out = append(out, b.CompleteMultipart(t.Context(), testKey, "gone", []string{"x"}, 100).Error())
		b.s3.Script(fakes3.Rule{Op: "head", Status: 403}, fakes3.Rule{
			Op: "get", Status: 403, Code: "AccessDenied", Body: "Access Denied",
		})
		out = append(out, b.Probe(t.Context(), "queen").Error())
		b.s3.Script(fakes3.Rule{Op: "multipart_abort", Status: 403, Code: "AccessDenied"})
		out = append(out, b.failureOf(t, OpMultipartAbort).Error())
	})
	return out
}

// failureOf returns the client's error for a rejected request of one kind.
func (b *testBucket) failureOf(t *testing.T, op Op) error {
	return b.retry(t.Context(), op, testKey, func(ctx context.Context) error {
		_, err := b.api.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{
			Bucket: &b.opts.Bucket, Key: aws.String(testKey), UploadId: aws.String("id"),
		})
		return err
	})
}

// invalidResponseErrors returns the errors for responses from a broken store, or from a server that
// is not a store.
func invalidResponseErrors(t *testing.T) []string {
	var out []string
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			rule fakes3.Rule
			do   func(b *testBucket) error
		}{
			{fakes3.Rule{Op: "put", Status: 200, Body: "<html>maintenance</html>"}, nil},
			{fakes3.Rule{Op: "put", Status: 400, Body: "Client sent an HTTP request to an HTTPS server."}, nil},
			{fakes3.Rule{Op: "put", Status: 403, Body: "<html>Forbidden by the firewall</html>"}, nil},
			{fakes3.Rule{Op: "put", Status: 404, Body: "404 page not found"}, nil},
			{fakes3.Rule{
				Op: "put", Status: 302, Body: "to the login page", Header: http.Header{"Location": {"/login"}},
			}, nil},
			{fakes3.Rule{Op: "put", Status: 407, Body: "proxy"}, nil},
			{fakes3.Rule{Op: "put", Status: 413, Body: "<html>Request Entity Too Large</html>"}, nil},
			{fakes3.Rule{Op: "put", Status: 502, Body: "<html>Bad Gateway</html>"}, nil},
			{fakes3.Rule{Op: "put", Status: 599}, nil},
			{fakes3.Rule{Op: "multipart_create", Status: 200, Body: "<html>"}, createMultipart},
			{fakes3.Rule{Op: "multipart_create", Status: 200}, createMultipart},
			{fakes3.Rule{
				Op: "multipart_create", Status: 200, Body: "<a>" + strings.Repeat("x", maxDocument),
			}, createMultipart},
			{fakes3.Rule{
				Op: "multipart_complete", Status: 200, Code: "InternalError", Body: "We encountered an internal error.",
			}, completeMultipart},
			{fakes3.Rule{
				Op: "multipart_complete", Status: 200, Body: `<CompleteMultipartUploadResult><ETag>"` +
					strings.Repeat("0", 32) + `-9"</ETag></CompleteMultipartUploadResult>`,
			}, completeMultipart},
			{fakes3.Rule{
				Op: "multipart_complete", Status: 200, Body: strings.Repeat(" ", 1000), Disconnect: fakes3.MidResponse,
			},
				completeMultipart},
			{fakes3.Rule{Op: "get", Disconnect: fakes3.MidResponse}, func(b *testBucket) error {
				b.s3.Put("k", fakes3.Pattern(1000))
				_, _, err := b.Get(context.Background(), "k", 1<<20)
				return err
			}},
			{fakes3.Rule{Op: "none"}, func(b *testBucket) error {
				b.s3.Put("k", fakes3.Pattern(1000))
				_, _, err := b.Get(context.Background(), "k", 10)
				return err
			}},
		} {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
			b.s3.Script(c.rule)
			if c.do == nil {
				c.do = func(b *testBucket) error {
					return b.Put(context.Background(), testKey, "text/plain", []byte("x"))
				}
			}
			out = append(out, c.do(b).Error())
		}
	})
	return out
}

func createMultipart(b *testBucket) error {
	_, err := b.CreateMultipart(context.Background(), testKey, "text/plain")
	return err
}

func completeMultipart(b *testBucket) error {
	return b.CompleteMultipart(context.Background(), testKey, "upload-1", []string{"x"}, 1)
}

// transportErrors returns the errors for requests without a response. The TLS cases use real
// connections.
func transportErrors(t *testing.T) []string {
	var out []string
	put := func(c *Client) string {
		defer c.Close()
		return c.Put(t.Context(), testKey, "text/plain", []byte("x")).Error()
	}

	client := func(endpoint string, dial func(context.Context, string, string) (net.Conn, error)) *Client {
		c, err := New(Options{
			Endpoint: endpoint, Region: "us-east-1", Bucket: "lake", AccessKey: "key", SecretKey: testSecret,
			PathStyle: true, Attempts: 1, Dial: dial,
		})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	failing := func(err error) func(context.Context, string, string) (net.Conn, error) {
		return func(context.Context, string, string) (net.Conn, error) { return nil, err }
	}

	quiet := log.New(io.Discard, "", 0)
	secure := httptest.NewUnstartedServer(http.NotFoundHandler())
	secure.Config.ErrorLog = quiet
	secure.StartTLS()
	defer secure.Close()
	plain := httptest.NewServer(http.NotFoundHandler())
	defer plain.Close()
	old := httptest.NewUnstartedServer(http.NotFoundHandler())
	old.Config.ErrorLog, old.TLS = quiet, &tls.Config{MaxVersion: tls.VersionTLS11}
	old.StartTLS()
	defer old.Close()

	out = append(out,
		put(client("https://"+secure.Listener.Addr().String(), nil)),
		put(client("https://"+plain.Listener.Addr().String(), nil)),
		put(client("https://"+old.Listener.Addr().String(), nil)),
		put(client("http://s3.test", failing(&net.OpError{
			Op: "dial", Net: "tcp", Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 80}, Err: syscall.ECONNREFUSED,
		}))),
		put(client("http://s3.test", failing(&net.DNSError{Err: "no such host", Name: "s3.test", IsNotFound: true}))),
		put(client("http://s3.test", failing(&net.OpError{
			Op: "dial", Net: "tcp", Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 80},
			Err: os.ErrDeadlineExceeded,
		}))))

	odd, err := New(Options{
		Endpoint: "http://s3.test", Region: "us east", Bucket: "lake", AccessKey: "key", SecretKey: testSecret,
	})
	if err != nil {
		t.Fatal(err)
	}
	out = append(out, put(odd))

	synctest.Test(t, func(t *testing.T) {
		for _, rule := range []fakes3.Rule{{Hold: make(chan struct{})}, {Stall: make(chan struct{})}} {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
			b.s3.Script(rule)
			out = append(out, b.Put(t.Context(), testKey, "text/plain", fakes3.Pattern(1<<20)).Error())
		}

		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
		b.s3.Script(fakes3.Rule{Disconnect: fakes3.BeforeBody})
		out = append(out, b.Put(t.Context(), testKey, "text/plain", []byte("x")).Error(),
			b.notSentError(OpPut, testKey, errThrottled).Error())

		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(errors.New("sink stopping"))
		out = append(out, b.Put(ctx, testKey, "text/plain", []byte("x")).Error(), b.Probe(ctx, "queen").Error())
		_, _, err := b.WithPermit(func() error { return errors.New("lease expired") }).
			Head(t.Context(), testKey)
		out = append(out, err.Error())
	})
	return out
}

// credentialErrors returns the errors of a process without credentials.
func credentialErrors(t *testing.T) []string {
	fakes3.IsolateCredentials(t)
	b := newDefaultCredentialsBucket(t, fakes3.Credentials{Access: "A", Secret: "S"})
	return []string{
		b.Put(t.Context(), testKey, "text/plain", []byte("x")).Error(), b.Probe(t.Context(), "queen").Error(),
	}
}

// readAll reads an object whose body is interrupted, and returns the final error.
func readAll(t *testing.T, b *testBucket, key string) error {
	body, err := b.Open(t.Context(), key)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.ReadAll(body)
	return err
}

func optionErrors() []string {
	var out []string
	for _, o := range []Options{
		{Endpoint: "minio:9000/x"}, {
			Endpoint: "http://a", Region: "r", Bucket: "b", UseDefaultCredentials: true, AccessKey: "a",
		},
		{Endpoint: "http://a", Region: "r", Bucket: "b", AccessKey: "a b", SecretKey: testSecret},
	} {
		out = append(out, strings.Split(o.Validate().Error(), "\n")...)
	}
	return out
}

// readErrors returns the errors of reads that stall or cannot be resumed.
func readErrors(t *testing.T) []string {
	var out []string
	collect := func(err error) { out = append(out, err.Error()) }
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Put("k", []byte("some bytes"))
		b.s3.Script(fakes3.Rule{Op: "get", Trickle: 70 * time.Second})
		collect(readAll(t, b, "k"))

		for _, rest := range []fakes3.Rule{
			{Status: 412, Code: "PreconditionFailed"}, {Status: 200, Body: "some bytes"},
		} {
			b.s3.ClearRules()
			b.s3.Script(fakes3.Rule{Disconnect: fakes3.MidResponse, Times: 1}, rest)
			collect(readAll(t, b, "k"))
		}

		b.s3.SetBlackhole(true)
		b.Close()
		fresh := newTestBucket(t, fakes3.Options{}, nil)
		fresh.s3.SetBlackhole(true)
		_, err := fresh.Open(t.Context(), "k")
		collect(err)
		collect(fresh.Probe(t.Context(), "queen"))
	})
	return out
}
