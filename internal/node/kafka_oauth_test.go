package node

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/oauth"

	"queen/internal/testutil/rounds"
)

// sendToken authenticates with SASL/OAUTHBEARER, and does not wait for the result.
func (c *rawClient) sendToken(token string) kmsg.Request {
	c.t.Helper()
	handshake := c.roundTrip(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "OAUTHBEARER"})
	c.expect("SASL handshake", outcome(handshake.(*kmsg.SASLHandshakeResponse).ErrorCode, "ok"), "ok")
	message := "n,a=ignored,\x01xauth=1\x01auth=bearer " + token + "\x01\x01"
	request := &kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte(message)}
	c.send(request)
	return request
}

// useToken has the lifetime of the session as its result.
func (c *rawClient) useToken(token string) string {
	c.t.Helper()
	response := c.receive(c.sendToken(token)).(*kmsg.SASLAuthenticateResponse)
	return outcome(response.ErrorCode, time.Duration(response.SessionLifetimeMillis)*time.Millisecond)
}

func TestKafkaClientRenewsItsToken(t *testing.T) {
	t.Parallel()
	var now atomic.Int64
	now.Store(time.Now().Unix())
	n, _ := openNodeWithClock(t, t.TempDir(), func() time.Time { return time.Unix(now.Load(), 0) },
		kafkaOn, "JWT_ENABLED=true", "JWT_SECRET="+jwtSecret, "JWT_CLOCK_SKEW=0")
	sign := func(subject, role string, seconds int64) string {
		claims := jwt.MapClaims{"sub": subject, "role": role, "exp": now.Load() + seconds}
		return signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), claims)
	}

	// With tokens of a second, franz-go authenticates before each request.
	var token atomic.Value
	token.Store(sign("me", "write-only", 1))
	client := newKafkaClient(t, n, kgo.SASL(oauth.Oauth(func(context.Context) (oauth.Auth, error) {
		return oauth.Auth{Token: token.Load().(string)}, nil
	})))
	produceRecords(t, client, "orders", kgo.StringRecord("a"))
	token.Store(sign("you", "write-only", 1))
	produceRecords(t, client, "orders", kgo.StringRecord("b"))
	token.Store(sign("you", "read-only", 1))
	err := client.ProduceSync(kafkaContext(t), &kgo.Record{Topic: "orders"}).FirstErr()
	if !errors.Is(err, kerr.TopicAuthorizationFailed) {
		t.Errorf("produce after the role was taken away: %v", err)
	}

	renewed, lapsing := dialKafka(t, n), dialKafka(t, n)
	renewed.expect("first token", renewed.useToken(sign("me", "write-only", 2)), "1s")
	renewed.expect("longer token", renewed.useToken(sign("me", "read-only", 60)), "30s")
	lapsing.expect("first token", lapsing.useToken(sign("me", "admin", 60)), "30s")
	lapsing.expect("shorter token", lapsing.useToken(sign("me", "admin", 2)), "1s")
	now.Add(2)
	lapsing.expectClosed("an expired token")
	renewed.expect("after the first token has expired", renewed.fetch("orders", 0), "a b")
	renewed.expect("a login with an expired token", dialKafka(t, n).useToken(sign("me", "admin", 0)), loginFailed)
}

func TestKafkaConnectionKeepsItsIdentity(t *testing.T) {
	t.Parallel()
	f, _ := openAllPorts(t, kafkaOn)
	acme, _ := f.Provision("acme")
	globex, _ := f.Provision("globex")
	me := roleToken(t, "admin")
	you := signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), jwt.MapClaims{"role": "admin", "sub": "you"})
	for name, tokens := range map[string][2]string{
		"another subject": {me, you}, "another tenant": {acme, globex}, "an invalid token": {me, "hunter2"},
	} {
		c := dialKafka(t, f.node)
		c.expect("login", c.useToken(tokens[0]), "0s")
		c.expect("the same token", c.useToken(tokens[0]), "0s")
		c.sendToken(tokens[1])
		c.expect(name, string(c.expectClosed(name)), "")
	}
}

func TestKafkaConnectionOutlastsAnOutageButNotItsKey(t *testing.T) {
	t.Parallel()
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	var now, fetches atomic.Int64
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		switch fetches.Add(1) {
		case 1:
			fmt.Fprintf(w, `{"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`,
				base64.RawURLEncoding.EncodeToString(key[32:]))
		case 2:
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			fmt.Fprint(w, `{"keys":[]}`)
		}
	}))
	defer provider.Close()

	now.Store(time.Now().Unix())
	n, _ := openNodeWithClock(t, t.TempDir(), func() time.Time { return time.Unix(now.Load(), 0) },
		kafkaOn, "JWT_ENABLED=true", "JWT_ALGORITHM=EdDSA", "JWT_AUDIENCE=*", "JWT_JWKS_URL="+provider.URL)
	c := loginKafka(t, n, signJWT(t, jwt.SigningMethodEdDSA, key, jwt.MapClaims{"role": "admin"}))

	// Only a connection that has survived the outage can cause the third fetch.
	waitUntil(t, "the token is verified twice more", func() bool {
		now.Add(60)
		return fetches.Load() >= 3
	})
	c.expectClosed("a token whose key was removed")
}

func TestKafkaMemberThatLosesATopicLeavesItsGroup(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	n := openSecureNode(t, kafkaOn)
	admin := loginKafka(t, n, roleToken(t, "admin"))
	admin.mustCreate("b", 1)
	limitedTo := func(queues string) string {
		claims := jwt.MapClaims{"role": "consume", "sub": "me", "queues": queues}
		return signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), claims)
	}

	for _, group := range []string{"renewed", "reconnected", "rejoining"} {
		c := dialKafka(t, n)
		c.useToken(roleToken(t, "consume"))
		join := joinRequest(group, "")
		join.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{"a", "b"}}).AppendTo(nil)
		member := c.join(join)
		c.expect("sync", c.sync(group, member, 1, "p"), "p")
		heartbeat := func() string {
			response := c.roundTrip(&kmsg.HeartbeatRequest{Group: group, MemberID: member, Generation: 1})
			return outcome(response.(*kmsg.HeartbeatResponse).ErrorCode, "ok")
		}

		c.useToken(limitedTo("a,b"))
		c.expect("with both topics", heartbeat(), "ok")

		if group == "reconnected" {
			c = dialKafka(t, n)
		}
		c.useToken(limitedTo("a"))
		if group == "rejoining" {
			c.expect(group, c.join(joinRequest(group, member)), "UNKNOWN_MEMBER_ID")
		} else {
			c.expect(group, heartbeat(), "UNKNOWN_MEMBER_ID")
		}
		admin.expect(group, admin.describeGroup(group), "Dead 0")
		c.expect("a new join", c.join(join), groupDenied)
	}
}
