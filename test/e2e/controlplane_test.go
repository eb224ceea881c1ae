package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

func TestConcurrentControlPlaneCallsOnThreeNodes(t *testing.T) {
	t.Parallel()
	const token = "token-of-the-control-plane"
	c := harness.NewCluster(t, harness.Env{}.With("QUEEN_PROXY_EMBEDDED", "true", "QUEEN_PROXY_CP_TOKEN", token,
		"QUEEN_PROXY_SHARED_HOSTS", "127.0.0.1"))

	var urls []string
	for id := 1; id <= 3; id++ {
		port := fmt.Sprint(freeport.Reserve(t))
		c.Launch(id, "QUEEN_PROXY_PORT", port)
		urls = append(urls, "http://127.0.0.1:"+port)
	}
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
	}

	var apiKey string
	// onAll sends a request to all nodes at once, and returns each status and body, sorted.
	onAll := func(method, path, body string) []string {
		responses := make([]string, len(urls))
		var calls sync.WaitGroup
		for i, url := range urls {
			req, err := http.NewRequestWithContext(t.Context(), method, url+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("X-Queen-Cp-Token", token)
			req.Header.Set("Authorization", "Bearer "+apiKey)

			calls.Go(func() {
				resp, err := http.DefaultClient.Do(req)
				if err != nil {
					responses[i] = err.Error()
					return
				}
				defer resp.Body.Close()
				text, _ := io.ReadAll(resp.Body)
				responses[i] = fmt.Sprintf("%d %s", resp.StatusCode, text)
			})
		}

		calls.Wait()
		slices.Sort(responses)
		return responses
	}

	expect := func(responses []string, text string) {
		t.Helper()
		if slices.ContainsFunc(responses, func(r string) bool { return !strings.Contains(r, text) }) {
			t.Fatalf("got %q, want %s in each", responses, text)
		}
	}

	var items []harness.Item
	for i := range 40 { // more queues than one call purges
		items = append(items, harness.Item{Queue: fmt.Sprint("q", i), Partition: "p", Payload: "1"})
	}
	push := string(harness.PushBody(items))

	for range 3 { // each round creates the tenant "acme" again
		responses := onAll("POST", "/api/cp/provision", `{"tenant_slug":"acme"}`)
		expect(responses[1:], `"code":"conflict"`)
		var created provisionResponse
		if err := json.Unmarshal([]byte(strings.TrimPrefix(responses[0], "201 ")), &created); err != nil {
			t.Fatal(responses, err)
		}
		apiKey = created.Key.APIKey
		expect(onAll("POST", "/api/v1/push", push), "201 ")
		expect(onAll("GET", "/api/cp/clusters/acme/usage", ""), `"queues":40,"partitions":40,"messages":120,`)

		expect(onAll("PUT", "/api/cp/tenants/acme/status", `{"status":"deleting"}`), "200 ")
		expect(onAll("POST", "/api/v1/push", push), `"code":"cluster_suspended"`)
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			all := fmt.Sprint(onAll("POST", "/api/cp/tenants/acme/purge", ""))
			return strings.Contains(all, `"done":true`), all
		})

		expect(onAll("GET", "/api/cp/clusters/acme/usage", ""), `"queues":0,`)
		expect(onAll("DELETE", "/api/cp/tenants/acme", "")[:1], `"deleted":true`)
		expect(onAll("GET", "/api/cp/clusters", ""), `{"clusters":[]}`)
		expect(onAll("POST", "/api/v1/push", push), `"code":"unauthorized"`)
	}
}
