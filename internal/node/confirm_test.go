package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/broker"
	"queen/broker/protocol"
	"queen/internal/testutil/proxytest"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/upload"
)

// restore stops the node, and replaces its data directory by a restored backup.
func (f *healthFixture) restore() {
	f.t.Helper()
	backup := f.call(200, "GET", "/api/v1/system/backup", "")
	closeNode(f.t, f.node)
	f.dir = f.t.TempDir()
	_, err := broker.Restore(f.t.Context(), f.dir, strings.NewReader(backup))
	must(f.t, err)
}

func (f *healthFixture) confirm(status int, answer protocol.Answer) string {
	f.t.Helper()
	return f.call(status, "POST", protocol.ConfirmPath, fmt.Sprintf(`{"answer":%q}`, answer))
}

func TestCopyNeverTouchesTheLakesOfTheOriginal(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := &releaseFixture{healthFixture: newHealthFixture(t)}
	glue := startGlue(t)
	start := func(settings ...string) {
		t.Helper()
		f.startAt(f.now(), f.sink(append(settings, "QUEEN_S3_ICEBERG=true", hourMarkers)...)...)
	}
	setTenantSink := func(status int, prefix string) string {
		t.Helper()
		operator := identity{url: f.node.ProxyURL()}.with("x-queen-cp-token: " + proxytest.Token)
		return operator.expect(t, status, "PUT", "/api/cp/clusters/acme/s3", f.tenantSink(prefix, proxytest.WithSecret))
	}

	start(glue...)
	f.writeTenants()
	setTenantSink(200, "acme")
	f.push()
	f.awaitComplete("orders")
	f.confirm(400, protocol.AnswerCopy) // a mistyped address
	f.restore()
	requests := len(f.store.Requests())

	start(glue...)
	f.push()
	f.call(200, "GET", "/health", "")
	waitUntil(t, "the sink has asked for a binding", func() bool {
		return strings.Contains(f.call(200, "GET", "/status", ""), `"reason":"unconfirmed"`)
	})
	f.await(0, "unconfirmed []")
	f.expectMetrics("queen_cluster_unconfirmed 1")

	for _, path := range []string{
		protocol.FlushPath, protocol.ResumePath, protocol.MovePath, protocol.RemirrorPath, protocol.DropPath,
		protocol.FillPath, protocol.ErasePath,
	} {
		if text := f.call(400, "POST", path, `{}`); !strings.Contains(text, "queen cluster confirm --copy") {
			t.Errorf("%s: %s", path, text)
		}
	}
	f.call(400, "GET", "/iceberg/v1/namespaces/queen/tables", "")
	fill := f.call(200, "GET", protocol.FillPath+"?queue=orders&count=true", "")
	if !strings.Contains(fill, "queen cluster confirm --copy") {
		t.Error(fill)
	}

	f.confirm(400, "yes")
	f.confirm(200, protocol.AnswerCopy)
	f.expectMetrics("queen_cluster_unconfirmed 0")
	f.await(0, "original_lake [clicks orders]")

	for _, settings := range [][]string{
		{"QUEEN_S3_SINK=other", "QUEEN_S3_ENDPOINT=" + strings.Replace(f.endpoint, "127.0.0.1", "localhost", 1)},
		{"QUEEN_S3_PREFIX=acme/drill"},
		slices.Concat(glue, []string{"QUEEN_S3_PREFIX=drill"}),
	} {
		start(settings...)
		waitUntil(t, fmt.Sprint("the cluster has refused ", settings), func() bool {
			return strings.Contains(f.call(200, "GET", "/status", ""), `"reason":"original_lake"`)
		})
	}

	f.expect("GET", protocol.SinksPath, "", `{"sinks":[]}`)
	if sinks, err := f.node.controlPlane.Sinks(t.Context()); len(sinks) > 0 || err != nil {
		t.Errorf("tenants have %d sinks (%v)", len(sinks), err)
	}
	setTenantSink(409, "acme")
	setTenantSink(409, "queen")
	for _, sent := range f.store.Requests()[requests:] {
		isForRoster := (sent.Op == "get" && sent.Key == rosterKey) || sent.Query.Get("prefix") == rosterKey
		if !isForRoster {
			t.Fatalf("the copy has sent %s %s to the bucket", sent.Op, sent.Key)
		}
	}

	// Both new lakes begin with window 1.
	start("QUEEN_S3_PREFIX=drill")
	setTenantSink(200, "acme-drill")
	sinks, err := f.node.controlPlane.Sinks(t.Context())
	must(t, err)
	tenants := map[string]record.TenantID{"drill": record.DefaultTenant, "acme-drill": sinks[0].Tenant}
	for prefix, tenant := range tenants {
		waitUntil(t, prefix+" has window 1", func() bool {
			_, found := f.store.Object(upload.ManifestKey(prefix, tenant, "orders", 1))
			return found
		})
	}
	if c := f.awaitComplete("orders"); c.Since != 0 || len(c.Losses) > 0 {
		t.Errorf("the new lake may lack records: %+v", c)
	}
	f.await(0, "")
}

func TestOldBackupIsMirroredOnceTheOriginalIsStopped(t *testing.T) {
	t.Parallel()
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	f.restart()
	f.configure(200, "orders", `"retentionEnabled":true,"retentionSeconds":3600`)
	f.push()
	f.restore()
	f.skipped.Add(int64(7 * 24 * time.Hour))
	f.restart(f.sink()...)
	f.await(0, "unconfirmed []")

	f.confirm(200, protocol.AnswerOriginalStopped)
	if text := f.call(200, "POST", protocol.ResumePath, `{}`); strings.Contains(text, "unconfirmed") {
		t.Errorf("a resume right after the confirmation: %s", text)
	}
	f.awaitComplete("orders")
	f.expectWindows("orders", "parquet 1")
	f.await(0, "")
}

func TestStagingWithAnotherPrefixCannotReplaceARunningOriginal(t *testing.T) {
	rounds.Slow(t)
	production := newHistoryFixture(t)
	production.windows("1")
	must(t, production.node.roster.Sync(t.Context()))

	staging := production.other()
	staging.await(0, "unconfirmed []")
	staging.restart(append([]string{"QUEEN_S3_PREFIX=staging"}, production.settings...)...)
	production.windows("2")
	must(t, production.node.roster.Sync(t.Context()))
	text := staging.confirm(400, protocol.AnswerOriginalStopped)
	for _, want := range []string{"the original seems to be running", "--copy", "s3://lake/queen"} {
		if !strings.Contains(text, want) {
			t.Errorf("the refusal lacks %q: %s", want, text)
		}
	}

	// The operator follows the advice. Production's prefix is then refused.
	staging.confirm(200, protocol.AnswerCopy)
	staging.restart(production.settings...)
	waitUntil(t, "staging has refused production's lake", func() bool {
		return strings.Contains(staging.call(200, "GET", "/status", ""), `"reason":"original_lake"`)
	})
	must(t, production.node.roster.Sync(t.Context()))
	production.windows("3")
	production.await(0, "")
}
