package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"queen/test/harness"
)

// Load of the clients.
const (
	partitions     = 4                // of each queue
	requestTimeout = 4 * time.Second  // a node that takes longer is paused or cut off
	pushTimeout    = 12 * time.Second // for all attempts of one push; a client may give up earlier
)

func queues() []string {
	return []string{"orders", "clicks", "payments", "audit", "mail", "stock"}
}

// record describes one record that a client has sent. Its index in pusher.sent is its sequence
// number, seq, which counts across all queues.
type record struct {
	queue, partition string
	acked            bool
	offset           int64 // as in the response, if acked
}

// pusher is a client that sends one push after another to random nodes. It retries each push until
// the push is acknowledged or its time is up.
type pusher struct {
	id    int
	sent  []record // indexed by seq; others may read it only after run has returned
	nodes []*node
	http  *http.Client
	r     *rand.Rand
	stats *loadStats
}

// loadStats are totals over all clients.
type loadStats struct {
	pushes, records, unknown, rejected, gaveUp atomic.Int64

	mu    sync.Mutex
	texts map[string]int // counts the responses other than success, by text
}

func (s *loadStats) note(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.texts == nil {
		s.texts = map[string]int{}
	}
	s.texts[text]++
}

func txID(client, seq int) string { return fmt.Sprintf("c%d-%07d", client, seq) }

// payload returns the content of a client's record seq: a unique text of varying length.
func payload(client, seq int) string {
	return fmt.Sprintf(`{"c":%d, "n":%d,"total":%d.00,"pad":"%s"}`,
		client, seq, seq%977, strings.Repeat("x", (seq*37+client)%300))
}

// run sends pushes until ctx ends.
func (p *pusher) run(ctx context.Context, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		p.push(ctx)
	}
}

// push builds a push of 1 to 3 appends. It retries the push until a node acknowledges it, or a
// random deadline passes.
func (p *pusher) push(ctx context.Context) {
	first := len(p.sent)
	var items []harness.Item
	for range 1 + p.r.IntN(3) {
		queue, partition := queues()[p.r.IntN(len(queues()))], fmt.Sprintf("p%d", p.r.IntN(partitions))
		count := 1
		if p.r.IntN(3) == 0 {
			count += p.r.IntN(40)
		}
		for range count {
			seq := len(p.sent)
			p.sent = append(p.sent, record{queue: queue, partition: partition, offset: -1})
			items = append(items, harness.Item{
				Queue: queue, Partition: partition, TxID: txID(p.id, seq), Payload: payload(p.id, seq),
			})
		}
	}

	body, until := harness.PushBody(items), time.Now().Add(time.Duration(p.r.Int64N(int64(pushTimeout))))
	for node := p.r.IntN(len(p.nodes)); ; node = p.r.IntN(len(p.nodes)) {
		offsets, err := p.send(p.nodes[node], body, len(items))
		if err == nil {
			for i, offset := range offsets {
				p.sent[first+i].acked, p.sent[first+i].offset = true, offset
			}
			p.stats.pushes.Add(1)
			p.stats.records.Add(int64(len(items)))
			return
		}

		if ctx.Err() != nil || time.Now().After(until) {
			p.stats.gaveUp.Add(1)
			return
		}
		select {
		case <-time.After(50*time.Millisecond + time.Duration(p.r.IntN(150))*time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// send sends a push to one node, and returns the offsets. An error means that the push was not
// acknowledged, but it may still have been stored. send counts the reason in p.stats.
func (p *pusher) send(n *node, body []byte, items int) ([]int64, error) {
	status, out, err := post(p.http, n.url+"/api/v1/push", body)
	if err != nil {
		if errors.Is(err, errNotSent) {
			p.stats.rejected.Add(1)
		} else {
			p.stats.unknown.Add(1)
		}
		return nil, err
	}

	if status != http.StatusCreated {
		var e struct{ Code string }
		if json.Unmarshal(out, &e) != nil || e.Code == "" {
			e.Code = string(out)
		}
		switch e.Code {
		case "no_leader", "storage_full":
			p.stats.rejected.Add(1)
		default:
			p.stats.unknown.Add(1)
		}

		p.stats.note(fmt.Sprintf("push %d %s", status, e.Code))
		if status >= 500 && e.Code == "internal" {
			p.stats.note(fmt.Sprintf("push 500 of node %d at %s: %s",
				n.id, time.Now().UTC().Format("15:04:05.000"), out))
		}
		return nil, fmt.Errorf("push: %d %s", status, out)
	}

	var results []struct {
		Status string
		Offset int64
	}
	if err := json.Unmarshal(out, &results); err != nil || len(results) != items {
		p.stats.note("push 201 that can't be read")
		return nil, fmt.Errorf("unexpected push response: %s", out)
	}

	offsets := make([]int64, items)
	for i, r := range results {
		offsets[i] = r.Offset
		if r.Status != "queued" && r.Status != "duplicate" {
			p.stats.note("push item " + r.Status)
			return nil, fmt.Errorf("push item %d: %s", i, r.Status)
		}
	}
	return offsets, nil
}

// errNotSent marks an error of a request that cannot have reached the node.
var errNotSent = errors.New("not sent")

// post sends a request and never retries it. If the connection breaks, the node may already have
// received the request.
func post(c *http.Client, url string, body []byte) (int, []byte, error) {
	// NopCloser leaves req.GetBody unset, so net/http cannot silently send the request again.
	req, err := http.NewRequest(http.MethodPost, url, io.NopCloser(bytes.NewReader(body)))
	if err != nil {
		return 0, nil, err
	}
	req.ContentLength = int64(len(body))
	req.Header.Set("Content-Type", "application/json")

	resp, err := c.Do(req)
	if err != nil {
		var op *net.OpError
		if (errors.As(err, &op) && op.Op == "dial") || errors.Is(err, syscall.ECONNREFUSED) {
			return 0, nil, fmt.Errorf("%w: %w", errNotSent, err)
		}
		return 0, nil, err
	}

	defer resp.Body.Close()
	out, err := io.ReadAll(resp.Body)
	return resp.StatusCode, out, err
}
