// Package client is the Go client of Queen's HTTP API. The commands of queen use it too.
//
// Produce with [Client.Push]. Consume as a member of a group with [Client.Consume], or step by step
// with [Client.Pop], [Client.Extend] and [Client.Ack]. Read by offset with [Client.Fetch]. These
// calls, [New] and their types are a supported API (docs/stages.md). The rest serves the commands,
// and may change in any release.
//
// Push, Pop, Ack and Fetch retry for a minute after a network error or the status 408, 429, 502, 503
// or 504, which is enough for an election or a restart. They fail at once if the client has never
// reached its broker, because the address is then probably wrong. A refusal is an [*Error].
// A request that gets no response fails after 150 s, unless its context ends earlier.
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
	"log/slog"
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

// callTimeout limits a call. It is longer than the broker's own timeouts, so that the user gets the
// broker's more specific error.
const callTimeout = 150 * time.Second

// maxUnconfirmedBody is the largest body that is sent without "Expect: 100-continue". When a broker
// rejects a large body it closes the connection, and the error response can be lost if the client
// is still sending.
const maxUnconfirmedBody = 256 << 10

var errRedirected = errors.New("redirected to another server")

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

// Secret is a string that prints as stars.
type Secret = secret.String

// Options configure a Client. The zero value is for a broker on this machine, without authentication.
type Options struct {
	// Address is HOST, HOST:PORT or an http or https URL, of any node or of a load balancer.
	Address string
	Token   Secret // a JWT or an API key
	Tenant  string // a UUID, sent as record.TenantHeader
	CAFile  string // a PEM file of CA certificates to trust instead of the system's
	// NewToken, if set instead of Token, returns the token for one request.
	NewToken func(context.Context) (Secret, error)
	// ControlPlaneToken is set instead of Token for a client of the control plane.
	ControlPlaneToken Secret
	// Warn gets the errors that the client handles itself: the reason for a retry, and failures of the
	// handler, lease and acks of Consume. It may be called concurrently. By default, log/slog gets them.
	Warn func(error)
	// Transport, if not nil, replaces the default HTTP transport. CAFile then has no effect.
	Transport http.RoundTripper
	// Names tells error messages how the user sets these options, for example with "--broker".
	Names OptionNames
}

// OptionNames has the names that error messages use for options. The defaults are those of the fields.
type OptionNames struct{ Address, Token, CAFile string }

// Client sends requests to one broker or proxy. It is safe for concurrent use.
type Client struct {
	opts    Options
	url     *url.URL
	http    http.Client
	reached atomic.Bool // true once any request has been sent to the server
}

// New returns a client. It does not connect.
func New(opts Options) (*Client, error) {
	address, err := ParseAddress(cmp.Or(opts.Address, DefaultAddress))
	if err != nil {
		return nil, fmt.Errorf("the broker's address is invalid: %w", err)
	}
	if opts.Transport == nil {
		if opts.Transport, err = newTransport(opts); err != nil {
			return nil, err
		}
	}
	if opts.Warn == nil {
		opts.Warn = func(err error) { slog.Warn("queen client", "error", err) }
	}
	opts.Names = cmp.Or(opts.Names, OptionNames{
		Address: "Options.Address", Token: "Options.Token", CAFile: "Options.CAFile",
	})

	c := &Client{opts: opts, url: address}
	c.http.Transport = roundTripper(c.roundTrip)
	return c, nil
}

func newTransport(opts Options) (*http.Transport, error) {
	transport := &http.Transport{
		Proxy:                 http.ProxyFromEnvironment,
		DialContext:           (&net.Dialer{Timeout: 30 * time.Second}).DialContext,
		TLSHandshakeTimeout:   10 * time.Second,
		ExpectContinueTimeout: time.Second,
		IdleConnTimeout:       90 * time.Second,
		MaxIdleConnsPerHost:   100, // with the default of 2, concurrent callers would keep reconnecting
		ForceAttemptHTTP2:     true,
		// Without pings, all requests would keep using an HTTP/2 connection that drops their packets.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 10 * time.Second, PingTimeout: 5 * time.Second},
	}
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
	return transport, nil
}

// Format prints the address without its password. By itself, fmt would print the tokens too.
func (c *Client) Format(f fmt.State, _ rune) { fmt.Fprint(f, "client of ", c.url.Redacted()) }

// URL returns the address of the broker. The caller must not modify it.
func (c *Client) URL() *url.URL { return c.url }

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

// roundTrip sends a request with the token and the tenant header. It refuses to follow a redirect
// to another server, which must not receive the token.
func (c *Client) roundTrip(req *http.Request) (*http.Response, error) {
	if req.Response != nil && (req.URL.Scheme != c.url.Scheme || req.URL.Host != c.url.Host) {
		return nil, fmt.Errorf("%w: pass its URL as %s", errRedirected, c.opts.Names.Address)
	}

	trace := &httptrace.ClientTrace{WroteHeaders: func() { c.reached.Store(true) }}
	req = req.Clone(httptrace.WithClientTrace(req.Context(), trace))

	token := c.opts.Token
	if c.opts.NewToken != nil {
		var err error
		if token, err = c.opts.NewToken(req.Context()); err != nil {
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

	resp, err := c.opts.Transport.RoundTrip(req)
	if err == nil {
		c.reached.Store(true) // Options.Transport may ignore the trace
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		err = fmt.Errorf("%w: set %s", err, c.opts.Names.CAFile)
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

// do sends a request with a body, which may be nil. Payloads must not be re-encoded, so a []byte or
// an io.Reader is sent unchanged, and any other value as JSON. target is a path with an optional query.
// For any status other than 2xx, do returns an *Error. The caller closes the response's body.
func (c *Client) do(ctx context.Context, method, target string, request any) (*http.Response, error) {
	var body io.Reader
	switch r := request.(type) {
	case nil:
	case io.Reader:
		body = r
	case []byte:
		body = bytes.NewReader(r)
	default:
		text, err := json.Marshal(r)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(text)
	}

	req, err := http.NewRequestWithContext(ctx, method, c.url.String()+target, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if req.ContentLength > maxUnconfirmedBody {
		req.Header.Set("Expect", "100-continue")
	}

	resp, err := c.http.Do(req)
	if isDialError(err) && ctx.Err() == nil {
		return nil, fmt.Errorf("cannot reach the broker: %w: check that it runs, and %s",
			errors.Unwrap(err), c.opts.Names.Address)
	}
	if err != nil || resp.StatusCode/100 == 2 {
		return resp, err
	}
	defer resp.Body.Close()

	text, _ := io.ReadAll(io.LimitReader(resp.Body, 2000))
	var failure struct {
		protocol.ErrorResponse
		Detail protocol.Text `json:"detail"` // set only in a protocol.KVErrorResponse
	}
	_ = json.Unmarshal(text, &failure) // a body that is not JSON is shown as it is
	message := string(cmp.Or(failure.Detail, failure.Error, protocol.Text(bytes.TrimSpace(text))))

	if failure.Code == protocol.CodeNoRoute {
		message = fmt.Sprintf("%s for %s: check %s", failure.Code, req.URL.EscapedPath(), c.opts.Names.Address)
	}
	hasToken := c.opts.Token.Set() || c.opts.NewToken != nil || c.opts.ControlPlaneToken.Set()
	if resp.StatusCode == http.StatusUnauthorized && !hasToken {
		message += ": set " + c.opts.Names.Token + `; "queen token" makes a token from the broker's secret`
	}
	return nil, &Error{Status: resp.StatusCode, Code: failure.Code, Message: message}
}

// call sends a request as do does, and decodes the body into response unless that is nil. A response
// of type *[]byte receives the body unchanged.
func (c *Client) call(ctx context.Context, method, target string, request, response any) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := c.do(ctx, method, target, request)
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
		return fmt.Errorf("%s did not respond like a broker: %w", c.url.Redacted(), err)
	}
	return nil
}

func call[T any](ctx context.Context, c *Client, method, target string, request any) (response T, err error) {
	err = c.call(ctx, method, target, request, &response)
	return response, err
}

func get[T any](ctx context.Context, c *Client, target string) (T, error) {
	return call[T](ctx, c, http.MethodGet, target, nil)
}

// postAndWait is like call, but waits for the response without a time limit.
func postAndWait[T any](ctx context.Context, c *Client, target string, request any) (response T, _ error) {
	resp, err := c.do(ctx, http.MethodPost, target, request)
	if err != nil {
		return response, err
	}
	defer resp.Body.Close()
	err = json.NewDecoder(resp.Body).Decode(&response)
	return response, err
}

// setQuery sets a query parameter, unless its value is zero.
func setQuery[T comparable](query url.Values, name string, value T) {
	if value != *new(T) {
		query.Set(name, fmt.Sprint(value))
	}
}

// optional returns "?name=value", or "" if the value is zero.
func optional[T comparable](name string, value T) string {
	query := url.Values{}
	setQuery(query, name, value)
	return strings.TrimSuffix("?"+query.Encode(), "?")
}

// ResolveTenant asks the broker which tenant the client acts as. It fails if Options.Tenant names a
// different tenant.
func (c *Client) ResolveTenant(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := c.do(ctx, http.MethodGet, protocol.QueuesPath+"?stats=lanes", nil)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	tenant := cmp.Or(resp.Header.Get(record.TenantHeader), record.DefaultTenant.String())
	if c.opts.Tenant != "" && c.opts.Tenant != tenant {
		return "", fmt.Errorf("the broker serves tenant %s to this client, not %s: "+
			"use the proxy's URL and an API key of that tenant", tenant, c.opts.Tenant)
	}
	return tenant, nil
}
