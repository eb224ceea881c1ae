// Package s3client is a client for one bucket of an S3-compatible store. No other package of the
// broker imports the AWS SDK.
//
// The SDK signs and sends requests, and its upload manager divides a large object into parts (see
// Upload). A sink runs unattended against stores that hang, throttle and rotate keys, so this
// package adds the following to every request:
//
//   - Retries with backoff: by default 6 attempts, each with a timeout of 120 s.
//   - A new connection for each retry, if possible to another address (see connPool).
//   - A check before each attempt that the caller may still write (WithPermit). The sink checks its
//     lease there.
//   - A limit on concurrent requests, which is halved whenever the store throttles a request.
//   - On a slow link, a limit on the bytes in flight, and parts instead of large PUTs (see uplink).
//   - Reloading of credentials that the store has rejected.
//   - Errors that tell an operator what to do, for example which permission is missing.
//
// Exactly-once delivery needs only PUT, GET, HEAD and multipart uploads, because those operations
// behave alike in all stores. List, Open and Delete serve checks and the `queen lake` commands.
//
// The package also provides a small client for AWS Glue, which shares the credentials (see Glue).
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
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"queen/internal/base/secret"
)

// Client sends requests to one bucket. It is safe for concurrent use. Each call makes up to
// Options.Attempts attempts with backoff and then returns an *Error. Cancelling ctx ends it
// immediately.
type Client struct {
	opts    Options
	api     *s3.Client
	conns   *connPool
	creds   *credentialSource
	limiter *adaptiveLimiter
	uplink  *uplink
	early   chan struct{} // semaphore; see WithEarly
	permit  func() error  // see WithPermit; may be nil
	urgent  bool          // see Put

	unanswered   *Unanswered  // see WithUnanswered; may be nil
	partsNeedMD5 *atomic.Bool // see UploadPart
	wakeups      *broadcast   // see RetryNow
	probes       *probeState
}

// Secret is a string that prints as stars. Convert a string with Secret(s).
type Secret = secret.String

// Options configures a Client. Endpoint, Region, Bucket and credentials are required.
type Options struct {
	Endpoint  string // http:// or https://, host, optional port
	Region    string // the region that requests are signed for
	Bucket    string
	AccessKey string
	SecretKey Secret
	// SessionToken is required with temporary credentials.
	SessionToken Secret
	// ReadKeys, if set, returns the current values of the three fields above, for example from
	// files. It is called when a request is rejected. It must be quick, and its error must not
	// contain a secret.
	ReadKeys func() (accessKey string, secretKey, sessionToken Secret, err error)
	// UseDefaultCredentials selects the default AWS credential chain instead of the keys above. The
	// chain's credentials belong to the operator, so never use them for a bucket that somebody else
	// configures.
	UseDefaultCredentials bool
	// RoleARN, if set, is an IAM role to assume. The credentials above then sign only the requests to STS.
	RoleARN    string
	ExternalID Secret // sent to STS with RoleARN, if set

	PathStyle bool // put the bucket in the URL path instead of the host name
	// ExpectedOwner, if set, is an AWS account ID. AWS rejects every request if another account owns the bucket.
	ExpectedOwner string

	SSE      string // "", AES256 or aws:kms
	KMSKeyID string // with aws:kms

	StorageClass string // of new objects; "" is the store's default. See also ForMetadata
	ACL          string // the canned ACL of new objects; "" sends none

	// Dial opens connections. The default times out after 5 s. HTTP_PROXY, HTTPS_PROXY and
	// AWS_CA_BUNDLE apply only if Dial is nil.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// Policy must be set if a tenant has chosen the endpoint. It restricts where the default Dial
	// may connect. With a Policy, errors also quote nothing from a server that is not an S3 store.
	Policy *EndpointPolicy
	// Observe is called with the HTTP status of each attempt, or 0 if there was no response.
	Observe func(op Op, code int)
	// OnAttempt is called before each attempt at a request, and done is called afterwards with the
	// error or nil. It may be nil.
	OnAttempt func(op Op) (done func(*Error))
	Attempts  int // maximum attempts per request; the default is 6
	// RequestTimeout limits one attempt, including the body. The default is 120 s. A part of a multipart
	// upload publishes nothing, so its timeout starts again whenever it makes progress.
	RequestTimeout time.Duration
	// ResponseTimeout limits the wait for the response headers. The default is 60 s.
	ResponseTimeout time.Duration
	// AbortTimeout returns the current timeout for AbortMultipart. The default is MaxAbortTimeout.
	AbortTimeout func() time.Duration
	// MaxConns limits the connections to the store. The default is a share of the open file limit.
	MaxConns int
	// Random returns values in [0, 1) for backoff jitter. The default is rand.Float64.
	Random func() float64
	// OnEncryption is called after each successful PUT if SSE is set. The error is nil if the response
	// confirms that encryption. Some stores ignore the request, and store the object as it is. Multipart
	// uploads are not judged, because stores that do encrypt them differ in which response says so.
	// OnEncryption may be nil.
	OnEncryption func(unconfirmed error)
	// Contended reports whether others are waiting for a resource that the caller holds. While it
	// returns true, an attempt that times out is not retried. It may be nil.
	Contended func() bool
}

const (
	dialTimeout = 5 * time.Second
	tlsTimeout  = 10 * time.Second
	idleTimeout = 50 * time.Second // servers and NATs often drop idle connections after a minute
)

func (o *Options) setDefaults() {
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

// Validate reports all invalid options. It sends no request.
func (o *Options) Validate() error {
	var problems []error
	u, err := url.Parse(o.Endpoint)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") || strings.Trim(u.Path, "/") != "" {
		problems = append(problems,
			fmt.Errorf("endpoint: %q must be an http:// or https:// URL with a host and no path", o.Endpoint))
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

// New returns a client. It sends no request.
func New(o Options) (*Client, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.setDefaults()
	addresses := &addressBook{}
	transport, err := o.newTransport(addresses)
	if err != nil {
		return nil, err
	}
	c := &Client{opts: o, creds: o.newCredentialSource(transport), partsNeedMD5: new(atomic.Bool)}
	c.probes = &probeState{}
	c.connect(newConnPool(transport, addresses))
	return c, nil
}

// probeConns is enough for two probes, and a cancelled probe that has not ended yet.
const probeConns = 3

// ForProbes returns a client with the same credentials, for checking whether the store works. It
// makes one attempt per request. It opens up to three connections of its own, so a probe never
// waits for uploads that hang. The caller must close both clients.
func (c *Client) ForProbes() *Client {
	clone := *c
	clone.opts.Attempts = 1
	clone.opts.OnAttempt = nil
	transport := c.conns.template.Clone()
	transport.MaxConnsPerHost = probeConns
	transport.MaxIdleConnsPerHost = 1
	clone.connect(newConnPool(transport, c.conns.addresses))
	return &clone
}

// connect makes the client send its requests through conns.
func (c *Client) connect(conns *connPool) {
	o := c.opts
	c.conns = conns
	c.limiter = &adaptiveLimiter{}
	c.uplink = &uplink{}
	c.early = make(chan struct{}, conns.template.MaxConnsPerHost/2)
	c.wakeups = &broadcast{}

	var roundTripper http.RoundTripper = &observingTransport{next: conns, observe: o.Observe}
	if o.Policy != nil {
		roundTripper = &untrustedTransport{next: roundTripper, transport: conns.template}
	}
	c.api = s3.New(s3.Options{
		BaseEndpoint:               aws.String(strings.TrimRight(o.Endpoint, "/")),
		Region:                     o.Region,
		UsePathStyle:               o.PathStyle,
		Credentials:                c.creds,
		HTTPSignerV4:               &signer{},
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
		Retryer:                    aws.NopRetryer{}, // SDK retries would multiply with ours
		HTTPClient: &http.Client{
			Transport:     roundTripper,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		ContinueHeaderThresholdBytes: -1, // no Expect header: several gateways mishandle it
		APIOptions:                   o.apiOptions(),

		DisableLogOutputChecksumValidationSkipped: true,
	})
}

// WithPermit returns a copy of the client that calls permit before each attempt, on the request's
// goroutine. If permit fails, the call returns that error without sending. The sink checks its
// lease in permit, so a process that was paused until the sink lease expired does not write when it
// resumes.
func (c *Client) WithPermit(permit func() error) *Client {
	clone := *c
	clone.permit = permit
	return &clone
}

// ForMetadata returns a copy of the client that writes in the store's default storage class. Metadata
// objects are small, often read and soon replaced. A class such as STANDARD_IA charges for each read,
// and for at least 128 KB and 30 days per object.
func (c *Client) ForMetadata() *Client {
	clone := *c
	clone.opts.StorageClass = ""
	return &clone
}

// ForBucket returns a copy of the client for another bucket of the same store. The copy shares the
// client's connections.
func (c *Client) ForBucket(bucket string) *Client {
	clone := *c
	clone.opts.Bucket = bucket
	return &clone
}

// WithAbortTimeout returns a copy of the client whose aborts take at most limit.
func (c *Client) WithAbortTimeout(limit time.Duration) *Client {
	clone := *c
	clone.opts.AbortTimeout = func() time.Duration { return min(limit, c.opts.AbortTimeout()) }
	return &clone
}

// Close closes idle connections. Requests in flight are not affected.
func (c *Client) Close() { c.conns.CloseIdleConnections() }
