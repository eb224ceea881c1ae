package controlplane_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"queen/internal/base/logline"
	"queen/internal/config"
	"queen/internal/controlplane"
	"queen/internal/node"
	"queen/internal/testutil/proxytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// proxyFixture is a node with the proxy. It checks that no response or log line has a secret.
type proxyFixture struct {
	proxytest.Client
	node *node.Node
}

// openProxy starts a node with the proxy. The given settings override the defaults of the fixture.
func openProxy(t *testing.T, dir string, settings ...string) *proxyFixture {
	t.Helper()
	settings = append(settings, "PORT=0", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_RAFT_DIR="+dir)
	c, err := config.FromEnv(proxytest.Settings(settings...))
	if err != nil {
		t.Fatal(err)
	}

	var logs strings.Builder
	n, err := node.New(node.Options{
		Config:           c,
		Now:              time.Now,
		Log:              logline.New(zerolog.SyncWriter(&logs), false, time.Now).Level(c.LogLevel),
		Fatal:            func(err error) { t.Error("fatal:", err) },
		Restart:          func() { t.Error("unexpected restart") },
		AuthFailureDelay: time.Microsecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Open(t.Context()); err != nil {
		t.Fatal(err)
	}

	secrets := []string{proxytest.Token, proxytest.S3Secret}
	f := &proxyFixture{Client: proxytest.Client{T: t, URL: n.ProxyURL(), Secrets: secrets}, node: n}
	t.Cleanup(func() { f.CheckNoSecret(logs.String()) })
	t.Cleanup(f.close)
	return f
}

func (f *proxyFixture) close() {
	f.T.Helper()
	if err := f.node.Close(context.Background()); err != nil {
		f.T.Fatal(err)
	}
}

func (f *proxyFixture) sinks() []controlplane.Sink {
	f.T.Helper()
	sinks, err := f.node.ControlPlane().Sinks(f.T.Context())
	if err != nil {
		f.T.Fatal(err)
	}
	return sinks
}
