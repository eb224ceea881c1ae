package chaos

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"queen/internal/testutil/tabletest"
	"queen/test/harness"
)

// fetchedRecord is a record in a node's log.
type fetchedRecord struct {
	Offset        int64
	TransactionID string `json:"transactionId"`
	TS            string
	Payload       json.RawMessage
}

type partitionKey struct{ queue, partition string }

func pushedPartitions() (all []partitionKey) {
	for _, q := range queues() {
		for p := range partitions {
			all = append(all, partitionKey{q, fmt.Sprintf("p%d", p)})
		}
	}
	return all
}

// readLog reads partitions from their beginning.
func (c *cluster) readLog(t testing.TB, n *node, keys []partitionKey) map[partitionKey][]fetchedRecord {
	t.Helper()
	out := map[partitionKey][]fetchedRecord{}
	for _, at := range keys {
		all, err := c.readPartition(n, at)
		if err != nil {
			t.Fatalf("node %d: %v", n.id, err)
		}
		out[at] = all
	}
	return out
}

func (c *cluster) readPartition(n *node, at partitionKey) (all []fetchedRecord, err error) {
	for next := int64(0); ; {
		body := fmt.Sprintf(`{"entries":[{"queue":%q,"partition":%q,"offset":%d,"maxBytes":%d}]}`,
			at.queue, at.partition, next, 8<<20)
		status, out, err := post(c.clients.slow, n.url+"/api/v1/fetch", []byte(body))
		if err != nil {
			return nil, fmt.Errorf("fetch %v: %w", at, err)
		}
		if status != http.StatusOK {
			return nil, fmt.Errorf("fetch %v: %d %s", at, status, out)
		}

		var response struct {
			Entries []struct {
				Records        []fetchedRecord
				LogStartOffset int64
				HighWatermark  int64
				Error          string
			}
		}
		valid := json.Unmarshal(out, &response) == nil && len(response.Entries) == 1
		mayBeTrimmed := c.profile.retention || isErased(at.queue)
		if valid && mayBeTrimmed && next == 0 && response.Entries[0].LogStartOffset > 0 {
			next = response.Entries[0].LogStartOffset
			continue
		}
		if !valid || response.Entries[0].Error != "" {
			return nil, fmt.Errorf("fetch %v at %d: unexpected response %.300s", at, next, out)
		}

		for _, r := range response.Entries[0].Records {
			if r.Offset != next {
				return nil, fmt.Errorf("fetch %v: got offset %d, want %d", at, r.Offset, next)
			}
			next++
		}
		all = append(all, response.Entries[0].Records...)
		if next >= response.Entries[0].HighWatermark {
			return all, nil
		}
	}
}

// auditLog compares the responses that clients got with the log, and returns every violation.
func auditLog(clients []*pusher, log map[partitionKey][]fetchedRecord) (problems violations) {
	found := make([][]int8, len(clients))
	for i, p := range clients {
		found[i] = make([]int8, len(p.sent))
	}

	for at, records := range log {
		// For each client, last is 1 + the highest acknowledged seq found so far in this partition.
		last := make([]int, len(clients))
		for _, r := range records {
			var id, seq int
			if _, err := fmt.Sscanf(r.TransactionID, "c%d-%d", &id, &seq); err != nil || id >= len(clients) ||
				seq >= len(clients[id].sent) {
				problems.add("%v offset %d: %q was never sent", at, r.Offset, r.TransactionID)
				continue
			}

			sent := clients[id].sent[seq]
			if want := payload(id, seq); string(r.Payload) != want || sent.queue != at.queue ||
				sent.partition != at.partition {
				problems.add("%s is in %v with %s; the client sent %v with %s",
					r.TransactionID, at, r.Payload, sent, want)
			}

			found[id][seq]++
			if found[id][seq] == 2 {
				problems.add("%s is in the log twice, the second time at %v offset %d", r.TransactionID, at, r.Offset)
			}

			if !sent.acked {
				continue // an unacknowledged record may be anywhere in the partition
			}
			if sent.offset != r.Offset {
				problems.add("%s is at offset %d of %v, the response said %d",
					r.TransactionID, r.Offset, at, sent.offset)
			}
			if seq < last[id]-1 {
				problems.add("%v offset %d: %s comes after %s", at, r.Offset, r.TransactionID, txID(id, last[id]-1))
			}
			last[id] = max(last[id], seq+1)
		}
	}

	for i, p := range clients {
		for seq, sent := range p.sent {
			if sent.acked && found[i][seq] == 0 {
				problems.add("%s was acknowledged in %s/%s at offset %d and is not in the log",
					txID(i, seq), sent.queue, sent.partition, sent.offset)
			}
		}
	}
	return problems
}

// violations describe what an audit found.
type violations []string

func (f *violations) add(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

// report fails the test with the first 20 violations.
func (f violations) report(t testing.TB) {
	t.Helper()
	slices.Sort(f)
	for _, text := range f[:min(len(f), 20)] {
		t.Error(text)
	}
	if len(f) > 20 {
		t.Errorf("and %d more like these", len(f)-20)
	}
}

// auditReplicas checks that all nodes have the same records in the partitions, and returns the records.
func (c *cluster) auditReplicas(t testing.TB, keys []partitionKey) (log map[partitionKey][]fetchedRecord) {
	t.Helper()
	log = c.readLog(t, c.nodes[0], keys)
	for _, n := range c.nodes[1:] {
		for at, records := range c.readLog(t, n, keys) {
			same := slices.EqualFunc(records, log[at], func(a, b fetchedRecord) bool {
				return a.Offset == b.Offset && a.TransactionID == b.TransactionID && a.TS == b.TS &&
					bytes.Equal(a.Payload, b.Payload)
			})
			if !same {
				t.Errorf("%v on node %d (%d records) is not what it is on node 1 (%d records)",
					at, n.id, len(records), len(log[at]))
			}
		}
	}
	return log
}

// auditState checks that all nodes have the same queues, queue options and KV entries.
func (c *cluster) auditState(t testing.TB) {
	t.Helper()
	want := c.stateResponses(t, c.nodes[0])
	for _, n := range c.nodes[1:] {
		for path, got := range c.stateResponses(t, n) {
			if got != want[path] {
				t.Errorf("node %d responds to %s with\n%s\nand node 1 with\n%s", n.id, path, got, want[path])
			}
		}
	}
}

// diskBytes matches a field that may differ between nodes. After a restart, a node only estimates
// the size of the transaction IDs of earlier hours.
var diskBytes = regexp.MustCompile(`"diskBytes":\d+`)

// stateResponses returns a node's responses about its queues and KV entries. It leaves out the
// sink's KV entries, because the sink keeps renewing its leases.
func (c *cluster) stateResponses(t testing.TB, n *node) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, q := range queues() {
		path := "/api/v1/resources/queues/" + q
		var body json.RawMessage
		if status, err := n.get(c.clients.slow, path, &body); err != nil || status != http.StatusOK {
			t.Fatalf("node %d: GET %s: %d %v", n.id, path, status, err)
		}
		out[path] = diskBytes.ReplaceAllString(string(body), "")
	}

	for after, page := "", 0; ; page++ {
		body := fmt.Sprintf(`[{"op":"getPrefix","ns":%q,"prefix":"k","limit":1000,"after":%q}]`, kvNamespace, after)
		if after == "" {
			body = fmt.Sprintf(`[{"op":"getPrefix","ns":%q,"prefix":"k","limit":1000}]`, kvNamespace)
		}
		status, text, err := post(c.clients.slow, n.url+"/api/v1/kv", []byte(body))
		if err != nil || status != http.StatusOK {
			t.Fatalf("node %d: kv: %d %s %v", n.id, status, text, err)
		}
		out[fmt.Sprintf("kv page %d", page)] = string(text)

		var response struct{ Results []struct{ NextAfter *string } }
		if err := json.Unmarshal(text, &response); err != nil || len(response.Results) != 1 {
			t.Fatalf("node %d: kv: %v: %s", n.id, err, text)
		}
		if response.Results[0].NextAfter == nil {
			return out
		}
		after = *response.Results[0].NextAfter
	}
}

// waitMirrored waits until the commit pointer of every queue is past the queue's last record, and
// returns the number of windows.
func (c *cluster) waitMirrored(
	t testing.TB, log map[partitionKey][]fetchedRecord, limit time.Duration,
) (windows int64) {
	t.Helper()
	for _, q := range mirroredQueues() {
		last := ""
		for at, records := range log {
			if at.queue == q && len(records) > 0 {
				// Timestamps have a fixed width, so they can be compared as text.
				last = max(last, records[len(records)-1].TS)
			}
		}

		var k int64
		harness.Eventually(t, limit, func() (bool, string) {
			pointers, err := c.commitPointers(c.nodes[0], q)
			if err != nil {
				return false, err.Error()
			}
			p := pointers[0]
			k = p.K
			return p.TEnd > last, fmt.Sprintf("the last record of %s is of %s, its lake ends at %s\n%s",
				q, last, p.TEnd, c.describeSinks())
		})
		windows += k
	}
	return windows
}

// commitPointer says that the lake has the windows up to K, which ends at TEnd.
type commitPointer struct {
	K    int64
	TEnd string
}

// commitPointers reads the commit pointers of some queues, in one request.
func (c *cluster) commitPointers(n *node, queues ...string) (pointers []commitPointer, err error) {
	var ops []string
	for _, queue := range queues {
		ops = append(ops, fmt.Sprintf(`{"op":"get","ns":"queen-s3","key":"s3:default:%s:committed"}`, queue))
	}
	status, text, err := post(c.clients.slow, n.url+"/api/v1/kv", []byte("["+strings.Join(ops, ",")+"]"))
	if err != nil {
		return nil, err
	}

	var response struct {
		Results []struct{ Value commitPointer }
	}
	if status != http.StatusOK || json.Unmarshal(text, &response) != nil || len(response.Results) != len(queues) {
		return nil, fmt.Errorf("read commit pointers: %d %s", status, text)
	}

	for _, result := range response.Results {
		pointers = append(pointers, result.Value)
	}
	return pointers, nil
}

// auditTables waits until each Iceberg table has all committed windows, and checks that every
// snapshot that was ever written holds exactly the windows up to some k.
func (c *cluster) auditTables(t testing.TB, limit time.Duration) {
	t.Helper()
	committed := map[string]int64{}
	for _, q := range mirroredQueues() {
		harness.Eventually(t, limit, func() (bool, string) {
			for _, n := range c.nodes {
				statuses, _ := n.queueStatuses(c.clients.slow) // describeSinks shows the error
				for _, s := range statuses {
					if s.Name == q && s.OwnedHere && s.K > 0 && s.Iceberg.K == s.K {
						committed[q] = s.K
						return true, ""
					}
				}
			}
			return false, fmt.Sprintf("the table of %s lags\n%s", q, c.describeSinks())
		})
	}

	heads, err := tabletest.Check(lakeWithKeptFiles{Dir: tabletest.Dir(c.lake), kept: tabletest.Dir(c.kept)})
	if err != nil {
		t.Fatal(err)
	}
	for q, k := range committed {
		if head := heads[q]; int64(head.K) < k || head.Records == 0 {
			t.Errorf("the hint of %s names %+v, but %d windows are published", q, head, k)
		}
	}
	t.Logf("the tables: %+v", heads)
}

// describeSinks returns what each node's sink reports about itself.
func (c *cluster) describeSinks() string {
	var b strings.Builder
	for _, n := range c.nodes {
		statuses, err := n.queueStatuses(c.clients.slow)
		fmt.Fprintf(&b, "node %d: %v", n.id, err)
		for _, r := range statuses {
			fmt.Fprintf(&b, " %s:%s own=%v k=%d", r.Name, r.State, r.OwnedHere, r.K)
			fmt.Fprintf(&b, " table=%+v", r.Iceberg)
			if r.LastError != nil {
				fmt.Fprintf(&b, " (%s)", r.LastError.Message)
			}
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// audit checks that no key was ever sent with two different bodies. It also reports any request
// that the suite cannot check.
func (b *bucket) audit() (problems violations, objects int) {
	keys, objects := b.rewritten()
	for _, key := range keys {
		problems.add("%s was sent with different bodies", key)
	}
	for _, request := range b.unsupportedRequests() {
		problems.add("a request to the store that this suite does not record: %s", request)
	}
	return problems, objects
}

// auditKV checks that the history of KV operations is linearizable.
func auditKV(t testing.TB, h *kvHistory) {
	t.Helper()
	unknown := 0
	for _, op := range h.ops {
		if op.Output.(kvOut).unknown {
			unknown++
		}
	}
	t.Logf("%d operations on documents, %d writes with unknown outcome", len(h.ops), unknown)

	model := kvModel()
	for _, part := range model.Partition(h.ops) {
		switch porcupine.CheckOperationsTimeout(kvModel(), part, 3*time.Minute) {
		case porcupine.Illegal:
			t.Errorf("the history of document %s is not linearizable:", part[0].Input.(kvIn).key)
			slices.SortFunc(part, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
			for _, op := range part {
				t.Logf("  %8.3f to %8.3f s, client %d: %+v -> %+v",
					float64(op.Call)/1e9, float64(op.Return)/1e9, op.ClientId, op.Input, op.Output)
			}
		case porcupine.Unknown:
			t.Errorf("the history of document %s (%d operations) could not be decided within three minutes",
				part[0].Input.(kvIn).key, len(part))
		}
	}
}

// auditLogs checks that no process has printed a panic or a fatal error of the Go runtime.
func (c *cluster) auditLogs(t testing.TB) {
	t.Helper()
	for _, n := range c.nodes {
		for _, p := range n.processes() {
			for _, line := range p.Lines() {
				if strings.HasPrefix(line, "panic:") || strings.HasPrefix(line, "fatal error:") {
					t.Errorf("node %d: %s", n.id, line)
				}
			}
		}
	}
}
