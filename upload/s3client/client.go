// Package s3client is a client for one bucket of an S3-compatible store. It is the only package that imports the AWS SDK.
//
// On top of the SDK it adds retries with a timeout per attempt, a concurrency limit that adapts to throttling, credential reloading, and errors that tell an operator what to do.
//
// The sink uses only PUT, GET, HEAD and multipart uploads (contract S2); List and Open are for tools that read a lake. The client cannot delete objects.
package s3client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"queen/internal/secret"
)

// Client is one bucket. It is safe for concurrent use. Each call makes up to Attempts attempts with
// waits between them and then returns an *Error; ctx ends it at once.
type Client struct {
	opts      Options
	api       *s3.Client
	transport *http.Transport
	creds     *credentialSource
	limiter   *adaptiveLimiter
	permit    func() error // asked before each attempt; nil = none is needed
}

// Options describe a bucket and how to talk to it. The zero value of each field below the
// first block is its default.
type Options struct {
	Endpoint  string // http:// or https://, host, optional port
	Region    string // the region that requests are signed for
	Bucket    string
	AccessKey string
	SecretKey secret.String
	// SessionToken belongs to temporary keys.
	SessionToken secret.String
	// UseDefaultCredentials uses the credentials of this process instead of given ones (credentials.go). They
	// belong to the operator: never write with them to a bucket that somebody else names.
	UseDefaultCredentials bool
	PathStyle             bool // bucket in the path and not in the host name

	SSE      string // "", AES256 or aws:kms
	KMSKeyID string // with aws:kms

	// nil: a dialer with a limit of 5 s
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// called for each attempt; code 0 = no answer
	Observe  func(op Op, code int)
	Attempts int // tries of one request; 6
	// of one attempt, body included; 120 s
	RequestTimeout time.Duration
	// from the end of a request to the start of its answer; 60 s
	ResponseTimeout time.Duration
	// for aborting a failed upload, asked each time; nil = 10 s
	AbortTimeout func() time.Duration
	// in [0, 1), for waits; math/rand/v2
	Random func() float64
	// see retry.go: somebody waits for what the caller holds; nil = never
	Contended func() bool
}

const (
	dialTimeout = 5 * time.Second
	tlsTimeout  = 10 * time.Second
	idleTimeout = 50 * time.Second // below the minute after which servers and NATs forget a connection
)

func (o *Options) setDefaults() {
	if o.Dial == nil {
		o.Dial = (&net.Dialer{Timeout: dialTimeout, KeepAlive: 15 * time.Second}).DialContext
	}
	if o.Observe == nil {
		o.Observe = func(Op, int) {}
	}
	if o.Attempts == 0 {
		o.Attempts = 6
	}
	if o.RequestTimeout == 0 {
		o.RequestTimeout = 120 * time.Second
	}
	if o.ResponseTimeout == 0 {
		o.ResponseTimeout = 60 * time.Second
	}
	if o.AbortTimeout == nil {
		o.AbortTimeout = func() time.Duration { return MaxAbortTimeout }
	}
	if o.Random == nil {
		o.Random = rand.Float64
	}
	if o.Contended == nil {
		o.Contended = func() bool { return false }
	}
}

// Validate reports every problem of the options. It does not talk to the store.
func (o *Options) Validate() error {
	var problems []error
	u, err := url.Parse(o.Endpoint)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" || strings.Trim(u.Path, "/") != "" {
		problems = append(problems,
			fmt.Errorf("endpoint: %q is not http:// or https:// with a host and nothing behind it", o.Endpoint))
	}
	for _, f := range []struct{ name, value string }{
		{"region", o.Region}, {"bucket", o.Bucket},
	} {
		if f.value == "" {
			problems = append(problems, errors.New(f.name+": not set"))
		}
	}
	return errors.Join(append(problems, o.validateCredentials()...)...)
}

// New returns the client of a bucket. It sends nothing.
func New(o Options) (*Client, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.setDefaults()
	c := &Client{opts: o, creds: o.newCredentialSource(), limiter: &adaptiveLimiter{}, transport: &http.Transport{
		DialContext:           o.Dial,
		TLSHandshakeTimeout:   tlsTimeout,
		ResponseHeaderTimeout: o.ResponseTimeout,
		IdleConnTimeout:       idleTimeout,
		MaxIdleConnsPerHost:   16,
		DisableCompression:    true, // objects are stored bytes: nothing may unpack them on the way
	}}
	c.api = s3.New(s3.Options{
		BaseEndpoint:               aws.String(strings.TrimRight(o.Endpoint, "/")),
		Region:                     o.Region,
		UsePathStyle:               o.PathStyle,
		Credentials:                c.creds,
		HTTPSignerV4:               &signer{},
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
		Retryer:                    aws.NopRetryer{}, // retries are ours: two layers would multiply
		HTTPClient: &http.Client{
			Transport:     &observingTransport{next: c.transport, observe: o.Observe},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		ContinueHeaderThresholdBytes: -1, // no Expect header: several gateways mishandle it
		APIOptions:                   apiOptions(),

		DisableLogOutputChecksumValidationSkipped: true,
	})
	return c, nil
}

// WithPermit returns this client with a permit: permit is called before each attempt, on the
// goroutine of the request. Its error ends the call, and nothing is sent. So a process that stood
// still while its lease expired sends nothing when it wakes.
func (c *Client) WithPermit(permit func() error) *Client {
	clone := *c
	clone.permit = permit
	return &clone
}

// Close drops idle connections. Requests in flight are not touched.
func (c *Client) Close() { c.transport.CloseIdleConnections() }
