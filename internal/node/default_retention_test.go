package node

import (
	"strings"
	"testing"

	"queen/internal/testutil/proxytest"
)

func TestFirstQueueGetsTheDefaultRetention(t *testing.T) {
	n, _ := openNode(t, t.TempDir(), "QUEEN_DEFAULT_RETENTION_SECONDS=600", "QUEEN_DEFAULT_RETENTION_BYTES=9000")
	if status, text := doRequest(t, "POST", n.URL()+"/api/v1/push", proxytest.GuidePush); status/100 != 2 {
		t.Fatalf("push: %d %s", status, text)
	}
	_, text := doRequest(t, "GET", n.URL()+"/api/v1/resources/queues/orders", "")
	for _, want := range []string{`"retentionEnabled":true`, `"retentionSeconds":600`, `"retentionBytes":9000`} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in %s", want, text)
		}
	}
}
