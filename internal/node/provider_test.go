package node

import (
	"crypto/ed25519"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestTokenIsNotRejectedBeforeTheProvidersKeysAreFetched(t *testing.T) {
	t.Parallel()
	provider := httptest.NewServer(http.NotFoundHandler())
	defer provider.Close()
	n := openSecureNode(t, kafkaOn, "JWT_ALGORITHM=auto", "JWT_AUDIENCE=*", "JWT_JWKS_URL="+provider.URL+"?k=hunter2")
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	token := signJWT(t, jwt.SigningMethodEdDSA, key, jwt.MapClaims{"role": "admin", "sub": "me"})

	client := identity{url: n.URL()}.with("Authorization: " + token)
	for _, path := range []string{"/status", "/iceberg/v1/config", "/api/v1/console/overview"} {
		if text := client.expect(t, 503, "GET", path, ""); !strings.Contains(text, "identity provider") {
			t.Errorf("%s: %s", path, text)
		}
	}
	client.expect(t, 200, "GET", "/health", "")

	plain, bearer, renewing := dialKafka(t, n), dialKafka(t, n), dialKafka(t, n)
	plain.roundTrip(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
	plain.send(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte("\x00user\x00" + token)})
	bearer.sendToken(token)
	renewing.useToken(roleToken(t, "admin"))
	renewing.sendToken(token)
	for name, c := range map[string]*rawClient{"PLAIN": plain, "OAUTHBEARER": bearer, "renewal": renewing} {
		if response := c.expectClosed(name); len(response) > 0 {
			t.Errorf("%s got the response %q", name, response)
		}
	}

	metrics := client.expect(t, 200, "GET", "/metrics/prometheus", "")
	for _, port := range []string{"client", "kafka"} {
		if !strings.Contains(metrics, `queen_auth_failures_total{port="`+port+`"} 0`) {
			t.Errorf("the %s port has counted a failed authentication", port)
		}
	}
	if !strings.Contains(metrics, "\nqueen_jwks_unavailable 1") {
		t.Error("the metrics do not show the problem")
	}
	overview := withRole(t, n, "admin").expect(t, 200, "GET", "/api/v1/console/overview", "")
	if !strings.Contains(overview, "jwks_unavailable") || !strings.Contains(overview, "status 404") {
		t.Errorf("overview: %s", overview)
	}
}

func TestOnlyTheLogSaysWhichClaimWasExpected(t *testing.T) {
	t.Parallel()
	now := time.Now()
	n, logs := openNodeWithClock(t, t.TempDir(), func() time.Time { return now }, kafkaOn, "QUEEN_LOG_LEVEL=info",
		"JWT_ENABLED=true", "JWT_SECRET="+jwtSecret, "JWT_ISSUER=our-issuer", "JWT_AUDIENCE=our-audience",
		"JWT_ROLE_READ_WRITE=our-role")
	sign := func(secret, claim string, value any) string {
		claims := jwt.MapClaims{"iss": "our-issuer", "aud": "our-audience"}
		claims[claim] = value
		return signJWT(t, jwt.SigningMethodHS256, []byte(secret), claims)
	}
	use := func(token string, status int) {
		text := identity{url: n.URL()}.with("Authorization: "+token).expect(t, status, "POST", "/api/v1/configure", "")
		if strings.Contains(text, "our-") {
			t.Errorf("the response reveals a setting: %s", text)
		}
		c := dialKafka(t, n)
		if c.login(token) == "ok" {
			c.create(newTopic("orders", 1))
		}
	}

	use(sign("another secret", "aud", "forged"), 401)
	use(sign(jwtSecret, "iss", "other"), 401)
	use(sign(jwtSecret, "aud", []string{"account"}), 401)
	use(sign(jwtSecret, "roles", []string{"guest"}), 403)
	for range 10 {
		use(sign(jwtSecret, "aud", strings.Repeat("x", 5000)), 401)
	}

	log := strings.ReplaceAll(logs.String(), `\"`, `"`)
	checkNoSecret(t, "the log", log)
	for _, c := range []struct {
		text    string
		perPort int
	}{
		{"forged", 0},
		{`iss is "other", and JWT_ISSUER is "our-issuer"`, 1},
		{`aud is ["account"], and JWT_AUDIENCE is "our-audience"`, 1},
		{`role is missing, roles is ["guest"], and the request needs the role "our-role"`, 1},
		{`aud is "` + strings.Repeat("x", 199) + ", and", 2}, // the rest of a burst of 5 lines
	} {
		if strings.Count(log, c.text) != 2*c.perPort {
			t.Errorf("want %d lines per port with %s in:\n%s", c.perPort, c.text, log)
		}
	}
}
