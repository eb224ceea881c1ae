package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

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
	mechanism     = "PLAIN"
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
		switch req := req.(type) {
		case *kmsg.ApiVersionsRequest:
			if err := c.writeLoginResponse(h, apiVersions(req)); err != nil {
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
	reason := h.name() + " before authentication: the client must use SASL/PLAIN"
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
	resp.SupportedMechanisms = []string{mechanism}
	if req.Mechanism != mechanism {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		c.logUnsupported(h.name(), "a SASL mechanism other than PLAIN")
		return nil, errors.Join(errors.New("unsupported SASL mechanism"), c.writeLoginResponse(h, resp))
	}
	if err := c.writeLoginResponse(h, resp); err != nil {
		return nil, err
	}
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

// checkCredentials checks a message of the mechanism PLAIN (RFC 4616). Only the password counts.
func (c *conn) checkCredentials(message []byte) (*Session, error) {
	var password string
	fields := bytes.SplitN(message, []byte{0}, 3)
	if len(fields) == 3 {
		password = string(fields[2])
	}
	session, err := c.server.opts.Login(password)
	switch {
	case errors.Is(err, ErrBusy):
		c.server.warn(&c.log, "busy").Err(err).Msg("closing a Kafka connection")
	case err != nil:
		c.server.opts.Failures.Fail(c.reading, c.socket.RemoteAddr().String(), err.Error())
	}
	return session, err
}

// keepSession renews the session until the connection is closed, and then ends the session. If the
// credentials lapse, keepSession closes the connection.
func (c *conn) keepSession(session *Session) error {
	defer session.end()
	for retry.Sleep(c.open, renewInterval) == nil {
		principal, err := session.Renew()
		if err != nil {
			c.close()
			return fmt.Errorf("the credentials are no longer valid: %w", err)
		}
		c.setClient(principal, session.Operator)
	}
	return nil
}

func (s *Session) end() {
	if s.End != nil {
		s.End()
	}
}
