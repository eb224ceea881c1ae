package brokerhttp

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"syscall"
	"time"

	"queen/broker/protocol"
)

// Error is a response with a status other than 2xx.
type Error struct {
	Status     int
	Code       protocol.Code // empty if the response has no error code
	Message    string
	RetryAfter time.Duration // how long the server asks the client to wait, or 0
}

func (e *Error) Error() string {
	return fmt.Sprintf("the broker returned %d %s: %s", e.Status, http.StatusText(e.Status), e.Message)
}

// HasStatus reports whether err is an Error with this HTTP status.
func HasStatus(err error, status int) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Status == status
}

// maxRetryAfter limits Error.RetryAfter.
const maxRetryAfter = time.Hour

// readError returns the *Error in a response.
func (c *Conn) readError(resp *http.Response) error {
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 2000))
	var failure struct {
		protocol.ErrorResponse
		Detail protocol.Text `json:"detail"` // set only in a protocol.KVErrorResponse
	}
	_ = json.Unmarshal(text, &failure) // a body that is not JSON is shown as it is
	message := string(cmp.Or(failure.Detail, failure.Error, protocol.Text(bytes.TrimSpace(text))))

	if failure.Code == protocol.CodeNoRoute {
		message = fmt.Sprintf("%s for %s: check %s", failure.Code, resp.Request.URL.EscapedPath(), c.opts.Names.Address)
	}
	hasToken := c.opts.Token.Set() || c.opts.NewToken != nil || c.opts.ControlPlaneToken.Set()
	if resp.StatusCode == http.StatusUnauthorized && !hasToken {
		message += ": set " + c.opts.Names.Token + `; "queen token" makes a token from the broker's secret`
	}

	seconds, _ := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 32) // 0 if it is missing
	wait := time.Duration(seconds) * time.Second
	if at, err := http.ParseTime(resp.Header.Get("Retry-After")); err == nil {
		wait = max(time.Until(at), 0)
	}
	return &Error{Status: resp.StatusCode, Code: failure.Code, Message: message, RetryAfter: min(wait, maxRetryAfter)}
}

// isUnavailable reports whether another node may serve a request that got this status.
func isUnavailable(status int) bool {
	return status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout
}

var errRedirected = errors.New("redirected to another server")

// notSentError is the failure of a request that no node has received.
type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

func isNotSent(err error) bool { return errors.As(err, new(notSentError)) }

func isCertificateError(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError))
}

// IsDown reports whether a request has failed because no node accepts connections, which is also the case while
// a broker starts. A forwarded port then closes the connection instead of refusing it.
func IsDown(err error) bool {
	e, _ := errors.AsType[net.Error](err)
	isClosed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	return !isCertificateError(err) && (isDialError(err) || isClosed || (e != nil && e.Timeout()))
}

// OutcomeUnknown reports whether a request that failed with err may have been applied.
func OutcomeUnknown(err error) bool {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Status >= 500 && e.Status != http.StatusInsufficientStorage && e.Code != protocol.CodeNoLeader
	}
	return err != nil && !isNotSent(err) && !errors.Is(err, errRedirected)
}

func isDialError(err error) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "dial"
}
