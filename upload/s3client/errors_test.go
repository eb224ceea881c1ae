package s3client

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
)

// Each failure is classified as retryable or not, and its error says what to do.
func TestErrorsAreClassifiedAndHaveHints(t *testing.T) {
	for _, c := range []struct {
		status    int
		code      string
		message   string
		header    http.Header
		retryable bool
		wantText  string
	}{
		{400, "RequestTimeTooSkewed", "The difference is too large.", nil, false, "set this machine's clock"},
		{403, "RequestTimeTooSkewed", "The difference is too large.", nil, false, "set this machine's clock"},
		{403, "AccessDenied", "Access Denied", nil, false, "s3:PutObject"},
		{403, "AccessDenied", "not authorized to perform: kms:GenerateDataKey", nil, false, "kms:Decrypt"},
		{403, "InvalidAccessKeyId", "no such key", nil, false, "unknown access key"},
		{403, "SignatureDoesNotMatch", "no match", nil, false, "secret key is wrong"},
		{301, "PermanentRedirect", "use the endpoint", http.Header{"X-Amz-Bucket-Region": {"eu-west-1"}}, false,
			"the bucket is in region eu-west-1, requests are signed for us-east-1"},
		{400, "AuthorizationHeaderMalformed", "the region 'us-east-1' is wrong; expecting 'eu-west-1'", nil, false,
			"set the region"},
		{404, "NoSuchBucket", "The bucket does not exist", nil, false, `there is no bucket "lake"`},
		{400, "KeyTooLongError", "Your key is too long", nil, false, "shorter prefix or queue name"},
		{400, "XMinioInvalidObjectName", "Object name contains unsupported characters.", nil, false,
			"shorter prefix or queue name"},
		{400, "ExpiredToken", "expired", nil, false, "credentials have expired"},
		{411, "MissingContentLength", "length", nil, false, "411 MissingContentLength: length"},
		{501, "NotImplemented", "A header you provided", nil, true, "501 NotImplemented"},
		{400, "RequestTimeout", "Your socket was idle.", nil, true, "400 RequestTimeout"},
		{400, "BadDigest", "did not match", nil, true, "400 BadDigest"},
		{408, "", "", nil, true, "408 Request Timeout"},
		{429, "", "", nil, true, "429 Too Many Requests"},
		{500, "InternalError", "again", nil, true, "500 InternalError"},
		{599, "", "", nil, true, "599"},
	} {
		t.Run(fmt.Sprint(c.status, c.code), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 2 })
				b.s3.Script(fakes3.Rule{Status: c.status, Code: c.code, Body: c.message, Header: c.header})

				err := b.Put(t.Context(), "queen/k", "text/plain", []byte("x"))
				var e *Error
				if !errors.As(err, &e) || e.Retryable != c.retryable || e.Status != c.status || e.Code != c.code ||
					e.Op != OpPut || e.Key != "queen/k" || e.Bucket != "lake" {
					t.Fatalf("got %#v", e)
				}
				if !strings.Contains(err.Error(), c.wantText) ||
					!strings.HasPrefix(err.Error(), "put s3://lake/queen/k: ") {
					t.Errorf("unexpected message: %s", err)
				}
				if strings.Contains(err.Error(), testSecret) {
					t.Error("the secret is in the error")
				}

				want := 1
				if c.retryable {
					want = 2
				}
				if n := len(b.s3.Requests()); n != want {
					t.Errorf("%d attempts", n)
				}
			})
		})
	}
}

func TestTransportErrorNamesEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Attempts = 1 })
		b.s3.Script(fakes3.Rule{Disconnect: fakes3.BeforeBody})
		err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
		var e *Error
		if !errors.As(err, &e) || !e.Retryable || e.Status != 0 ||
			err.Error() != "put s3://lake/k: no response: the connection was closed: "+
				"EOF (endpoint http://fakes3.test)" {
			t.Fatalf("got %v", err)
		}
	})
}

func TestOptionsAreValidatedAndHideSecret(t *testing.T) {
	_, err := New(Options{Endpoint: "minio:9000/x"})
	if err == nil {
		t.Fatal("accepted")
	}
	for _, want := range []string{"endpoint", "region", "bucket", "access key", "secret key"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q does not name %s", err, want)
		}
	}
	o := Options{SecretKey: testSecret}
	if s := fmt.Sprintf("%v %+v %#v %s", o, o, o, o.SecretKey); strings.Contains(s, testSecret) {
		t.Errorf("secret is printed: %s", s)
	}
}

// A store's message is shown as one printable line of limited length.
func TestServerMessageIsSanitized(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{
			Status: 400, Code: "Bad\nCode" + strings.Repeat("c", 200),
			Body:   "one\r\n2026-01-01 ERROR forged \u202e" + strings.Repeat("m", 1000),
			Header: http.Header{"X-Amz-Request-Id": {"id" + strings.Repeat("i", 200)}},
		})
		err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
		if text := err.Error(); strings.ContainsAny(text, "\r\n\x1b\u202e") || len(text) > 800 ||
			!strings.Contains(text, "one 2026-01-01 ERROR forged") {
			t.Errorf("%q", text)
		}
	})
}

// Hints name the IAM permission that the operation needs.
func TestRequiredPermission(t *testing.T) {
	for op, want := range map[Op]string{
		OpPut:            "s3:PutObject",
		OpGet:            "s3:GetObject",
		OpHead:           "s3:GetObject",
		OpList:           "s3:ListBucket",
		OpMultipartAbort: "s3:AbortMultipartUpload",
	} {
		if got := requiredPermission(op); got != want {
			t.Errorf("%s: got %s, want %s", op, got, want)
		}
	}
}
