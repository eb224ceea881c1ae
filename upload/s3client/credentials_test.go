package s3client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"golang.org/x/sync/semaphore"

	"queen/internal/testutil/fakes3"
)

// newDefaultCredentialsBucket returns a bucket whose client uses the default credential chain. It
// runs in real time, since some credentials are fetched over TCP.
func newDefaultCredentialsBucket(t *testing.T, c fakes3.Credentials) *testBucket {
	t.Helper()
	b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
		o.AccessKey, o.SecretKey, o.UseDefaultCredentials = "", "", true
		o.Random = func() float64 { return 0 }
		o.Attempts = 2
	})
	b.s3.SetCredentials(c)
	return b
}

func writeFile(t *testing.T, dir, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

// Requests are signed with credentials from every source of the AWS SDK, including the session
// token. White space around the values is ignored.
func TestDefaultChainSupportsEverySource(t *testing.T) {
	want := fakes3.Credentials{Access: "AKIDSOURCE", Secret: "source-secret", Token: "source-token"}
	for name, prepare := range map[string]func(t *testing.T, dir string){
		"environment": func(t *testing.T, _ string) {
			t.Setenv("AWS_ACCESS_KEY_ID", want.Access)
			t.Setenv("AWS_SECRET_ACCESS_KEY", want.Secret+"\r\n")
			t.Setenv("AWS_SESSION_TOKEN", want.Token)
		},
		"file": func(t *testing.T, dir string) {
			writeFile(t, dir, "credentials",
				"[default]\naws_access_key_id=AKIDSOURCE\naws_secret_access_key=source-secret\n"+
					"aws_session_token=source-token\n")
		},
		"profile": func(t *testing.T, dir string) {
			t.Setenv("AWS_PROFILE", "lake")
			writeFile(t, dir, "credentials", "[default]\naws_access_key_id=no\naws_secret_access_key=no\n"+
				"[lake]\naws_access_key_id=AKIDSOURCE\naws_secret_access_key=source-secret\n"+
				"aws_session_token=source-token\n")
		},
		"process": func(t *testing.T, dir string) {
			writeFile(t, dir, "give",
				"#!/bin/sh\necho '"+
					`{"Version":1,"AccessKeyId":"AKIDSOURCE",`+
					`"SecretAccessKey":"source-secret","SessionToken":" source-token "}`+"'\n")
			writeFile(t, dir, "config", "[default]\ncredential_process="+filepath.Join(dir, "give")+"\n")
		},
		"web identity": func(t *testing.T, dir string) {
			writeFile(t, dir, "token", "the-web-token\n")
			t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", filepath.Join(dir, "token"))
			t.Setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/lake")
			t.Setenv("AWS_ENDPOINT_URL_STS", newFakeSTS(t, func(int) fakes3.Credentials { return want }, time.Hour).URL)
		},
		"container": func(t *testing.T, dir string) {
			writeFile(t, dir, "token", "the-container-token\n")
			t.Setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", filepath.Join(dir, "token"))
			t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprintf(w, `{"AccessKeyId":%q,"SecretAccessKey":%q,"Token":%q,"Expiration":"2099-01-01T00:00:00Z"}`,
					want.Access, want.Secret, want.Token)
			}).URL)
		},
		"instance": func(t *testing.T, _ string) {
			t.Setenv("AWS_EC2_METADATA_DISABLED", "false")
			t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
				switch {
				case r.Method == http.MethodPut:
					w.Header().Set("X-Aws-Ec2-Metadata-Token-Ttl-Seconds", "21600")
					fmt.Fprint(w, "imds-token")
				case strings.HasSuffix(r.URL.Path, "/lake-role"):
					fmt.Fprintf(w,
						`{"Code":"Success",`+
							`"AccessKeyId":%q,"SecretAccessKey":%q,"Token":%q,"Expiration":"2099-01-01T00:00:00Z"}`,
						want.Access, want.Secret, want.Token)
				default:
					fmt.Fprint(w, "lake-role")
				}
			}).URL)
		},
	} {
		t.Run(name, func(t *testing.T) {
			prepare(t, fakes3.IsolateCredentials(t))
			b := newDefaultCredentialsBucket(t, want)
			if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil {
				t.Fatal(err)
			}
			if n := len(b.s3.Requests()); n != 1 {
				t.Errorf("%d requests", n)
			}
		})
	}
}

func serveHTTP(t *testing.T, h http.HandlerFunc) *httptest.Server {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s
}

// newFakeSTS starts a fake AWS token service. It responds to the n-th request with the credentials
// issue(n), where n counts from 1.
func newFakeSTS(t *testing.T, issue func(n int) fakes3.Credentials, ttl time.Duration) *httptest.Server {
	t.Helper()
	var n atomic.Int64
	return serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		if r.ParseForm() != nil || r.Form.Get("Action") != "AssumeRoleWithWebIdentity" ||
			r.Form.Get("WebIdentityToken") == "" || strings.Contains(r.Form.Get("WebIdentityToken"), "\n") {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		c := issue(int(n.Add(1)))
		fmt.Fprintf(w,
			`<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">`+
				`<AssumeRoleWithWebIdentityResult><Credentials>`+
				`<AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey>`+
				`<SessionToken>%s</SessionToken><Expiration>%s</Expiration>`+
				`</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
			c.Access, c.Secret, c.Token, time.Now().Add(ttl).UTC().Format(time.RFC3339))
	})
}

// Configured keys take precedence over all other credentials of the process, and a configured
// session token is sent with them.
func TestStaticKeysTakePrecedence(t *testing.T) {
	fakes3.IsolateCredentials(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "other")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "other")
	b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.SessionToken = "given-token" })
	b.s3.SetCredentials(fakes3.Credentials{Access: "key", Secret: testSecret, Token: "given-token"})
	if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil {
		t.Fatal(err)
	}
	b.s3.SetCredentials(fakes3.Credentials{Access: "other", Secret: "other"})
	if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err == nil || len(b.s3.Requests()) != 2 {
		t.Errorf("%d requests, %v", len(b.s3.Requests()), err)
	}
}

// Without credentials, the error says what is missing and what to do. Credentials that appear later
// are used at once.
func TestMissingCredentialsAreReportedAndReloaded(t *testing.T) {
	dir := fakes3.IsolateCredentials(t)
	b := newDefaultCredentialsBucket(t, fakes3.Credentials{Access: "A", Secret: "S"})
	err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
	var e *Error
	if !errors.As(err, &e) || !e.Retryable || e.Status != 0 ||
		!strings.Contains(err.Error(), "no credentials available") ||
		!strings.Contains(err.Error(), "set QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY") {
		t.Fatalf("got %v", err)
	}
	if n := len(b.s3.Requests()); n != 0 {
		t.Errorf("%d requests without a signature", n)
	}
	writeFile(t, dir, "credentials", "[default]\naws_access_key_id=A\naws_secret_access_key=S\n")
	if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil {
		t.Error(err)
	}
}

func TestErrorOfACredentialServiceIsNotTakenForTheStores(t *testing.T) {
	const (
		metadata  = "AWS_EC2_METADATA_SERVICE_ENDPOINT"
		sts       = "AWS_ENDPOINT_URL_STS"
		container = "AWS_CONTAINER_CREDENTIALS_FULL_URI"
	)

	for _, c := range []struct {
		variable string
		status   int // 0 = no response
		code     string
		want     string
	}{
		{metadata, 404, "", "set QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY"},
		{metadata, 403, "", "set QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY"},
		{sts, 403, "AccessDenied", "trust policy"},
		{sts, 400, "ExpiredTokenException", "AWS_WEB_IDENTITY_TOKEN_FILE has expired"},
		{sts, 0, "", "the service that issues the credentials"},
		{container, 404, "", "the role of the ECS task"},
	} {
		t.Run(fmt.Sprint(c.variable, c.status), func(t *testing.T) {
			dir := fakes3.IsolateCredentials(t)
			service := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
				if c.status == 0 {
					<-t.Context().Done()
				}
				w.WriteHeader(cmp.Or(c.status, http.StatusForbidden))
				fmt.Fprintf(w, "<ErrorResponse><Error><Code>%s</Code></Error></ErrorResponse>", c.code)
			})

			t.Setenv("AWS_EC2_METADATA_DISABLED", "false")
			t.Setenv(c.variable, service.URL)
			if c.variable == sts {
				writeFile(t, dir, "token", "web")
				t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", filepath.Join(dir, "token"))
				t.Setenv("AWS_ROLE_ARN", "arn:aws:iam::1:role/queen")
			}

			b := newDefaultCredentialsBucket(t, fakes3.Credentials{Access: "A", Secret: "S"})
			b.opts.Attempts = 1
			if c.status == 0 {
				b.opts.RequestTimeout = 20 * time.Millisecond
			}

			_, _, err := b.Get(t.Context(), "k", 1)
			e, ok := errors.AsType[*Error](err)
			if !ok || e.Cause != CauseNoCredentials || IsRejected(e) || !strings.Contains(e.Hint, c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}

			if c.status == 0 {
				return // Glue waits for 10 s
			}
			glue := b.Glue(b.s3.Endpoint(), "db", time.Now)
			defer glue.Close()
			if _, err := glue.GetTable(t.Context(), "t"); !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("Glue: got %v, want %q", err, c.want)
			}
		})
	}
}

// Temporary credentials are renewed before they expire, so that no request is rejected.
func TestCredentialsAreRefreshedBeforeExpiry(t *testing.T) {
	dir := fakes3.IsolateCredentials(t)
	var mu sync.Mutex
	issued := 0
	creds := func(n int) fakes3.Credentials {
		return fakes3.Credentials{Access: fmt.Sprint("A", n), Secret: fmt.Sprint("S", n), Token: fmt.Sprint("T", n)}
	}

	var b *testBucket
	ttl := expiryWindow - time.Second // the credentials are due for renewal as soon as they arrive
	server := newFakeSTS(t, func(n int) fakes3.Credentials {
		mu.Lock()
		defer mu.Unlock()
		issued = n
		if n == 3 {
			n = 2 // issue the previous credentials again
		}
		b.s3.SetCredentials(creds(n))
		return creds(n)
	}, ttl)

	writeFile(t, dir, "token", "web")
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", filepath.Join(dir, "token"))
	t.Setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/lake")
	t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)

	b = newDefaultCredentialsBucket(t, creds(1))
	for range 2 {
		if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil {
			t.Fatal(err)
		}
	}

	mu.Lock()
	defer mu.Unlock()
	if issued != 2 || len(b.s3.Requests()) != 2 || b.count("put 200") != 2 {
		t.Errorf("%d fetched, %s", issued, fakes3.Transcript(b.s3.Requests()))
	}
}

// If the store rejects the credentials, the error has a hint for the operator. Once the credentials
// file is corrected, the same request succeeds on the same client.
func TestRejectedCredentialsAreReloaded(t *testing.T) {
	for name, to := range map[string]fakes3.Credentials{
		"unknown key": {Access: "A2", Secret: "S2"}, "wrong secret": {Access: "A1", Secret: "S2"},
		"expired token": {Access: "A1", Secret: "S1", Token: "T2"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := fakes3.IsolateCredentials(t)
			writeFile(t, dir, "credentials", "[default]\naws_access_key_id=A1\naws_secret_access_key=S1\n")
			b := newDefaultCredentialsBucket(t, to)

			err := b.Put(t.Context(), "k", "text/plain", []byte("x"))
			var e *Error
			if !errors.As(err, &e) || e.Retryable || e.Hint == "" || len(b.s3.Requests()) != 1 {
				t.Fatalf("%d requests: %v", len(b.s3.Requests()), err)
			}
			if err := b.Probe(t.Context(), "queen"); err == nil {
				t.Error("probe succeeded with invalid credentials")
			}

			text := fmt.Sprintf("[default]\naws_access_key_id=%s\naws_secret_access_key=%s\n", to.Access, to.Secret)
			if to.Token != "" {
				text += "aws_session_token=" + to.Token + "\n"
			}
			writeFile(t, dir, "credentials", text)
			if err := b.Probe(t.Context(), "queen"); err != nil {
				t.Errorf("probe: %v", err)
			}
			if err := b.Put(t.Context(), "k", "text/plain", []byte("x")); err != nil {
				t.Error(err)
			}
		})
	}
}

// withRotatedKey makes a client start with the access key "old", and find "key" when it reads its
// keys.
func withRotatedKey(o *Options) {
	o.AccessKey = "old"
	o.ReadKeys = func() (string, Secret, Secret, error) { return "key", testSecret, "", nil }
}

func TestKeysAreReadAgainOnlyAfterARefusal(t *testing.T) {
	for _, c := range []struct {
		rule fakes3.Rule
		want string
	}{
		{fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"}, "key"},
		{fakes3.Rule{Op: "get", Status: 403, Code: "InvalidAccessKeyId"}, "key"},
		{fakes3.Rule{Op: "get", Status: 400, Code: "InvalidArgument"}, "key"},
		{fakes3.Rule{Op: "head", Status: 400}, "key"},
		{fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied"}, "old"}, // the object may be missing
		{fakes3.Rule{Op: "put", Status: 500}, "old"},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, withRotatedKey)
			c.rule.Times = 1
			b.s3.Script(c.rule)
			_, _, _ = b.Head(t.Context(), "k")
			_, _, _ = b.Get(t.Context(), "k", 1)
			err := b.Put(t.Context(), "k", "text/plain", nil)

			requests := b.s3.Requests()
			got := requests[len(requests)-1].Header.Get("Authorization")
			if err != nil || !strings.Contains(got, "Credential="+c.want) {
				t.Errorf("%s %d %s: signed with %s: %v", c.rule.Op, c.rule.Status, c.rule.Code, got, err)
			}
		})
	}
}

func TestRotatedKeysReachSTSAndGlue(t *testing.T) {
	fakes3.IsolateCredentials(t)
	t.Setenv("AWS_ENDPOINT_URL_STS", "http://sts.test")
	synctest.Test(t, func(t *testing.T) {
		key := "key"
		b := newRoleBucket(t, nil, func(o *Options) {
			o.ReadKeys = func() (string, Secret, Secret, error) { return key, testSecret, "", nil }
		})
		for _, key = range []string{"key", "next"} {
			b.s3.SetRole(fakes3.Role{ARN: testRole, ExternalID: testExternalID, Caller: key})
			if err := b.Put(t.Context(), "k", "text/plain", nil); err != nil {
				t.Error(err)
			}
			time.Sleep(roleDuration)
		}

		refuseOld := func(w http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.Header.Get("Authorization"), "Credential=old") {
				http.Error(w, `{"__type":"AccessDeniedException"}`, http.StatusBadRequest)
			}
		}
		b = newRoleBucket(t, refuseOld, func(o *Options) { withRotatedKey(o); o.RoleARN = "" })
		glue := b.Glue("http://other.test", "db", time.Now)
		defer glue.Close()
		_ = glue.PutTable(t.Context(), GlueTable{})
		if err := glue.PutTable(t.Context(), GlueTable{}); err != nil {
			t.Error(err)
		}
	})
}

// hangingProvider is a credentials provider that blocks until the caller's context ends.
type hangingProvider struct{}

func (hangingProvider) Retrieve(ctx context.Context) (aws.Credentials, error) {
	<-ctx.Done()
	return aws.Credentials{}, context.Cause(ctx)
}

// A hung provider blocks each request only until that request's context ends, even if another
// request is still waiting.
func TestHungProviderRespectsContext(t *testing.T) {
	k := &credentialSource{
		renewing: semaphore.NewWeighted(1),
		load:     func(context.Context) (aws.CredentialsProvider, error) { return hangingProvider{}, nil },
	}

	first, endFirst := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		_, err := k.Retrieve(first)
		done <- err
	}()

	second, endSecond := context.WithCancel(t.Context())
	endSecond()
	if _, err := k.Retrieve(second); !errors.Is(err, context.Canceled) || k.renew(second, 0) {
		t.Error(err)
	}

	endFirst()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestMalformedCredentialsAreNotQuoted(t *testing.T) {
	for output, want := range map[string]string{
		`{"Version":1,"AccessKeyId":"A","SecretAccessKey":"hunter2",}`:   "not valid JSON",
		`{"Version":1,"AccessKeyId":"A","SecretAccessKey":"hunter2\nx"}`: "secret key from ProcessProvider contains",
	} {
		dir := fakes3.IsolateCredentials(t)
		writeFile(t, dir, "output", output)
		writeFile(t, dir, "config", "[default]\ncredential_process=cat "+filepath.Join(dir, "output")+"\n")
		err := newDefaultCredentialsBucket(t, fakes3.Credentials{}).Probe(t.Context(), "queen")
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "hunter2") {
			t.Errorf("got %s, want %s", text, want)
		}
	}
}

func TestMetadataHosts(t *testing.T) {
	for host, want := range map[string]bool{
		"169.254.169.254": true, "169.254.170.2": true, "fd00:ec2::23": true,
		"sts.amazonaws.com": false, "10.0.0.1": false,
	} {
		if got := isMetadataHost(host); got != want {
			t.Errorf("%s: got %v", host, got)
		}
	}
}
