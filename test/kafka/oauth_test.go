package kafka

import (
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

	const login = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLogin"
	t.Setenv("JDK_JAVA_OPTIONS", "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls="+provider.URL)
	common := []string{bootstrap(addr), "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=OAUTHBEARER",
		"sasl.oauthbearer.token.endpoint.url=" + provider.URL}
	settings := map[string][]string{
		java.name: with(common, "sasl.login.callback.handler.class="+login+"CallbackHandler",
			"sasl.jaas.config="+login+"Module required;", "sasl.oauthbearer.client.credentials.client.id=billing",
			"sasl.oauthbearer.client.credentials.client.secret=s"),
		librdkafka.name: with(common, "sasl.oauthbearer.method=oidc", "sasl.oauthbearer.client.id=billing",
			"sasl.oauthbearer.client.secret=s"),
	}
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
