package jwtauth

import (
	"cmp"
	"fmt"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"queen/internal/base/secret"
)

// Signer makes tokens with one role, for a Verifier that has the same secret.
type Signer struct {
	Algorithm        string // HS256, HS384 or HS512
	Secret           secret.String
	Issuer, Audience string // left out if empty
	RoleClaim, Role  string
	Queues           []string // see service.NewQueueSet; nil allows all queues
	QueuesClaim      string   // as in Options
}

// Sign returns a token for a subject of at most 255 bytes. The token has no iat claim, so a broker whose
// clock is behind accepts it too.
func (s Signer) Sign(subject string, expires time.Time) (secret.String, error) {
	method, ok := jwt.GetSigningMethod(s.Algorithm).(*jwt.SigningMethodHMAC)
	switch {
	case !ok:
		return "", fmt.Errorf("the algorithm %s does not use a shared secret", s.Algorithm)
	case len(subject) > maxSubjectBytes:
		return "", fmt.Errorf("the subject has %d bytes, and may have %d", len(subject), maxSubjectBytes)
	}

	claims := jwt.MapClaims{"sub": subject, "exp": expires.Unix(), s.RoleClaim: s.Role}
	if s.Issuer != "" {
		claims["iss"] = s.Issuer
	}
	if s.Audience != "" {
		claims["aud"] = s.Audience
	}
	if s.Queues != nil {
		claims[cmp.Or(s.QueuesClaim, defaultQueuesClaim)] = s.Queues
	} else if s.QueuesClaim != "" {
		claims[s.QueuesClaim] = []string{"*"}
	}

	token, err := jwt.NewWithClaims(method, claims).SignedString([]byte(s.Secret.Reveal()))
	return secret.String(token), err
}
