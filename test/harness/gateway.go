package harness

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
)

// Credentials of every gateway here.
const (
	AccessKey = "queen"
	SecretKey = "queen-secret-key"
)

// Gateway is a running S3 server on a directory.
type Gateway struct {
	*Process
	Root string
	URL  string

	buckets []string
}

// StartGateway starts a gateway with the given buckets under root.
func StartGateway(t testing.TB, root string, buckets ...string) *Gateway {
	t.Helper()
	g := &Gateway{Root: root, URL: fmt.Sprintf("http://127.0.0.1:%d", freeport.Reserve(t)), buckets: buckets}
	g.SetAccount(t, AccessKey, SecretKey)
	return g
}

// SetAccount starts or restarts the gateway, which then accepts only these credentials.
func (g *Gateway) SetAccount(t testing.TB, accessKey, secretKey string) {
	t.Helper()
	b, err := Build()
	if err != nil {
		t.Fatal(err)
	}
	if g.Process != nil {
		g.Kill()
	}
	args := append([]string{g.Root, strings.TrimPrefix(g.URL, "http://"), accessKey, secretKey}, g.buckets...)
	g.Process = Start(t, exec.Command(b.Gateway, args...))
	if _, err := g.WaitLine("ready", 20*time.Second); err != nil {
		t.Fatalf("gateway: %v", err)
	}
}

// Lake returns the directory of a bucket: its objects are plain files there, by key.
func (g *Gateway) Lake(bucket string) string { return filepath.Join(g.Root, "buckets", bucket) }
