package compat

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

const billingSecret = "secret-of-billing"

// keycloak is a running Keycloak with the realm acme, and a shell that has kcadm.sh and queen.
type keycloak struct {
	url *url.URL
	dir string
	env []string
}

func startKeycloak(t *testing.T, bins harness.Binaries) *keycloak {
	programs := filepath.Join(bins.Root, "bin", "keycloak", "bin")
	k := &keycloak{url: &url.URL{Scheme: "http", Host: fmt.Sprint("127.0.0.1:", freeport.Reserve(t))}, dir: t.TempDir()}
	jvm := "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx512m -Duser.home=" + k.dir
	k.env = append(os.Environ(), "JAVA_OPTS="+jvm, "KC_OPTS="+jvm, "BILLING_SECRET="+billingSecret,
		"KC_BOOTSTRAP_ADMIN_USERNAME=root", "KC_BOOTSTRAP_ADMIN_PASSWORD=root",
		"PATH="+programs+":"+filepath.Dir(bins.Queen)+":"+os.Getenv("PATH"))

	cmd := exec.Command(filepath.Join(programs, "kc.sh"), "start", "--optimized", "--cache=local",
		"--http-enabled=true", "--http-host=127.0.0.1", "--http-port="+k.url.Port(), "--hostname="+k.url.String())
	cmd.Env = k.env
	harness.Start(t, cmd)
	harness.Eventually(t, 3*time.Minute, func() (bool, string) {
		resp, err := http.Get(k.url.String() + "/realms/master")
		if err != nil {
			return false, err.Error()
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK, resp.Status
	})

	k.run(t, "kcadm.sh config credentials --realm master --user root --password root --server "+k.url.String())
	k.run(t, "kcadm.sh create realms -s realm=acme -s enabled=true")
	return k
}

func (k *keycloak) command(script string) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = k.dir
	cmd.Env = k.env
	return cmd
}

func (k *keycloak) run(t *testing.T, script string) string {
	t.Helper()
	out, err := k.command(script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

func (k *keycloak) mustFail(t *testing.T, script, want string) {
	t.Helper()
	out, err := k.command(script).CombinedOutput()
	if err == nil || !strings.Contains(string(out), want) {
		t.Errorf("%.80s: %v, want a failure with %q:\n%s", script, err, want, out)
	}
}

// loginAlice returns the token that a client gets for the user alice, or "" if Keycloak refuses the scope.
func (k *keycloak) loginAlice(t *testing.T, client, scope string) string {
	t.Helper()
	resp, err := http.PostForm(k.url.String()+"/realms/acme/protocol/openid-connect/token", url.Values{
		"grant_type": {"password"}, "username": {"alice"}, "password": {"alice"},
		"client_id": {client}, "client_secret": {"secret-of-" + client}, "scope": {scope},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	var body struct {
		Token string `json:"access_token"`
		Error string `json:"error"`
	}
	err = json.NewDecoder(resp.Body).Decode(&body)
	if err != nil || (body.Token == "" && body.Error != "invalid_scope") {
		t.Fatal(resp.Status, body.Error, err)
	}
	return body.Token
}

// codeBlock returns the first block of code on a page of docs that contains text.
func codeBlock(t *testing.T, page, text string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("..", "..", "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)```\\w*\n(.*?)```").FindAllStringSubmatch(string(content), -1) {
		if strings.Contains(block[1], text) {
			return block[1]
		}
	}
	t.Fatalf("%s has no block with %q", page, text)
	return ""
}

func TestKeycloakWorksAsTheGuideSays(t *testing.T) {
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}
	k := startKeycloak(t, bins)
	store := harness.StartGateway(t, t.TempDir(), "lake")
	port := fmt.Sprint(freeport.Reserve(t))
	fillIn := strings.NewReplacer("https://login.example.com", k.url.String(), "<BILLING_SECRET>", billingSecret,
		":6632", ":"+port, "127.0.0.1:6639", strings.TrimPrefix(store.URL, "http://")).Replace
	guide := func(text string) string { return fillIn(codeBlock(t, "security.md", text)) }

	// Alice is an administrator of Queen. She also logs in to billing, and to a wiki with Keycloak's defaults.
	k.run(t, guide("clientId=queen")+guide("clientId=billing")+`
		kcadm.sh update clients/$billing -r acme -s directAccessGrantsEnabled=true
		kcadm.sh create clients -r acme -s clientId=wiki -s secret=secret-of-wiki -s directAccessGrantsEnabled=true
		kcadm.sh create users -r acme -s username=alice -s enabled=true -s firstName=A -s lastName=B \
			-s email=alice@example.com -s 'credentials=[{"type": "password", "value": "alice"}]'
		kcadm.sh add-roles -r acme --uusername alice --cclientid queen --rolename admin`)

	settings := harness.Env{"JWT_SECRET": "a-secret-of-the-test-with-32-bytes", "JWT_CLOCK_SKEW": "0"}
	for line := range strings.FieldsSeq(k.run(t, guide("JWT_JWKS_URL")+"env | grep ^JWT_")) {
		name, value, _ := strings.Cut(line, "=")
		settings[name] = value
	}
	env := harness.SinkEnv(store.URL, "lake").With("PORT", port, "QUEEN_S3_FORMAT", "parquet",
		"QUEEN_S3_ICEBERG", "true", "QUEEN_S3_ICEBERG_INTERVAL_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "0")
	maps.Copy(env, settings)
	b := harness.StartBroker(t, t.TempDir(), env)
	k.env = append(k.env, settings.With("QUEEN_BROKER", b.URL).List()...)

	t.Run("the chart's backup signs its own token", func(t *testing.T) {
		const backup = "QUEEN_TOKEN_ROLE=admin queen backup . --keep=1"
		k.run(t, backup)
		k.mustFail(t, "JWT_ALGORITHM=RS256 "+backup, "JWT_ALGORITHM=auto")

		strict := harness.StartBroker(t, t.TempDir(), settings.With("JWT_ALGORITHM", "RS256"))
		k.mustFail(t, backup+" --broker "+strict.URL, "Unsupported token algorithm")
	})

	t.Run("an application cannot use an administrator's role", func(t *testing.T) {
		const backup = "queen backup stolen --token "
		wiki := k.loginAlice(t, "wiki", "openid")
		k.mustFail(t, backup+wiki, "Invalid token audience")
		k.mustFail(t, backup+k.loginAlice(t, "billing", "queen"), "Insufficient permissions")
		if k.loginAlice(t, "wiki", "queen") != "" {
			t.Error("the wiki can ask for Queen's scope")
		}

		// This is the mistake that the guide warns of.
		careless := harness.StartBroker(t, t.TempDir(), settings.With("JWT_AUDIENCE", "queen"))
		k.run(t, backup+wiki+" --broker "+careless.URL)

		// Now the wiki begins to use Queen. Its token has the right audience, but no role.
		const findWiki = "app=$(kcadm.sh get clients -r acme -q clientId=wiki | jq -r '.[0].id')\n"
		k.run(t, findWiki+guide("default-client-scopes"))
		k.mustFail(t, backup+k.loginAlice(t, "wiki", "openid"), "lacks the claim queues")
	})

	t.Run("a private CA", func(t *testing.T) {
		front := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(k.url))
		defer front.Close()
		ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw})
		if err := os.WriteFile(filepath.Join(k.dir, "ca.pem"), ca, 0o600); err != nil {
			t.Fatal(err)
		}

		line := "JWT_JWKS_URL=" + front.URL + "/realms/acme/protocol/openid-connect/certs queen check"
		k.mustFail(t, line, "SSL_CERT_FILE")
		k.run(t, "SSL_CERT_FILE=ca.pem "+line)
	})

	t.Run("readers renew their tokens", func(t *testing.T) {
		const lifetime = 5 * time.Second
		k.run(t, fmt.Sprint("kcadm.sh update realms/acme -s accessTokenLifespan=", lifetime.Seconds()))
		connect := func(reader, statement, example string) *session {
			bucketKeys, _, _ := strings.Cut(fillIn(codeBlock(t, "iceberg.md", statement)), statement)
			s := startSession(t, bins, reader)
			s.execute(t, bucketKeys, "")
			noScope := strings.NewReplacer(`"scope": "queen",`, "", "OAUTH2_SCOPE 'queen',", "").Replace(guide(example))
			if s.call(t, "execute", noScope).Error == "" {
				t.Errorf("%s needs no scope", reader)
			}
			s.execute(t, guide(example), "")
			return s
		}
		pyiceberg := connect("pyiceberg", "lake = load_catalog", "oauth2-server-uri")
		duckdb := connect("duckdb", "ATTACH ''", "OAUTH2_SERVER_URI")

		// Each round adds a row, which a reader can learn of only from the catalog.
		var want [][]string
		for offset := range 2 {
			k.run(t, "export QUEEN_TOKEN_ROLE=admin; echo {} | queen push orders; queen sink flush")
			<-time.After(lifetime + time.Second)
			want = append(want, []string{fmt.Sprint(offset)})
			pyiceberg.check(t, wantCells(`lake.load_table("queen.orders").scan(selected_fields=("offset",))`, want))
			duckdb.check(t, wantCells(`SELECT "offset" FROM lake.queen.orders`, want))
		}
	})
}
