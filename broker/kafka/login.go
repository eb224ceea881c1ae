package kafka

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/service"
	"queen/internal/base/retry"
)

const (
	// A client has loginTimeout to log in, and each of its requests may have maxLoginBytes.
	loginTimeout  = 10 * time.Second
	maxLoginBytes = 16 << 10
	// maxLoginRequests limits the requests up to SaslHandshake. A client needs three if its first
	// version of ApiVersions is too new. Each response protects the connection from eviction for a
	// moment, so without a limit, anonymous clients could keep all connection slots.
	maxLoginRequests = 4

	renewInterval = time.Second

	mechanismPlain  = "PLAIN"       // RFC 4616
	mechanismBearer = "OAUTHBEARER" // RFC 7628
)

// login answers the requests that a client may send before it is authenticated: ApiVersions, then
// SaslHandshake, and then its credentials.
func (c *conn) login() (*Session, error) {
	c.idle.Reset(loginTimeout)
	for range maxLoginRequests {
		h, req, err := c.readLoginRequest()
		if err != nil {
			return nil, err
		}

		c.clientID = h.clientID
		switch req := req.(type) {
		case *kmsg.ApiVersionsRequest:
			if err := c.writeLoginResponse(h, c.negotiate(req)); err != nil {
				return nil, err
			}
		case *kmsg.SASLHandshakeRequest:
			return c.handshake(h, req)
		default:
			return nil, c.rejectAnonymous(h)
		}
	}
	return nil, malformed("%d requests without SaslHandshake", maxLoginRequests)
}

func (c *conn) rejectAnonymous(h header) error {
	reason := h.name() + " before authentication: the client must use SASL/PLAIN or SASL/OAUTHBEARER"
	c.server.opts.Failures.Fail(c.reading, c.socket.RemoteAddr().String(), reason)
	return errors.New(reason)
}

// readLoginRequest reads one request. req is nil unless the request is part of a login.
func (c *conn) readLoginRequest() (h header, req kmsg.Request, err error) {
	key, size, err := c.readPrefix()
	if err != nil {
		return h, nil, err
	}
	frame, err := c.readLoginBytes(size)
	if err != nil {
		return h, nil, err
	}

	h, rest, err := parseHeader(key, frame)
	kind := kmsg.Key(key)
	if err != nil || (kind != kmsg.ApiVersions && kind != kmsg.SASLHandshake && kind != kmsg.SASLAuthenticate) {
		return h, nil, err
	}

	_, req, err = c.decode(h, rest)
	return h, req, err
}

func (c *conn) readLoginBytes(size int) ([]byte, error) {
	if size < 0 || size > maxLoginBytes {
		return nil, malformed("%d bytes before authentication, at most %d are allowed", size, maxLoginBytes)
	}
	b := make([]byte, size)
	_, err := io.ReadFull(c.in, b)
	return b, err
}

func (c *conn) writeLoginResponse(h header, resp kmsg.Response) error {
	_, err := c.socket.Write(appendResponse(nil, h, resp))
	return err
}

// handshake answers SaslHandshake, and checks the credentials that follow.
func (c *conn) handshake(h header, req *kmsg.SASLHandshakeRequest) (session *Session, err error) {
	resp := req.ResponseKind().(*kmsg.SASLHandshakeResponse)
	resp.SupportedMechanisms = []string{mechanismPlain, mechanismBearer}
	if !slices.Contains(resp.SupportedMechanisms, req.Mechanism) {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		c.logUnsupported(h.name(), "a SASL mechanism other than PLAIN and OAUTHBEARER")
		return nil, errors.Join(errors.New("unsupported SASL mechanism"), c.writeLoginResponse(h, resp))
	}

	if err := c.writeLoginResponse(h, resp); err != nil {
		return nil, err
	}

	c.mechanism = req.Mechanism
	if h.version == 0 {
		session, err = c.authenticateRaw()
	} else {
		session, err = c.authenticate()
	}
	if err != nil {
		if session != nil {
			session.end()
		}
		return nil, err
	}

	c.idle.Reset(idleTimeout)
	c.tracker.Idle()
	return session, nil
}

// authenticate answers SaslAuthenticate. It may return a session together with an error.
func (c *conn) authenticate() (*Session, error) {
	h, decoded, err := c.readLoginRequest()
	if err != nil {
		return nil, err
	}
	req, ok := decoded.(*kmsg.SASLAuthenticateRequest)
	if !ok {
		return nil, c.rejectAnonymous(h)
	}

	resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
	session, err := c.checkCredentials(req.SASLAuthBytes)
	if errors.Is(err, ErrBusy) {
		return nil, err
	}
	if err != nil {
		resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
		resp.ErrorMessage = new(err.Error())
	} else {
		resp.SessionLifetimeMillis = c.lifetimeMillis(session)
	}
	return session, errors.Join(err, c.writeLoginResponse(h, resp))
}

// authenticateRaw is like authenticate, for version 0 of the handshake. The credentials then come
// without a request header, and an empty frame accepts them.
func (c *conn) authenticateRaw() (*Session, error) {
	var size uint32
	if err := binary.Read(c.in, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	message, err := c.readLoginBytes(int(size))
	if err != nil {
		return nil, err
	}
	session, err := c.checkCredentials(message)
	if err == nil {
		_, err = c.socket.Write(make([]byte, 4))
	}
	return session, err
}

// passwordOf returns the password or the token in a SASL message, or "" if there is none. User
// names and extensions are ignored.
func passwordOf(mechanism, message string) string {
	if mechanism == mechanismPlain {
		_, rest, _ := strings.Cut(message, "\x00")
		_, password, _ := strings.Cut(rest, "\x00")
		return password
	}

	_, rest, _ := strings.Cut(message, "\x01auth=")
	value, _, _ := strings.Cut(rest, "\x01")
	scheme, token, _ := strings.Cut(value, " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}

func (c *conn) checkCredentials(message []byte) (*Session, error) {
	session, err := c.server.opts.Login(passwordOf(c.mechanism, string(message)))
	switch {
	case errors.Is(err, ErrBusy):
		c.server.warn(&c.log, "busy").Err(err).Msg("closing a Kafka connection")
	case err != nil:
		c.server.opts.Failures.Fail(c.reading, c.socket.RemoteAddr().String(), service.CredentialsError(err).LogText())
	}
	return session, err
}

// lifetimeMillis returns the time within which the client should authenticate again on this
// connection (KIP-368), or 0 if it need not.
//
// The new token waits behind the client's earlier requests. If the old token expired meanwhile, the
// connection would be closed, and records with acks=0 would be lost. So the client is told only
// half of the time that is left. If it has no new token by then, it sends the old token again.
func (c *conn) lifetimeMillis(session *Session) int64 {
	if c.mechanism != mechanismBearer || session.Expires.IsZero() {
		return 0
	}
	return max(session.Expires.Sub(c.server.opts.Now()).Milliseconds()/2, 1)
}

const unexpectedLogin = "SASL while authentication is off, or a second login without OAUTHBEARER"

// repeatHandshake answers SaslHandshake after the login.
func (c *conn) repeatHandshake(_ *service.Call, req *kmsg.SASLHandshakeRequest) (kmsg.Response, error) {
	resp := req.ResponseKind().(*kmsg.SASLHandshakeResponse)
	if c.mechanism != mechanismBearer || req.Mechanism != mechanismBearer || req.Version == 0 {
		c.logUnsupported("SaslHandshake", unexpectedLogin)
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return resp, nil
	}
	resp.SupportedMechanisms = []string{mechanismBearer}
	return resp, nil
}

// reauthenticate answers SaslAuthenticate after the login, and replaces the session. The request is
// held alone, so all earlier requests are answered, and all later requests use the new session.
//
// A refusal closes the connection without a response, because clients take an error code for fatal.
// The client then logs in on a new connection, where it succeeds or learns the reason.
func (c *conn) reauthenticate(call *service.Call, req *kmsg.SASLAuthenticateRequest) (kmsg.Response, error) {
	if c.mechanism != mechanismBearer {
		c.logUnsupported("SaslAuthenticate", unexpectedLogin)
		return unsupportedVersion(req)
	}
	if len(req.SASLAuthBytes) > maxLoginBytes {
		return nil, malformed("credentials of %d bytes, at most %d are allowed", len(req.SASLAuthBytes), maxLoginBytes)
	}
	session, err := c.checkCredentials(req.SASLAuthBytes)
	if err != nil {
		return nil, err
	}

	c.sessionMu.Lock()
	defer c.sessionMu.Unlock()
	old := c.session
	if session.Tenant != old.Tenant || session.Subject != old.Subject || session.Operator != old.Operator {
		session.end()
		return nil, errors.New("the new token has another tenant or subject")
	}
	old.end()
	c.session = session
	c.setClient(session.Principal)

	resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
	resp.SessionLifetimeMillis = c.lifetimeMillis(session)
	return resp, nil
}

// keepSession renews the session until the connection is closed. If the credentials lapse,
// keepSession closes the connection.
func (c *conn) keepSession() error {
	for retry.Sleep(c.open, renewInterval) == nil {
		if err := c.renewSession(); err != nil {
			c.close()
			return fmt.Errorf("the credentials are no longer valid: %w", err)
		}
	}
	return nil
}

func (c *conn) renewSession() error {
	c.sessionMu.Lock()
	defer c.sessionMu.Unlock()
	principal, err := c.session.Renew()
	if err == nil {
		c.setClient(principal)
	}
	return err
}

func (s *Session) end() {
	if s.End != nil {
		s.End()
	}
}
