package root_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/testutil/clitest"
)

// portOf returns the setting PORT for a broker that has chosen a free port.
func portOf(t *testing.T, broker *clitest.Process) string {
	t.Helper()
	u, err := url.Parse(broker.URL)
	if err != nil {
		t.Fatal(err)
	}
	return "PORT=" + u.Port()
}

// tlsSettings returns the settings for a certificate that is valid for no local address.
func tlsSettings(t *testing.T) []string {
	t.Helper()
	public, private, keyErr := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().AddDate(1, 0, 0), DNSNames: []string{"queen.example.com"}}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
	key, marshalErr := x509.MarshalPKCS8PrivateKey(private)
	if err := errors.Join(keyErr, certErr, marshalErr); err != nil {
		t.Fatal(err)
	}
	return []string{
		"QUEEN_TLS_CERT=" +
			clitest.WriteFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))),
		"QUEEN_TLS_KEY=" +
			clitest.WriteFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))),
	}
}

func TestHealthNeedsOnlyTheSettingsOfTheNode(t *testing.T) {
	t.Parallel()
	settings := append(tlsSettings(t), "JWT_ENABLED=true", clitest.JWTSecret)
	_, broker := clitest.StartBroker(t, settings...)
	sh := clitest.Shell{T: t, Env: append(settings, portOf(t, broker), "QUEEN_TOKEN_FILE=/nonexistent")}
	sh.WaitFor("health", "healthy")
	sh.Expect(cli.ExitOK, "health", "healthy")
	sh.Expect(cli.ExitFailed, "health --broker "+broker.URL, "certificate")

	_ = broker.Process.Kill()
	broker.Wait(t)
	sh.Expect(cli.ExitFailed, "health --live", "cannot reach the node")
}

func TestHealthSaysWhyANodeIsNotReady(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t, "QUEEN_RAFT_TOKEN=0123456789abcdef", "QUEEN_RAFT_LISTEN=127.0.0.1:0",
		"QUEEN_RAFT_PEERS=1=127.0.0.1:1/127.0.0.1:1,2=127.0.0.1:2/127.0.0.1:2")
	sh.WaitFor("health", "node 2 does not answer")
	sh.Expect(cli.ExitFailed, "health", "not ready")
	sh.Expect(cli.ExitOK, "health --live", "alive")
}

func TestUnreachableDefaultBrokerMentionsPort(t *testing.T) {
	t.Parallel()
	if conn, err := net.Dial("tcp", brokerhttp.DefaultAddress); err == nil {
		conn.Close()
		t.Skip("a broker is running on the default port")
	}

	sh := clitest.Shell{T: t}
	sh.With("PORT=7000").Expect(cli.ExitFailed, "status",
		"127.0.0.1:6632", "PORT=7000", "export QUEEN_BROKER=127.0.0.1:7000")

	for _, env := range []string{
		"", "PORT=6632", "PORT=0", "PORT=70000", "PORT=tcp://10.0.0.1:80", "PORT=7000 QUEEN_BROKER=127.0.0.1:1",
	} {
		_, stderr := sh.With(strings.Fields(env)...).Run(cli.ExitFailed, "", "status")
		if strings.Contains(stderr, "PORT") {
			t.Errorf("with %q: %s", env, stderr)
		}
	}
}
