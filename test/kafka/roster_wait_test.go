package kafka

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// readRoster returns the text of a lake's roster, or why there is none.
func readRoster(t *testing.T, lake string) string {
	path := filepath.Join(lake, "queen/_queen/roster/default.json.zst")
	if _, err := os.Stat(path); err != nil {
		return err.Error()
	}
	const program = `import sys, zstandard; print(zstandard.open(sys.argv[1]).read().decode())`
	return fmt.Sprint(client{name: "roster", command: []string{binaries(t).Python, "-c", program}}.run(t, nil, path))
}

// Without the setting, the clients create the topic again, and the new records get the offsets 0 and 1.
func TestClientsWaitWithTheBrokerForAStoreThatIsLate(t *testing.T) {
	store := harness.StartGateway(t, t.TempDir(), "lake")
	addr, env := listener(t, harness.SinkEnv(store.URL, "lake").With("QUEEN_S3_WAIT_FOR_ROSTER", "true",
		"QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "0"))
	b := harness.StartBroker(t, t.TempDir(), env)
	librdkafka.run(t, nil, "create", "orders", "1", bootstrap(addr))
	queen(t, "queue", "configure", "orders", "sinkHistoryDays=1", "--broker", b.URL)

	var acknowledged, received deliveries
	var oldReads atomic.Int64 // of the lost cluster's two records, with repetitions
	member := startGroup(t, java, addr, func(line string) {
		if strings.HasPrefix(line, "0 0 ") || strings.HasPrefix(line, "0 1 ") {
			oldReads.Add(1)
		}
		received.add(line)
	})
	var producers []*process
	for _, c := range []client{java, librdkafka} {
		producers = append(producers, c.follow(t, acknowledged.add, "produce", "orders", bootstrap(addr),
			"enable.idempotence=true", "reconnect.backoff.max.ms=1000"))
	}
	send := func(first int) {
		for i, p := range producers {
			p.send([]string{record(0, first+i, nil, []byte(order(first+i)))})
		}
	}

	send(0)
	received.waitFor(t, 2)
	waitForLake(t, store.Lake("lake"), "orders", 2)
	harness.Eventually(t, time.Minute, func() (bool, string) {
		text := readRoster(t, store.Lake("lake"))
		return strings.Contains(text, `"java":{"0":2}`), text
	})

	b.Kill()
	store.Signal(syscall.SIGSTOP)
	b = harness.LaunchBroker(t, t.TempDir(), env)
	send(2)
	time.Sleep(15 * time.Second) // the clients get 10 s more than a broker without the setting waits
	if status, body, _ := b.Do(http.MethodGet, "/health", nil); !bytes.Contains(body, []byte("waits for the roster")) {
		t.Errorf("/health: %d %s", status, body)
	}
	store.Signal(syscall.SIGCONT)

	records := acknowledged.waitFor(t, 4)
	got := received.waitFor(t, 4)
	for _, p := range append(producers, member) {
		p.finish(t)
	}
	slices.Sort(records)
	slices.Sort(got)
	mustMatch(t, "the group read", got, records)
	// A new record may come twice: the consumer may fetch it before it learns that the new cluster does not know
	// its membership. The commit then fails, as after any rebalance.
	if n := oldReads.Load(); n != 2 {
		t.Errorf("the group got the offsets 0 and 1 %d times in all, want each once", n)
	}
	consumerGroups.mustPrint(t, addr, 1, `java orders 0 \d{10,} \d{10,} 0 .*`, "--describe", "--all-groups")
}
