package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// These tests run the commands that are meant for a broker's own container, and so have its settings.

const testSecret = "JWT_SECRET=0123456789abcdef0123456789abcdef"

// portOf returns the setting PORT for a broker that has chosen a free port.
func portOf(t *testing.T, broker *process) string {
	t.Helper()
	u, err := url.Parse(broker.url)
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
		"QUEEN_TLS_CERT=" + writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))),
		"QUEEN_TLS_KEY=" + writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))),
	}
}

func TestHealthNeedsOnlyTheSettingsOfTheNode(t *testing.T) {
	t.Parallel()
	settings := append(tlsSettings(t), "JWT_ENABLED=true", testSecret)
	_, broker := startBroker(t, settings...)
	sh := shell{t: t, env: append(settings, portOf(t, broker), "QUEEN_TOKEN_FILE=/nonexistent")}
	sh.waitFor("health", "healthy")
	sh.expect(exitOK, "health", "healthy")
	sh.expect(exitFailed, "health --broker "+broker.url, "certificate")

	_ = broker.Process.Kill()
	broker.wait(t)
	sh.expect(exitFailed, "health --live", "cannot reach the node")
}

func TestHealthSaysWhyANodeIsNotReady(t *testing.T) {
	t.Parallel()
	sh, _ := startBroker(t, "QUEEN_RAFT_TOKEN=0123456789abcdef", "QUEEN_RAFT_LISTEN=127.0.0.1:0",
		"QUEEN_RAFT_PEERS=1=127.0.0.1:1/127.0.0.1:1,2=127.0.0.1:2/127.0.0.1:2")
	sh.waitFor("health", "node 2 does not answer")
	sh.expect(exitFailed, "health", "not ready")
	sh.expect(exitOK, "health --live", "alive")
}

func TestTokenFitsTheSettingsOfTheBroker(t *testing.T) {
	t.Parallel()
	settings := []string{
		"JWT_ENABLED=true", testSecret, "JWT_ALGORITHM=HS512", "JWT_ISSUER=us", "JWT_AUDIENCE=queen",
		"JWT_ROLES_CLAIM=group", "JWT_ROLE_WRITE_ONLY=producers", "JWT_QUEUES_CLAIM=https://example.com/queues",
	}
	client, _ := startBroker(t, settings...)
	inside := client.with(settings...)
	withToken := func(flags string) shell {
		token, _ := inside.run(exitOK, "", "token "+flags)
		return client.with("QUEEN_TOKEN=" + token)
	}

	inside.expect(exitFailed, "push orders {}", "401", "queen token")
	producer := withToken("--role write-only --subject checkout --ttl 90d")
	producer.expect(exitOK, "push orders {}")
	producer.expect(exitFailed, "queue list", "403")

	consumer := withToken("--role consume --queues orders,events.*")
	consumer.expect(exitOK, "tail orders", "{}")
	consumer.expect(exitFailed, "tail payments", "403", "list of queues")
	withToken("").expect(exitOK, "queue delete orders --yes")

	inside.with("QUEEN_TOKEN_ROLE=admin").expect(exitOK, "cluster list")
	inside.with("QUEEN_TOKEN_ROLE=read-only").expect(exitFailed, "push orders {}", "403")
	inside.with("QUEEN_TOKEN_ROLE=admin").expect(exitFailed, "cluster list --token wrong", "401")
	inside.with("QUEEN_TOKEN_ROLE=root").expect(exitConfig, "cluster list", `QUEEN_TOKEN_ROLE is "root"`)

	inside.expect(exitUsage, "token --role producers", "use one of admin, consume, metrics, read-only")
	inside.expect(exitUsage, "token --queues *,!a!b", "an entry of its own")
	inside.expect(exitUsage, "token --queues=", "has an empty name")
	inside.expect(exitUsage, "token --queues events-.*", "write `events-*`")
	inside.expect(exitUsage, "token --ttl 0s", "at least 1s")
	inside.expect(exitUsage, "token --subject "+strings.Repeat("x", 256), "may have 255")
	client.expect(exitConfig, "token", "set JWT_SECRET or JWT_SECRET_FILE")
	client.with(testSecret, "JWT_ALGORITHM=RS256").expect(exitConfig, "token", "identity provider")
}

func TestBackupKeepsTheNewestFilesOfADirectory(t *testing.T) {
	t.Parallel()
	sh, _ := startBroker(t)
	sh.expect(exitOK, "push orders {}")

	dir := t.TempDir()
	const older, newer, foreign = "queen-20200101T000000Z.backup", "queen-20200102T000000Z.backup", "queen-old.backup"
	for _, name := range []string{older, newer, foreign, newer + ".123.tmp"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	list := func() []string {
		paths, _ := filepath.Glob(dir + "/*")
		for i := range paths {
			paths[i] = filepath.Base(paths[i])
		}
		return paths
	}

	sh.expect(exitFailed, "backup "+dir, "add --keep")
	sh.expect(exitUsage, "backup --keep 0 "+dir, "at least 1")
	sh.expect(exitFailed, "backup --keep 1 --broker 127.0.0.1:1 "+dir)
	if got := list(); !slices.Equal(got, []string{older, newer, foreign}) {
		t.Fatalf("after a failed backup, the directory has %v", got)
	}

	sh.expect(exitOK, "backup --keep 2 "+dir, "kept: "+newer)
	got := list()
	if len(got) != 3 || got[0] != newer || got[2] != foreign {
		t.Fatalf("the directory has %v", got)
	}

	sh.expect(exitOK, "restore "+dir+" --dir "+t.TempDir(), got[1], "ok: restore")
	sh.expect(exitFailed, "restore "+t.TempDir()+" --dir "+t.TempDir(), "has no backup")
	if err := os.Rename(filepath.Join(dir, newer), filepath.Join(dir, "queen-29990101T000000Z.backup")); err != nil {
		t.Fatal(err)
	}
	sh.expect(exitFailed, "restore "+dir+" --dir "+t.TempDir(), "dated in the future")
}
