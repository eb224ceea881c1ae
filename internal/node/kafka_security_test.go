package node

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"queen/broker/protocol"
	"queen/internal/testutil/certtest"
	"queen/stages/record"
)

const (
	loginFailed = "SASL_AUTHENTICATION_FAILED"
	topicDenied = "TOPIC_AUTHORIZATION_FAILED"
)

func roleToken(t *testing.T, role string) string {
	return signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), jwt.MapClaims{"role": role, "sub": "me"})
}

func withPassword(password string) kgo.Opt {
	return kgo.SASL(plain.Auth{User: "ignored", Pass: password}.AsMechanism())
}

// createKey creates an API key for a tenant. scopes is the content of a JSON array.
func (f *proxyFixture) createKey(slug, scopes string) (key protocol.CreatedKey) {
	f.T.Helper()
	f.Control("POST", "keys", `{"cluster_id":"`+slug+`","scopes":[`+scopes+`]}`).Expect("201").Decode(&key)
	f.Secrets = append(f.Secrets, key.APIKey)
	return key
}

func TestKafkaClientUsesSASLOverTLS(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Node(t, "127.0.0.1")
	pem, err := os.ReadFile(ca.CA)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	n := openSecureNode(t, kafkaOn, "QUEEN_TLS_CERT="+cert, "QUEEN_TLS_KEY="+key)
	withTLS := kgo.DialTLSConfig(&tls.Config{RootCAs: roots})

	r := kgo.StringRecord("a")
	produceRecords(t, newKafkaClient(t, n, withTLS, withPassword(roleToken(t, "write-only"))), "orders", r)
	checkSameRecords(t, consumeRecords(t, n, "orders", 1, withTLS, withPassword(roleToken(t, "read-only"))),
		[]*kgo.Record{r})

	c := dialKafka(t, n)
	c.send(&kmsg.ApiVersionsRequest{})
	c.expectClosed("a request without TLS")
}

func TestKafkaRequiresAuthentication(t *testing.T) {
	t.Parallel()
	n := openSecureNode(t, kafkaOn)
	admin := loginKafka(t, n, roleToken(t, "admin"))
	admin.mustCreate("orders", 1)

	for name, request := range map[string]kmsg.Request{
		"produce":         produceRequest("orders", 0, encodeBatch(plainBatch("a"))),
		"fetch":           fetchRequest("orders", 0, 0, 0),
		"metadata":        &kmsg.MetadataRequest{Version: 9},
		"create":          createRequest(newTopic("events", 1)),
		"producer id":     &kmsg.InitProducerIDRequest{},
		"a large request": &kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: strings.Repeat("x", 17<<10)},
	} {
		c := dialKafka(t, n)
		c.send(request)
		c.expect(name+" before a login", string(c.expectClosed(name)), "")
	}

	for name, password := range map[string]string{
		"empty":        "",
		"the secret":   jwtSecret,
		"wrong secret": signJWT(t, jwt.SigningMethodHS256, []byte("guess"), jwt.MapClaims{"role": "admin"}),
		"expired":      signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), jwt.MapClaims{"role": "admin", "exp": 1}),
		"an API key":   "qk_live_" + strings.Repeat("A", 43),
	} {
		c := dialKafka(t, n)
		c.expect(name, c.login(password), loginFailed)
		c.expectClosed(name)
	}

	c := dialKafka(t, n)
	handshake := c.roundTrip(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "SCRAM-SHA-256"})
	c.expect("SCRAM", outcome(handshake.(*kmsg.SASLHandshakeResponse).ErrorCode, "ok"), "UNSUPPORTED_SASL_MECHANISM")

	admin.expect("topics", admin.topics(), "orders:1")
	admin.expect("the log", admin.fetch("orders", 0), "")
}

// A retry is compared with the stored records, although its producer may not read them.
func TestKafkaWriteOnlyProducerCanRetry(t *testing.T) {
	t.Parallel()
	f, _ := openAllPorts(t, kafkaOn)
	loginKafka(t, f.node, roleToken(t, "admin")).mustCreate("orders", 1)
	c := loginKafka(t, f.node, roleToken(t, "write-only"))
	c.expect("first batch", c.produce("orders", sequencedBatch(0, 1)), "offset 0")
	c.produceFiveMore(2, 2)
	c.expect("retry", c.produce("orders", sequencedBatch(0, 1)), "offset 0")
}

func TestKafkaEnforcesAccessLevels(t *testing.T) {
	t.Parallel()
	f, _ := openAllPorts(t, kafkaOn)
	tenantAdmin, _ := f.Provision("acme")
	for _, password := range []string{roleToken(t, "admin"), tenantAdmin} {
		loginKafka(t, f.node, password).mustCreate("orders", 1)
	}

	for name, caller := range map[string]struct {
		password    string
		read, write bool
	}{
		"no-role":     {password: roleToken(t, "")},
		"read-only":   {password: roleToken(t, "read-only"), read: true},
		"write-only":  {password: roleToken(t, "write-only"), write: true},
		"read-write":  {password: roleToken(t, "read-write"), read: true, write: true},
		"read-key":    {password: f.createKey("acme", `"read"`).APIKey, read: true},
		"produce-key": {password: f.createKey("acme", `"produce"`).APIKey, write: true},
		"both-key":    {password: f.createKey("acme", `"produce","consume"`).APIKey, read: true, write: true},
	} {
		c := loginKafka(t, f.node, caller.password)
		check := func(request, got string, allowed bool) {
			t.Helper()
			failed := strings.Contains(got, "_") // as in the name of each error
			if (allowed && failed) || (!allowed && got != topicDenied) {
				t.Errorf("%s as %s: got %s", request, name, got)
			}
		}

		check("produce", c.produce("orders", plainBatch("a")), caller.write)
		check("metadata", c.partitions("orders", false), caller.read || caller.write)
		c.partitions("auto-"+name, true) // the lists below show who may create a topic in this way
		check("CreateTopics", c.create(newTopic(name, 1)), caller.read && caller.write)
		check("fetch", c.fetch("orders", 0), caller.read)
		check("ListOffsets", c.listOffset("orders", 0, latestOffset), caller.read)
		check("DescribeConfigs", c.configs("orders"), caller.read)
		check("IncrementalAlterConfigs", c.alter(name, "flush.ms=1"), caller.read && caller.write)
		check("AlterConfigs", c.replace(name, "flush.ms=2"), caller.read && caller.write)
		check("CreatePartitions", c.grow(name, 2), caller.read && caller.write)
		check("DeleteTopics", c.deleteTopics("orders"), false)

		topics := c.topics()
		if strings.Contains(topics, "orders") != caller.read {
			t.Errorf("the topics of %s are %q", name, topics)
		}
	}

	for password, want := range map[string]string{
		roleToken(t, "admin"): "auto-read-write:1 auto-write-only:1 orders:1 read-write:2",
		tenantAdmin:           "auto-both-key:1 auto-produce-key:1 both-key:2 orders:1",
	} {
		c := loginKafka(t, f.node, password)
		c.expect("topics", c.topics(), want)
		c.expect("the records of the two writers", c.fetch("orders", 0), "a a")
		c.expect("DeleteTopics", c.deleteTopics("orders"), "ok")
	}
}

func TestOnlyAnAdministratorEndsTheRuleForADeletedCompactedTopic(t *testing.T) {
	t.Parallel()
	f, _ := openAllPorts(t, kafkaOn)
	admin := loginKafka(t, f.node, roleToken(t, "admin"))
	admin.expect("create", admin.create(newTopic("configs", 1, "cleanup.policy=compact")), "ok")

	for _, role := range []string{"read-write", "admin"} {
		admin.expect("delete", admin.deleteTopics("configs"), "ok")
		loginKafka(t, f.node, roleToken(t, role)).mustCreate("configs", 1)
		protections, err := f.node.broker.State().Protections(record.DefaultTenant)
		if err != nil || (len(protections) == 0) != (role == "admin") {
			t.Errorf("after a client with the role %s has created the topic: %v, %v", role, protections, err)
		}
	}
}

func TestKafkaIsolatesTenants(t *testing.T) {
	t.Parallel()
	const unknown = "UNKNOWN_TOPIC_OR_PARTITION"
	f := openProxy(t, t.TempDir(), kafkaOn)
	acmeKey, _ := f.Provision("acme")
	globexKey, _ := f.Provision("globex")
	acme := loginKafka(t, f.node, acmeKey)
	acme.mustCreate("orders", 3)
	acme.expect("produce", acme.produce("orders", sequencedBatch(0, 1)), "offset 0")

	globex := loginKafka(t, f.node, globexKey)
	globex.expect("topics", globex.topics(), "")
	globex.expect("metadata", globex.partitions("orders", false), unknown)
	globex.expect("fetch", globex.fetch("orders", 0), unknown)
	globex.expect("ListOffsets", globex.listOffset("orders", 0, latestOffset), unknown)
	globex.expect("produce", globex.produce("orders", plainBatch("x")), unknown)
	globex.expect("DescribeConfigs", globex.configs("orders"), unknown)
	globex.expect("IncrementalAlterConfigs", globex.alter("orders", "retention.ms=1"), unknown)
	globex.expect("AlterConfigs", globex.replace("orders", "retention.ms=1"), unknown)
	globex.expect("CreatePartitions", globex.grow("orders", 4), unknown)
	globex.expect("DeleteTopics", globex.deleteTopics("orders"), unknown)

	// The topic name and the producer id are the same, but nothing is shared.
	globex.mustCreate("orders", 2)
	globex.expect("the next sequence of acme", globex.produce("orders", sequencedBatch(2, 2)), retryLater)
	globex.expect("the first sequence of acme", globex.produce("orders", sequencedBatch(0, 0)), "offset 0")
	globex.expect("the log of globex", globex.topics()+" "+globex.fetch("orders", 0), "orders:2 0")
	globex.expect("IncrementalAlterConfigs", globex.alter("orders", "flush.ms=1"), "ok")
	globex.expect("CreatePartitions", globex.grow("orders", 4), "ok")
	globex.expect("DeleteTopics", globex.deleteTopics("orders"), "ok")
	acme.expect("the configs of acme", acme.configs("orders"), "")
	acme.expect("the log of acme", acme.topics()+" "+acme.fetch("orders", 0), "orders:3 0 1")
	f.WithKey(acmeKey, "POST", "/api/v1/fetch", `{"entries":[{"queue":"orders","partition":"0","offset":0}]}`).
		Expect("200", `"highWatermark":2`)
}

func TestKafkaProducerIsStoppedByAQuotaOrABlock(t *testing.T) {
	t.Parallel()
	const refused = "POLICY_VIOLATION"
	f := openProxy(t, t.TempDir(), kafkaOn)
	key, _ := f.Provision("acme")
	f.Control("PUT", "clusters/acme/quotas", `{"stored_bytes":100000}`).Expect("200")
	c := loginKafka(t, f.node, key)
	c.mustCreate("orders", 1)
	c.expect("within the quota", c.produce("orders", plainBatch("a")), "offset 0")
	large := plainBatch(jsonString(200_000))
	c.expect("over the quota", c.produce("orders", large), refused)
	c.expect("over the quota once decompressed", c.produce("orders", compressBatch(t, large, kgo.GzipCompression())),
		refused)

	f.Control("PUT", "clusters/acme/quotas", `{}`).Expect("200")
	f.SetStatus("clusters/acme", "push_blocked")
	c = loginKafka(t, f.node, key) // an open connection would see the change only after a second
	c.expect("blocked", c.produce("orders", plainBatch("b")), refused)
	c.expect("fetch while blocked", c.fetch("orders", 0), "a")
	f.SetStatus("clusters/acme", "active")
	c = loginKafka(t, f.node, key)
	c.expect("without a quota or a block", c.produce("orders", large), "offset 1")
}

// The listener checks open connections once a second, so one test waits for all three causes.
func TestKafkaConnectionEndsWithItsCredentials(t *testing.T) {
	t.Parallel()
	f, _ := openAllPorts(t, kafkaOn, "JWT_CLOCK_SKEW=0")
	validKey, _ := f.Provision("acme")
	suspendedKey, _ := f.Provision("globex")
	revokedKey := f.createKey("acme", `"admin"`)
	valid := loginKafka(t, f.node, validKey)
	valid.mustCreate("orders", 1)
	idle := loginKafka(t, f.node, revokedKey.APIKey)
	waiting := loginKafka(t, f.node, revokedKey.APIKey)
	waiting.startWaitingFetch("orders", 0)
	suspended := loginKafka(t, f.node, suspendedKey)

	var expiring *rawClient
	waitUntil(t, "a login is faster than the expiry of its token", func() bool {
		claims := jwt.MapClaims{"role": "admin", "exp": time.Now().Unix() + 1}
		expiring = dialKafka(t, f.node)
		return expiring.login(signJWT(t, jwt.SigningMethodHS256, []byte(jwtSecret), claims)) == "ok"
	})
	f.Control("DELETE", "keys/"+revokedKey.ID, "").Expect("200")
	f.SetStatus("clusters/globex", "suspended")

	for name, c := range map[string]*rawClient{
		"idle": idle, "waiting": waiting, "suspended": suspended, "expired": expiring,
	} {
		c.expectClosed(name)
	}
	valid.expect("another key of the tenant", valid.produce("orders", plainBatch("a")), "offset 0")
	valid.expect("a new login with the revoked key", dialKafka(t, f.node).login(revokedKey.APIKey), loginFailed)
}
