// Package jwtauth verifies JSON Web Tokens and maps their roles to the access levels of the API.
//
// A token cannot choose how it is verified. The token's algorithm must be among the configured
// algorithms. An HMAC is checked only with the shared secret. Keys and URLs in the token's header
// are ignored.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package jwtauth

import (
	"context"
	"crypto"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/rs/zerolog"

	"queen/broker/service"
	"queen/internal/base/secret"
	"queen/stages/record"
)

// Error is the reason why a token was rejected, in the words that clients expect. The text never
// contains a part of the token.
type Error string

func (e Error) Error() string { return string(e) }

// The reasons why Verify rejects a token.
const (
	ErrMalformed    Error = "Bad token header"
	ErrAlgorithm    Error = "Unsupported token algorithm"
	ErrUnknownKey   Error = "Unknown key ID"
	ErrSignature    Error = "Invalid token signature"
	ErrExpired      Error = "Token has expired"
	ErrNotYetValid  Error = "Token not yet valid"
	ErrIssuedFuture Error = "Token issued in the future"
	ErrTimeRange    Error = "Token exp, nbf or iat is out of range"
	ErrIssuer       Error = "Invalid token issuer"
	ErrAudience     Error = "Invalid token audience"
	ErrSubject      Error = "Token subject is longer than 255 bytes"
	ErrQueues       Error = "Token's list of queues is not a valid list of names and patterns"
)

// maxSubjectBytes is OpenID Connect's limit. The subject is stored with every pushed record.
const maxSubjectBytes = 255

// defaultQueuesClaim limits a token to some queues, unless Options.QueuesClaim names another claim.
const defaultQueuesClaim = "queues"

// verifyInterval is how long a connection or a request may rely on one verification of its token.
const verifyInterval = time.Minute

// maxTimeClaim is the largest magnitude of exp, nbf and iat, in seconds.
const maxTimeClaim = 1 << 62

// Options configures a Verifier. Now is required.
type Options struct {
	Algorithms     []string         // accepted values of alg
	Secret         secret.String    // for HMAC; may be unset
	PreviousSecret secret.String    // is accepted like Secret; may be unset
	PublicKey      crypto.PublicKey // *rsa.PublicKey, *ecdsa.PublicKey, ed25519.PublicKey or nil
	JWKSURL        string           // provides further public keys; may be empty

	Issuer, Audience string        // not checked if empty
	ClockSkew        time.Duration // tolerance for exp, nbf and iat

	RoleClaims []string                  // claims that hold roles; see findClaim and hasRole
	Roles      map[service.Access]string // the role that grants each level
	// QueuesClaim is the claim that every token but an admin's needs to use queues; see findClaim. If
	// it is empty, the claim is queues, and is optional.
	QueuesClaim string

	Now func() time.Time
	Log zerolog.Logger
}

// Verifier verifies tokens. It is safe for concurrent use.
type Verifier struct {
	opts   Options
	parser *jwt.Parser
	jwks   *keyCache // nil without a URL, or if only HMAC is accepted
}

// New returns a Verifier, and fetches the JWKS if a URL is set. A failed fetch is logged, and
// retried by Run, so that a node can start while the identity provider is down.
func New(opts Options) *Verifier {
	v := &Verifier{
		opts: opts,
		// Without WithJSONNumber, "exp":0 could be taken for a missing claim.
		parser: jwt.NewParser(jwt.WithJSONNumber(), jwt.WithIssuedAt(),
			jwt.WithLeeway(opts.ClockSkew), jwt.WithTimeFunc(opts.Now)),
	}
	needsPublicKey := func(alg string) bool { return !strings.HasPrefix(alg, "HS") }
	if opts.JWKSURL != "" && slices.ContainsFunc(opts.Algorithms, needsPublicKey) {
		v.jwks = newKeyCache(opts)
	}
	return v
}

// Run returns once the JWKS has been fetched or ctx has ended. From then on, Verify keeps the keys current.
func (v *Verifier) Run(ctx context.Context) {
	if v.jwks != nil {
		v.jwks.retryFirstFetch(ctx)
	}
}

// Problem returns why the JWKS has never been fetched, or "".
func (v *Verifier) Problem() string {
	if v.jwks == nil || v.jwks.current.Load() != nil {
		return ""
	}
	return fmt.Sprintf("%.500v", *v.jwks.lastError.Load())
}

// Verify returns the caller that a token identifies, in the default tenant. A valid token without a
// known role has no access level. Every error matches an Error, or is service.ErrNoKeys.
func (v *Verifier) Verify(text string) (service.Principal, error) {
	token, err := v.parser.Parse(text, v.configuredKey)
	wrongKey := errors.Is(err, ErrUnknownKey) || errors.Is(err, jwt.ErrTokenSignatureInvalid)
	if wrongKey && v.jwks != nil && !isHMAC(token) {
		token, err = v.parser.Parse(text, v.jwks.find)
	}
	if (err == nil || errors.Is(err, jwt.ErrTokenInvalidClaims)) && !hasPlausibleTimes(token) {
		err = ErrTimeRange
	}
	if err != nil {
		return service.Principal{}, translateError(err)
	}

	claims := token.Claims.(jwt.MapClaims)
	p := service.Principal{Tenant: record.DefaultTenant, VerifyAt: v.opts.Now().Add(verifyInterval)}
	if exp, _ := claims.GetExpirationTime(); exp != nil { // the parser has checked its type
		p.Expires = exp.Add(v.opts.ClockSkew)
		if p.Expires.Before(p.VerifyAt) {
			p.VerifyAt = p.Expires
		}
	}
	switch sub := claims["sub"].(type) {
	case string:
		p.Subject = sub
	case json.Number:
		p.Subject = sub.String()
	}

	switch {
	case v.opts.Issuer != "" && claims["iss"] != v.opts.Issuer:
		return service.Principal{}, claimError(ErrIssuer, claims, "iss", "JWT_ISSUER", v.opts.Issuer)
	case v.opts.Audience != "" && !claimContains(claims["aud"], v.opts.Audience):
		return service.Principal{}, claimError(ErrAudience, claims, "aud", "JWT_AUDIENCE", v.opts.Audience)
	case len(p.Subject) > maxSubjectBytes:
		return service.Principal{}, ErrSubject
	}

	for level, role := range v.opts.Roles {
		if slices.ContainsFunc(v.opts.RoleClaims, func(name string) bool { return hasRole(claims, name, role) }) {
			p.Levels = append(p.Levels, level)
		}
	}
	slices.Sort(p.Levels)
	p.DescribeRoles = v.rolesDescriber(claims)

	if err := v.limitToQueues(&p, claims); err != nil {
		return service.Principal{}, ErrQueues
	}
	return p, nil
}

func claimError(reason Error, claims jwt.MapClaims, name, setting, want string) error {
	detail := fmt.Sprintf("%s, and %s is %q", describeClaim(claims, name), setting, want)
	return &service.ClaimError{Err: reason, Detail: detail}
}

// rolesDescriber returns a token's Principal.DescribeRoles. One Kafka request can be denied for each of
// 10,000 topics, so the claims are encoded only once.
func (v *Verifier) rolesDescriber(claims jwt.MapClaims) func(service.Access) string {
	found := sync.OnceValue(func() string {
		var texts []string
		for _, name := range v.opts.RoleClaims {
			texts = append(texts, describeClaim(claims, name))
		}
		return strings.Join(slices.Compact(texts), ", ")
	})

	return func(level service.Access) string {
		roles := v.opts.Roles
		text := fmt.Sprintf("%s, and the request needs the role %q", found(), roles[level])
		if level == service.AccessReadOnly { // a Kafka client without a role gets no further than reading metadata
			text += fmt.Sprintf(" (a consumer needs %q, and a producer %q)",
				roles[service.AccessConsume], roles[service.AccessWriteOnly])
		}
		return text
	}
}

// describeClaim shows a claim of a correctly signed token for the log, on one line of limited length.
func describeClaim(claims jwt.MapClaims, path string) string {
	claim := findClaim(claims, path)
	if claim == nil {
		return path + " is missing"
	}
	text, _ := json.Marshal(claim) // the claim was parsed from JSON
	return fmt.Sprintf("%s is %.200s", path, text)
}

// limitToQueues applies the claim that lists a token's queues to p, which has the levels of its roles.
func (v *Verifier) limitToQueues(p *service.Principal, claims jwt.MapClaims) (err error) {
	if name := v.opts.QueuesClaim; name != "" {
		if claim := findClaim(claims, name); claim != nil {
			p.Queues, err = parseQueues(claim)
			if p.Queues.Claim() == `["*"]` {
				p.Queues = nil
			}
			return err
		}

		if !p.Allows(service.AccessAdmin) {
			if len(p.Levels) > 0 {
				p.DescribeRoles = nil // the roles are not the cause of a denial
			}
			readsMetrics := p.Allows(service.AccessMetrics)
			p.Levels = nil
			if readsMetrics {
				p.Levels = []service.Access{service.AccessMetrics}
			}
			p.Denial = fmt.Sprintf(`the token lacks the claim %s: list its queues there, or "*" for all`, name)
			return nil
		}
	}

	// This also holds with QueuesClaim, which must not lift the limit of an admin's older token.
	if claim, limited := claims[defaultQueuesClaim]; limited {
		p.Queues, err = parseQueues(claim)
	}
	return err
}

// configuredKey checks the header of a token and returns the secret or the public key for that
// token.
func (v *Verifier) configuredKey(token *jwt.Token) (any, error) {
	switch {
	case !slices.Contains(v.opts.Algorithms, token.Method.Alg()), isHMAC(token) && !v.opts.Secret.Set():
		return nil, ErrAlgorithm
	case token.Header["crit"] != nil: // no extension is supported (RFC 7515, section 4.1.11)
		return nil, ErrMalformed
	case isHMAC(token) && v.opts.PreviousSecret.Set():
		keys := []jwt.VerificationKey{[]byte(v.opts.Secret.Reveal()), []byte(v.opts.PreviousSecret.Reveal())}
		return jwt.VerificationKeySet{Keys: keys}, nil
	case isHMAC(token):
		return []byte(v.opts.Secret.Reveal()), nil
	case v.opts.PublicKey == nil:
		return nil, ErrUnknownKey
	}
	return v.opts.PublicKey, nil
}

// hasPlausibleTimes reports whether exp, nbf and iat fit into a time.Time. The parser lets them
// overflow, and then "nbf":1e30 can turn into a time in the past.
func hasPlausibleTimes(token *jwt.Token) bool {
	for _, name := range []string{"exp", "nbf", "iat"} {
		number, _ := token.Claims.(jwt.MapClaims)[name].(json.Number)
		seconds, _ := number.Float64() // infinite if the claim is too large, and 0 if it is missing
		if math.Abs(seconds) > maxTimeClaim {
			return false
		}
	}
	return true
}

func isHMAC(token *jwt.Token) bool {
	_, ok := token.Method.(*jwt.SigningMethodHMAC)
	return ok
}

// parseQueues parses a list of strings. Some providers can only send a string, which then has
// entries between commas, or the list as JSON.
func parseQueues(claim any) (*service.QueueSet, error) {
	var entries []string
	switch claim := claim.(type) {
	case string:
		if !strings.HasPrefix(strings.TrimSpace(claim), "[") {
			entries = strings.Split(claim, ",")
		} else if err := json.Unmarshal([]byte(claim), &entries); err != nil {
			return nil, err
		}
	case []any:
		for _, value := range claim {
			entry, ok := value.(string)
			if !ok {
				return nil, ErrQueues
			}
			entries = append(entries, entry)
		}
	default:
		return nil, ErrQueues
	}

	for i, entry := range entries {
		entries[i] = strings.TrimSpace(entry)
	}
	if err := CheckExclusions(entries); err != nil {
		return nil, err
	}
	return service.NewQueueSet(entries)
}

// joinedExclusion matches an entry that joins an exclusion with something else, such as "!a b" or "a,!b".
var joinedExclusion = regexp.MustCompile(`^!.*[\s\pZ,;!]|[\s\pZ,;]!`)

// CheckExclusions fails if an entry of a token's queues looks like a mistyped exclusion, which would exclude
// nothing. The error is the rest of a sentence that begins with the source of the entries.
func CheckExclusions(entries []string) error {
	if i := slices.IndexFunc(entries, joinedExclusion.MatchString); i >= 0 {
		return fmt.Errorf("has %.80q: give each exclusion an entry of its own, and write * for a space", entries[i])
	}
	return nil
}

// findClaim returns the claim at a path such as resource_access.queen.roles, or nil. A dot may also be part
// of a name, as in https://example.com/roles.
func findClaim(claims map[string]any, path string) any {
	claim := claims[path]
	for i := 0; i < len(path) && claim == nil; i++ {
		nested, ok := claims[path[:i]].(map[string]any)
		if ok && path[i] == '.' {
			claim = findClaim(nested, path[i+1:])
		}
	}
	return claim
}

// hasRole reports whether the claim at a path grants a role. Spaces separate roles only in OAuth's
// scope (RFC 8693, section 4.2), which some providers call scp. Elsewhere, "billing admin" must not
// pass for "admin".
func hasRole(claims map[string]any, path, role string) bool {
	claim := findClaim(claims, path)
	text, isText := claim.(string)
	if isText && (path == "scope" || path == "scp") {
		return slices.Contains(strings.Fields(text), role)
	}
	return claimContains(claim, role)
}

// claimContains reports whether a claim is the string want, or a list that contains it.
func claimContains(claim any, want string) bool {
	list, _ := claim.([]any)
	return claim == want || slices.Contains(list, any(want))
}

// translateError converts an error of the parser.
func translateError(err error) error {
	var own Error
	switch {
	case errors.As(err, &own):
		return own
	case errors.Is(err, service.ErrNoKeys):
		return service.ErrNoKeys
	case errors.Is(err, jwt.ErrTokenUnverifiable):
		return ErrAlgorithm
	case errors.Is(err, jwt.ErrTokenSignatureInvalid):
		return ErrSignature
	case errors.Is(err, jwt.ErrTokenExpired):
		return ErrExpired
	case errors.Is(err, jwt.ErrTokenNotValidYet):
		return ErrNotYetValid
	case errors.Is(err, jwt.ErrTokenUsedBeforeIssued):
		return ErrIssuedFuture
	}
	return ErrMalformed
}
