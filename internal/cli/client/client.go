// Package client is the HTTP client of the command line. It sends requests to one broker or proxy,
// and turns error responses into messages that say what to do.
package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/secret"
	"queen/stages/record"
)

const (
	defaultPort      = "6632"
	defaultProxyPort = "6711"
)

// Where a broker and its proxy listen by default.
const (
	DefaultAddress      = "127.0.0.1:" + defaultPort
	DefaultProxyAddress = "127.0.0.1:" + defaultProxyPort
)

// callTimeout limits a Call. It is longer than the broker's own timeouts, so that the user gets the
// broker's more specific error.
const callTimeout = 150 * time.Second

// maxUnconfirmedBody is the largest body that is sent without "Expect: 100-continue". When a broker
// rejects a large body it closes the connection, and the error response can be lost if the client
// is still sending.
const maxUnconfirmedBody = 256 << 10

// ParseAddress parses HOST, HOST:PORT, or an http or https URL. An address without a scheme uses
// http, and its port defaults to 6632.
func ParseAddress(address string) (*url.URL, error) { return parseAddress(address, defaultPort) }

// ParseProxyAddress is like ParseAddress, but the port defaults to 6711.
func ParseProxyAddress(address string) (*url.URL, error) {
	return parseAddress(address, defaultProxyPort)
}

func parseAddress(address, port string) (*url.URL, error) {
	address = strings.TrimSpace(address)
	bare := !strings.Contains(address, "://")
	if bare {
		address = "http://" + address
	}
	u, err := url.Parse(strings.TrimRight(address, "/"))
	if err != nil || u.Hostname() == "" || u.RawQuery != "" || (u.Scheme != "http" && u.Scheme != "https") {
		return nil, errors.New("use HOST:PORT or a URL, such as 127.0.0.1:" + port + " or https://queen.example.com")
	}
	if bare && u.Port() == "" {
		u.Host = net.JoinHostPort(u.Hostname(), port)
	}
	return u, nil
}

// Options configure a Client. Only URL is required.
type Options struct {
	URL    *url.URL
	Token  secret.String // a JWT or an API key
	Tenant string        // a UUID, sent as record.TenantHeader
	CAFile string        // a PEM file of CA certificates to trust instead of the system's
	// NewToken, if set instead of Token, returns the token for one request.
	NewToken func() (secret.String, error)
	// ControlPlaneToken is set instead of Token for a client of the control plane.
	ControlPlaneToken secret.String
	// Retrying, if set, is called with the first error when Retry begins to repeat a request.
	Retrying func(error)
	// Transport, if not nil, replaces the default HTTP transport. CAFile then has no effect.
	Transport http.RoundTripper
}

// Client sends requests to one broker or proxy. It is safe for concurrent use.
type Client struct {
	opts      Options
	transport http.RoundTripper
	reached   atomic.Bool // true once any request has been sent to the server
}

// New returns a client. It does not connect.
func New(opts Options) (*Client, error) {
	if opts.Transport != nil {
		return &Client{opts: opts, transport: opts.Transport}, nil
	}

	transport := http.DefaultTransport.(*http.Transport).Clone()
	if opts.CAFile != "" {
		text, err := os.ReadFile(opts.CAFile)
		if err != nil {
			return nil, fmt.Errorf("read the CA file: %w", err)
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("the CA file %s has no PEM certificate", opts.CAFile)
		}
	}
	return &Client{opts: opts, transport: transport}, nil
}

// URL returns the address of the broker. The caller must not modify it.
func (c *Client) URL() *url.URL { return c.opts.URL }

// addressSource names the flag and the variable that the URL came from, for error messages.
func (c *Client) addressSource() string {
	if c.opts.ControlPlaneToken.Set() {
		return "--proxy or QUEEN_PROXY"
	}
	return "--broker or QUEEN_BROKER"
}

// RoundTrip sends a request with the token and the tenant header. It refuses to follow a redirect
// to another server, which must not receive the token.
func (c *Client) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Response != nil && (req.URL.Scheme != c.opts.URL.Scheme || req.URL.Host != c.opts.URL.Host) {
		return nil, errors.New("redirected to another server: pass its URL as " + c.addressSource())
	}

	trace := &httptrace.ClientTrace{WroteHeaders: func() { c.reached.Store(true) }}
	req = req.Clone(httptrace.WithClientTrace(req.Context(), trace))

	token := c.opts.Token
	if c.opts.NewToken != nil {
		var err error
		if token, err = c.opts.NewToken(); err != nil {
			return nil, err
		}
	}

	if token.Set() {
		req.Header.Set("Authorization", "Bearer "+token.Reveal())
	}
	if c.opts.ControlPlaneToken.Set() {
		req.Header.Set(protocol.ControlPlaneHeader, c.opts.ControlPlaneToken.Reveal())
	}
	if c.opts.Tenant != "" {
		req.Header.Set(record.TenantHeader, c.opts.Tenant)
	}

	resp, err := c.transport.RoundTrip(req)
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		err = fmt.Errorf("%w: set --ca-file or QUEEN_CA_FILE", err)
	}
	return resp, err
}

// Error is a response with a status other than 2xx.
type Error struct {
	Status  int
	Code    protocol.Code // empty if the response has no error code
	Message string
}

func (e *Error) Error() string {
	return fmt.Sprintf("the broker returned %d %s: %s", e.Status, http.StatusText(e.Status), e.Message)
}

// HasStatus reports whether err is an Error with this HTTP status.
func HasStatus(err error, status int) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Status == status
}

// Do sends a request with a JSON body, which may be nil. target is a path with an optional query.
// For any status other than 2xx, Do returns an *Error. The caller closes the response's body.
func (c *Client) Do(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.opts.URL.String()+target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if len(body) > maxUnconfirmedBody {
		req.Header.Set("Expect", "100-continue")
	}

	resp, err := (&http.Client{Transport: c}).Do(req)
	if isDialError(err) && ctx.Err() == nil {
		return nil, fmt.Errorf("cannot reach the broker: %w: check that it runs, and %s",
			errors.Unwrap(err), c.addressSource())
	}
	if err != nil || resp.StatusCode/100 == 2 {
		return resp, err
	}
	defer resp.Body.Close()

	text, _ := io.ReadAll(io.LimitReader(resp.Body, 2000))
	var failure struct {
		protocol.ErrorResponse
		Detail protocol.Text `json:"detail"` // set only in an protocol.KVErrorResponse
	}
	_ = json.Unmarshal(text, &failure) // a body that is not JSON is shown as it is
	message := string(cmp.Or(failure.Detail, failure.Error, protocol.Text(bytes.TrimSpace(text))))

	hasToken := c.opts.Token.Set() || c.opts.NewToken != nil || c.opts.ControlPlaneToken.Set()
	if resp.StatusCode == http.StatusUnauthorized && !hasToken {
		message += `: set QUEEN_TOKEN or --token-file; "queen token" makes a token from the broker's secret`
	}
	return nil, &Error{Status: resp.StatusCode, Code: failure.Code, Message: message}
}

// Call sends request as JSON and decodes the response into response. Either may be nil. Payloads
// must not be re-encoded, so a request of type []byte is sent unchanged, and a response of type
// *[]byte receives the body unchanged.
func (c *Client) Call(ctx context.Context, method, target string, request, response any) (err error) {
	body, ok := request.([]byte)
	if !ok && request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := c.Do(ctx, method, target, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return &url.Error{Op: method, URL: resp.Request.URL.Redacted(), Err: err}
	}

	switch to := response.(type) {
	case nil:
		return nil
	case *[]byte:
		*to = text
		return nil
	}
	if err := json.Unmarshal(text, response); err != nil {
		return fmt.Errorf("%s did not respond like a broker: %w", c.opts.URL.Redacted(), err)
	}
	return nil
}

// Get sends a GET, and decodes the JSON body into response.
func (c *Client) Get(ctx context.Context, target string, response any) error {
	return c.Call(ctx, http.MethodGet, target, nil, response)
}

// ResolveTenant asks the broker which tenant the client acts as. It fails if Options.Tenant names a
// different tenant.
func (c *Client) ResolveTenant(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := c.Do(ctx, http.MethodGet, QueuesPath+"?stats=lanes", nil)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	tenant := cmp.Or(resp.Header.Get(record.TenantHeader), record.DefaultTenant)
	if c.opts.Tenant != "" && c.opts.Tenant != tenant {
		return "", fmt.Errorf("the broker serves tenant %s to this client, not %s: "+
			"use the proxy's URL and an API key of that tenant", tenant, c.opts.Tenant)
	}
	return tenant, nil
}
