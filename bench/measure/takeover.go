package measure

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/bench/child"
	"queen/bench/numbers"
	"queen/bench/report"
	"queen/internal/retry"
)

// After its owner was killed, a queue continues at another node within the TTL of its lease and 2 s
// (contract 4).
const (
	takeoverTTL          = 10 * time.Second // QUEEN_S3_LEASE_TTL_MS
	takeoverTarget       = takeoverTTL + 2*time.Second
	takeoverNodes        = 3
	takeoverQueues       = 12
	takeoverTimeout      = 2 * time.Minute // of each wait
	takeoverPollInterval = 10 * time.Millisecond
)

// Log lines of a node that has taken the lease of a queue, and of one that was elected.
const (
	lineOwned = "this node owns the queue"
	lineLeads = "this node is now the leader"
)

// takeoverResult has the times after the kill, in s: until another node led the cluster (0: the
// killed one did not lead), until other nodes owned all of its queues, and until each of these had
// its next window in the lake.
type takeoverResult struct{ led, owned, moved float64 }

func (b *Bench) takeovers(ctx context.Context) error {
	s, err := b.store(ctx)
	if err != nil {
		return err
	}
	defer s.Kill()
	var leaders, followers []takeoverResult
	for run := range b.Sizes.Runs {
		for _, leads := range []bool{true, false} {
			one, err := b.takeover(ctx, s, fmt.Sprintf("takeover%d-%t", run, leads), leads)
			if err != nil {
				return err
			}
			if leads {
				leaders = append(leaders, one)
			} else {
				followers = append(followers, one)
			}
		}
	}
	return b.takeoverLines(leaders, followers)
}

// takeover kills one node of a fresh cluster at the worst moment, which is right after it has
// refreshed its leases, and with records that it has not mirrored yet, so that the others have
// something to continue.
func (b *Bench) takeover(ctx context.Context, s *store, name string, leads bool) (t takeoverResult, err error) {
	c, err := b.cluster(ctx, s, name)
	defer func() { err = errors.Join(err, c.close()) }()
	if err != nil {
		return t, err
	}
	if err := c.push(ctx, c.nodes[0]); err != nil {
		return t, err
	}
	if err := c.waitBalanced(ctx); err != nil {
		return t, err
	}
	victim, others, err := c.choose(ctx, leads)
	if err != nil {
		return t, err
	}
	queues, err := victim.owned(ctx)
	if err != nil {
		return t, err
	}
	if err := c.waitRefreshed(ctx, others[0], queues[0]); err != nil {
		return t, err
	}
	if err := c.push(ctx, others[0]); err != nil {
		return t, err
	}
	killed := time.Now()
	victim.Kill()
	return waitTakenOver(ctx, others, queues, killed)
}

// cluster is three brokers on this machine whose sinks share some queues.
type cluster struct {
	name   string // of the sink
	nodes  []*broker
	dirs   []string
	queues []string
}

// cluster starts the nodes and waits until all of them serve. The caller has to end it even if that
// fails.
func (b *Bench) cluster(ctx context.Context, s *store, name string) (*cluster, error) {
	c := &cluster{name: name}
	for i := range takeoverQueues {
		c.queues = append(c.queues, "shared-"+strconv.Itoa(i))
	}
	ports, err := freePorts(2 * takeoverNodes)
	if err != nil {
		return c, err
	}
	var peers []string
	for i := range takeoverNodes {
		peers = append(peers, fmt.Sprintf("%d=127.0.0.1:%d/127.0.0.1:%d", i+1, ports[2*i], ports[2*i+1]))
	}
	for i := range takeoverNodes {
		dir := b.newDir("node")
		port := strconv.Itoa(ports[2*i+1])
		q, err := b.start(ctx, dir, with(clusterSettings(s, c), "PORT", port, "QUEEN_RAFT_NODE_ID", strconv.Itoa(i+1),
			"QUEEN_RAFT_PEERS", strings.Join(peers, ",")))
		if err != nil {
			return c, err
		}
		q.url = "http://127.0.0.1:" + port
		c.nodes = append(c.nodes, q)
		c.dirs = append(c.dirs, dir)
	}
	return c, pollUntil(ctx, "all nodes are healthy", func(ctx context.Context) (bool, error) {
		return !slices.ContainsFunc(c.nodes, func(q *broker) bool { return !healthy(ctx, q.url) }), nil
	})
}

// clusterSettings are those that all nodes share. Guard and discovery are the product's defaults.
func clusterSettings(s *store, c *cluster) map[string]string {
	settings := with(sinkSettings(s, c.name), "QUEEN_S3_QUEUES", strings.Join(c.queues, ","), "QUEEN_S3_LEASE_TTL_MS",
		strconv.FormatInt(takeoverTTL.Milliseconds(), 10),
		"QUEEN_RAFT_TOKEN", "bench-token")
	delete(settings, "QUEEN_S3_SAFE_GUARD_MS")
	delete(settings, "QUEEN_S3_DISCOVERY_INTERVAL_MS")
	return settings
}

// close kills what still runs and removes what it wrote.
func (c *cluster) close() error {
	var errs []error
	for _, q := range c.nodes {
		q.Kill()
	}
	for _, dir := range c.dirs {
		errs = append(errs, os.RemoveAll(dir))
	}
	return errors.Join(errs...)
}

// pollUntil polls until the condition holds.
func pollUntil(ctx context.Context, what string, yes func(ctx context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, takeoverTimeout)
	defer cancel()
	for {
		if ok, err := yes(ctx); ok || err != nil {
			return err
		}
		if err := retry.Sleep(ctx, takeoverPollInterval); err != nil {
			return fmt.Errorf("timed out waiting until %s: %w", what, err)
		}
	}
}

// push puts one record into each queue.
func (c *cluster) push(ctx context.Context, q *broker) error {
	var items []map[string]any
	for _, queue := range c.queues {
		items = append(items, map[string]any{"queue": queue, "partition": "p", "payload": "x"})
	}
	body, err := json.Marshal(map[string]any{"items": items})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, q.url+"/api/v1/push", bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusCreated {
		return fmt.Errorf("a push returned %s", resp.Status)
	}
	return nil
}

// waitBalanced waits until each node runs as many queues as the others, and each queue's first
// record is in the lake.
func (c *cluster) waitBalanced(ctx context.Context) error {
	return pollUntil(ctx, "the queues are shared evenly", func(ctx context.Context) (bool, error) {
		for _, q := range c.nodes {
			names, err := q.owned(ctx)
			if err != nil || len(names) != takeoverQueues/takeoverNodes {
				return false, err
			}
		}
		return true, nil
	})
}

// owned are the queues that a node runs and has mirrored a window of.
func (q *broker) owned(ctx context.Context) ([]string, error) {
	var s status
	if err := q.get(ctx, "/status", &s); err != nil {
		return nil, err
	}
	var out []string
	for _, sink := range s.S3.Sinks {
		for _, queue := range sink.Queues {
			if queue.OwnedHere && queue.K > 0 {
				out = append(out, queue.Name)
			}
		}
	}
	return out, nil
}

// choose takes the node that leads the cluster, or one that does not, and returns the others too.
func (c *cluster) choose(ctx context.Context, leads bool) (victim *broker, others []*broker, err error) {
	for _, q := range c.nodes {
		var health struct{ Raft struct{ Leader bool } }
		if err := q.get(ctx, "/health", &health); err != nil {
			return nil, nil, err
		}
		if victim == nil && health.Raft.Leader == leads {
			victim = q
		} else {
			others = append(others, q)
		}
	}
	if victim == nil {
		return nil, nil, errors.New("no node leads the cluster")
	}
	return victim, others, nil
}

// waitRefreshed waits until the lease of a queue is written again. A node writes all of its leases
// at once.
func (c *cluster) waitRefreshed(ctx context.Context, q *broker, queue string) error {
	first := uint64(0)
	return pollUntil(ctx, "the leases are refreshed", func(ctx context.Context) (bool, error) {
		var row struct{ Version uint64 }
		if err := q.get(ctx, "/api/v1/kv/queen-s3/s3:"+c.name+":"+queue+":lease", &row); err != nil {
			return false, err
		}
		if row.Version == 0 {
			return false, fmt.Errorf("there is no lease of %s", queue)
		}
		if first == 0 {
			first = row.Version
		}
		return row.Version != first, nil
	})
}

// waitTakenOver reads what two nodes log until they have committed a window of each queue.
func waitTakenOver(
	ctx context.Context, nodes []*broker, queues []string, killed time.Time,
) (t takeoverResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, takeoverTimeout)
	defer cancel()
	left := slices.Clone(queues)
	for len(left) > 0 {
		var l child.Line
		select {
		case l = <-nodes[0].lines:
		case l = <-nodes[1].lines:
		case <-ctx.Done():
			return t, fmt.Errorf("no node took over %v: %w", left, context.Cause(ctx))
		}
		after := l.At.Sub(killed).Seconds()
		i := slices.IndexFunc(left, func(queue string) bool { return isOfQueue(l.Text, queue) })
		switch {
		case after < 0:
		case strings.Contains(l.Text, lineLeads):
			t.led = after
		case i < 0:
		case strings.Contains(l.Text, lineOwned):
			t.owned = max(t.owned, after)
		case strings.Contains(l.Text, lineCommitted):
			t.moved = max(t.moved, after)
			left = slices.Delete(left, i, i+1)
		}
	}
	return t, nil
}

func (b *Bench) takeoverLines(leaders, followers []takeoverResult) error {
	largest := takeoverTarget.Seconds()
	for _, l := range []struct {
		who string
		all []takeoverResult
	}{{"a killed leader's queues are taken over", leaders}, {"a killed follower's queues are taken over", followers}} {
		owned := column(l.all, func(t takeoverResult) float64 { return t.owned })
		moved := column(l.all, func(t takeoverResult) float64 { return t.moved })
		t := numbers.Median(moved)
		notes := []string{
			"s from kill -9 until the last of its queues had its next window in the lake: " + numbers.List(moved,
				2) + "; until another node owned it: " + numbers.List(owned, 2),
			fmt.Sprintf("%d nodes, %d queues, a TTL of %s; killed right after it refreshed its leases, "+
				"so this is the longest that it takes", takeoverNodes,
				takeoverQueues, takeoverTTL)}
		if led := column(l.all, func(t takeoverResult) float64 { return t.led }); slices.Max(led) > 0 {
			notes = append(notes, "s until another node led the cluster: "+numbers.List(led, 2))
		}
		err := b.add(report.Line{Row: "restart.takeover", What: l.who, Target: fmt.Sprintf("<= %.0f s",
			largest), Measured: fmt.Sprintf("%.2f s", t),
			Ratio: fmt.Sprintf("%.2f", t/largest), Result: report.AtMost(t, largest, true), Notes: notes},
			"-only takeover")
		if err != nil {
			return err
		}
	}
	return nil
}
