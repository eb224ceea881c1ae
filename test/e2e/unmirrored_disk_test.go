package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// The tests in this file fill a real disk with records that the sink cannot mirror, and then do what
// `queen status` advises.

func largePush() []byte {
	return harness.PushBody([]harness.Item{{Queue: "orders", Partition: "p", Payload: randomString(2 << 20)}})
}

// fillUnmirrored calls push, which returns a status, until the disk stays full. A disk may be full for a
// moment, until the raft log is truncated. It returns how many pushes were stored, and the commands
// that the status then advises.
func fillUnmirrored(t *testing.T, b *harness.Broker, push func() int) (stored int64, commands []string) {
	t.Helper()
	for lastStored := time.Now(); time.Since(lastStored) < retentionRounds; {
		switch status := push(); status {
		case http.StatusCreated:
			stored++
			lastStored = time.Now()
		case http.StatusInsufficientStorage:
			time.Sleep(time.Second)
		default:
			t.Fatalf("a push got %d", status)
		}
	}

	_, out := harness.RunCommand(t, "status", "--json", "--broker", b.URL)
	var status struct {
		Problems []struct{ Cause, Detail, Advice string }
	}
	if err := json.Unmarshal([]byte(out), &status); err != nil || len(status.Problems) == 0 {
		t.Fatal(out, err)
	}
	p := status.Problems[0]
	t.Logf("%+v", p)
	if p.Cause != "disk_full" || !strings.Contains(p.Detail, `MB in queue "orders"`) {
		t.Fatal(out)
	}
	for _, match := range regexp.MustCompile("`queen (.*?)`").FindAllStringSubmatch(p.Advice, -1) {
		commands = append(commands, match[1])
	}
	return stored, commands
}

func awaitPush(t *testing.T, push func() int) {
	t.Helper()
	harness.Eventually(t, 4*time.Minute, func() (bool, string) {
		status := push()
		return status == http.StatusCreated, fmt.Sprint("a push gets ", status)
	})
}

func TestDiskFullOfUnmirroredRecords(t *testing.T) {
	t.Parallel()
	for _, remedy := range []string{"repair the sink", "lose records"} {
		t.Run(remedy, func(t *testing.T) {
			t.Parallel()
			g := harness.StartGateway(t, t.TempDir(), "lake")
			proxy := harness.StartProxy(t, g.URL)
			proxy.SetFault(harness.Down)
			dir, enter := mountSmallDisk(t)
			b := harness.StartBroker(t, dir, coverEnv(proxy.URL), enter...)
			requestOK(t, b, "POST", "/api/v1/configure", shortRetention("orders"))
			body := largePush()
			push := func() int {
				status, _, _ := b.Do("POST", "/api/v1/push", body)
				return status
			}
			stored, commands := fillUnmirrored(t, b, push)

			if remedy == "repair the sink" {
				proxy.SetFault(nil)
				awaitPush(t, push)
				waitForCounts(t, g.Lake("lake"), "orders", stored+1, 0)
				return
			}

			expectCommand(t, b, 0, commands[0])
			awaitPush(t, push)
			expectCommand(t, b, 0, commands[1])
			proxy.SetFault(nil)
			harness.Eventually(t, 2*time.Minute, func() (bool, string) {
				mirrored, lost := countInLake(t, g.Lake("lake"), "orders")
				return lost > 0 && mirrored+lost == stored+1, fmt.Sprintf("%d mirrored, %d lost", mirrored, lost)
			})
		})
	}
}

func TestDiskFullOfATenantsUnmirroredRecords(t *testing.T) {
	t.Parallel()
	c := &tenantCell{t: t}
	c.ports[1] = freeport.Reserve(t)
	dir, enter := mountSmallDisk(t)
	b := harness.StartBroker(t, dir, tenantNodeEnv(c.ports[1]), enter...)
	acme := c.provision("acme", "jsonl")
	tokenFile := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(tokenFile, []byte(walkthroughToken), 0o600); err != nil {
		t.Fatal(err)
	}
	control := func(command string) {
		t.Helper()
		mustRunCommand(t, append(strings.Fields(command), "--proxy", c.proxyURL(1), "--token-file", tokenFile)...)
	}
	control("tenant sink set acme enabled=false")
	body := string(largePush())
	push := func() int {
		status, _ := c.call(1, "POST", "/api/v1/push", body, http.Header{"Authorization": {"Bearer " + acme.key}})
		return status
	}

	_, commands := fillUnmirrored(t, b, push)
	if len(commands) != 2 {
		t.Fatalf("the advice has the commands %q", commands)
	}
	asTenant := []string{"--broker", c.proxyURL(1), "--token", acme.key}
	mustRunCommand(t, append(strings.Fields(commands[0]), asTenant...)...)
	awaitPush(t, push)
	mustRunCommand(t, append(strings.Fields(commands[1]), asTenant...)...)
}
