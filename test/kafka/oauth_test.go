package kafka

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"queen/test/harness"
)

// oauthSettings returns, for each client's name, the settings with which it gets its tokens from tokenURL.
func oauthSettings(t *testing.T, addr, tokenURL string) map[string][]string {
	const login = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLogin"
	t.Setenv("JDK_JAVA_OPTIONS", "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls="+tokenURL)
	common := []string{bootstrap(addr), "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=OAUTHBEARER",
		"sasl.oauthbearer.token.endpoint.url=" + tokenURL}
	return map[string][]string{
		java.name: with(common, "sasl.login.callback.handler.class="+login+"CallbackHandler",
			"sasl.jaas.config="+login+"Module required;", "sasl.oauthbearer.client.credentials.client.id=billing",
			"sasl.oauthbearer.client.credentials.client.secret=s"),
		librdkafka.name: with(common, "sasl.oauthbearer.method=oidc", "sasl.oauthbearer.client.id=billing",
			"sasl.oauthbearer.client.secret=s"),
	}
}

func TestClientsKeepWorkingWhileTheirTokensExpire(t *testing.T) {
	const secret = "a-secret-of-the-test-with-32-bytes"
	const lifetime, skew = 8, 6       // seconds
	const lapse = lifetime + skew + 2 // by then, Queen has noticed the expiry

	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		now := time.Now().Unix()
		claims := jwt.MapClaims{"sub": "billing", "role": "read-write", "iat": now, "exp": now + lifetime}
		token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(secret)) // HMAC cannot fail
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"access_token":%q}`, token)
	}))
	defer provider.Close()

	node, env := listener(t, harness.Env{"JWT_ENABLED": "true", "JWT_SECRET": secret})
	proxy := newProxy(false)
	addr := proxy.listen(t, node)
	harness.StartBroker(t, t.TempDir(),
		env.With("JWT_CLOCK_SKEW", fmt.Sprint(skew), "QUEEN_KAFKA_ADVERTISED_ADDR", addr))

	settings := oauthSettings(t, addr, provider.URL)
	start := func(c client, onLine func(string), args ...string) *process {
		return c.follow(t, onLine, with(args, settings[c.name]...)...)
	}

	// Each producer has its own partition, and each member has its own group.
	const partitions, perSecond = 4, 200
	records := orders(partitions*perSecond*lapse, partitions)
	start(librdkafka, nil, "create", "orders", fmt.Sprint(partitions)).finish(t)

	var producers, members []*process
	var read [2][]string
	var count atomic.Int64
	for i, c := range []client{java, librdkafka} {
		for _, acks := range []string{"acks=all", "acks=0"} {
			producers = append(producers, start(c, nil, "produce", "orders", acks, "retries=0", "linger.ms=0"))
		}
		members = append(members, start(c, func(line string) {
			if !strings.HasPrefix(line, "assigned") && !strings.HasPrefix(line, "committed") {
				read[i] = append(read[i], line)
				count.Add(1)
			}
		}, "member", "orders", "group.id="+c.name, "auto.offset.reset=earliest"))
	}

	for round := range slices.Chunk(records, partitions) {
		if round[0] == records[len(records)-partitions] {
			used := proxy.count(event{topic: "orders", kind: "first"})
			if used != len(producers) {
				t.Fatalf("%d busy producers used %d connections, which can lose records", len(producers), used)
			}
			<-time.After(lapse * time.Second) // a token also expires while its producer is idle
		}

		for i, p := range producers {
			p.send(round[i : i+1])
			p.waitForLines(t, 1) // the client has logged in, and has not failed
		}
		<-time.After(time.Second / perSecond)
	}

	harness.Eventually(t, 30*time.Second, func() (bool, string) {
		return int(count.Load()) >= 2*len(records), fmt.Sprintf("read %d of %d records", count.Load(), 2*len(records))
	})
	for _, p := range slices.Concat(producers, members) {
		p.finish(t)
	}
	mustMatch(t, "java read", read[0], records)
	mustMatch(t, "librdkafka read", read[1], records)
}

func TestConsumersOutlastARestartWhileTheProviderIsDown(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	now := time.Now().Unix()
	claims := jwt.MapClaims{"sub": "billing", "role": "admin", "iat": now, "exp": now + 3600}
	token, err := jwt.NewWithClaims(jwt.SigningMethodEdDSA, claims).SignedString(key)
	check(t, err)

	var down atomic.Bool
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if down.Load() {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"access_token":%q,"keys":[{"kty":"OKP","crv":"Ed25519","x":%q}]}`,
			token, base64.RawURLEncoding.EncodeToString(key[32:]))
	}))
	defer provider.Close()

	addr, env := listener(t, harness.Env{
		"JWT_ENABLED": "true", "JWT_ALGORITHM": "auto", "JWT_AUDIENCE": "*", "JWT_JWKS_URL": provider.URL,
	})
	b := harness.StartBroker(t, t.TempDir(), env)
	settings := oauthSettings(t, addr, provider.URL)
	records := orders(2, 1)
	librdkafka.produce(t, addr, "orders", records[:1], settings[librdkafka.name]...)

	var members []*process
	var committed [2]atomic.Value
	for i, c := range []client{java, librdkafka} {
		args := []string{"member", "orders", "group.id=" + c.name, "auto.offset.reset=earliest"}
		members = append(members, c.follow(t, func(line string) {
			if offset, ok := strings.CutPrefix(line, "committed 0 "); ok {
				committed[i].Store(offset)
			}
		}, with(args, settings[c.name]...)...))
	}
	waitForCommits := func(want string) {
		harness.Eventually(t, time.Minute, func() (bool, string) {
			first, second := committed[0].Load(), committed[1].Load()
			return first == want && second == want, fmt.Sprintf("committed %v and %v, want %s", first, second, want)
		})
	}
	waitForCommits("1")

	down.Store(true)
	b.Kill()
	b = harness.StartBroker(t, b.Dir, env)
	code, out := harness.RunCommand(t, "status", "--broker", b.URL, "--token", token)
	if code == 0 || !strings.Contains(out, "identity provider") {
		t.Errorf("queen status exited with %d: %s", code, out)
	}
	harness.Eventually(t, time.Minute, func() (bool, string) {
		return b.Count("cannot fetch JWT_JWKS_URL") > 1 && b.Count("cannot log in now") > 0, "no retry, or no login"
	})

	down.Store(false)
	_, err = b.WaitLine("auth: fetched the identity provider's keys", time.Minute)
	check(t, err)
	librdkafka.produce(t, addr, "orders", records[1:], settings[librdkafka.name]...)
	waitForCommits("2")
	for _, p := range members {
		p.finish(t)
	}
	queen(t, "status", "--broker", b.URL, "--token", token)
}
