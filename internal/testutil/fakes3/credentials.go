package fakes3

import (
	"net/http"
	"strings"
	"time"

	"queen/internal/s3server"
)

// Credentials are the keys that a server accepts.
type Credentials struct{ Access, Secret, Token string }

// SetCredentials makes the server accept only c.
func (s *Server) SetCredentials(c Credentials) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.accepted = &c
}

// maxSkew is how far the date of a request may be from the server's clock.
const maxSkew = 15 * time.Minute

// authenticate checks a request's date, credentials and signature, where configured.
func (s *Server) authenticate(r *http.Request, bodyHash string) error {
	if s.opts.Now != nil {
		date, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
		if err != nil || date.Sub(s.opts.Now()).Abs() > maxSkew {
			return s3server.Errorf(http.StatusForbidden, "RequestTimeTooSkewed",
				"The difference between the request time and the current time is too large.")
		}
	}

	s.mu.Lock()
	want := s.accepted
	s.mu.Unlock()
	secret := s.opts.Secret
	if want != nil {
		secret = want.Secret
		switch {
		case !strings.Contains(r.Header.Get("Authorization"), "Credential="+want.Access+"/"):
			return s3server.Errorf(http.StatusForbidden, "InvalidAccessKeyId",
				"The AWS Access Key Id you provided does not exist in our records.")
		case r.Header.Get("X-Amz-Security-Token") != want.Token:
			return s3server.Errorf(http.StatusBadRequest, "ExpiredToken", "The provided token has expired.")
		}
	}

	if secret == "" {
		return nil
	}
	if hash := r.Header.Get(s3server.PayloadHashHeader); hash != bodyHash {
		return s3server.Errorf(http.StatusForbidden, "SignatureDoesNotMatch",
			"x-amz-content-sha256 is %q and not the hash of the body", hash)
	}
	return s3server.CheckSignature(r, secret)
}
