package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/broker/api"
	"queen/broker/consume"
	"queen/broker/state"
	"queen/commit"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	maxGroups = 50 // in a QueueDetail
	// maxHistoryQueries limits concurrent history queries to other nodes. The queries use the same
	// streams as forwarded commands, and must leave most of those streams free.
	maxHistoryQueries = 4
)

// Overview implements api.Console with an Overview.
func (c *Console) Overview(ctx context.Context, req api.ConsoleRequest) (any, error) {
	s := c.snapshot()
	tenant := req.Tenant.String()
	out := Overview{
		Version:  c.opts.Version,
		Tenant:   tenant,
		Operator: req.Operator,
		Problems: []Problem{},
		Nodes:    []Node{},
		Sinks:    []Sink{},
	}
	for _, p := range s.problems {
		if req.Operator {
			out.Problems = append(out.Problems, p)
		} else if p.Tenant == tenant || (p.Tenant == "" && p.Severity == SeverityError) {
			out.Problems = append(out.Problems, *forTenant(&p))
		}
	}
	for _, sink := range s.sinks {
		if req.Operator || sink.Tenant == tenant {
			out.Sinks = append(out.Sinks, *sink)
		}
	}
	if req.Operator {
		for _, n := range s.nodes {
			if !req.Admin {
				n.Address = ""
			}
			if !req.Admin && n.Role == roleUnreachable {
				n.Error = "no response" // the original error would reveal the address
			}
			out.Nodes = append(out.Nodes, n)
		}
	}
	out.Totals.PushRate, out.Totals.ConsumeRate = c.sampler.rates(queueKey{Tenant: req.Tenant})
	// Ignore the error: if the state has failed, Problems already says so.
	_ = c.opts.Broker.State().ReadInTurn(ctx, req.Tenant, func(rd *state.Reader) error {
		for _, queue := range rd.Queues(req.Tenant) {
			out.Totals.Queues++
			out.Totals.DeadLetters += rd.Consumers(queue.ID).NumDeadLetters()
		}
		return nil
	})
	return out, nil
}

// forTenant returns a copy of p without the details about nodes, which only operators may see. It
// returns nil if p is nil.
func forTenant(p *Problem) *Problem {
	if p == nil {
		return nil
	}
	p = new(*p)
	p.Nodes = nil
	switch p.Cause {
	case CauseNotMember, CauseRaftToken, CauseLostQuorum, CauseNoLeader, CauseNodeFailed, CauseDiskFull,
		CauseSinkCrashed, CauseSinkStalled:
		p.Detail = ""
		p.Advice = "Tell the operator of this cluster."
	}
	return p
}

// listedQueue holds the fields of a queue that searching and sorting need.
type listedQueue struct {
	config   *state.QueueConfig
	mirror   *Mirror   // may be nil
	problems []Problem // of its consumers
	pushRate float64
}

// listQueue returns what the snapshot knows about a queue.
func (s *snapshot) listQueue(config *state.QueueConfig) listedQueue {
	key := queueKey{Tenant: config.Tenant, Queue: config.Name}
	return listedQueue{
		config:   config,
		mirror:   s.mirrors[key.Tenant.String()][key.Queue],
		problems: s.queueProblems[key],
	}
}

// urgency is 2 for a queue with an error, 1 with a warning, and otherwise 0.
func (q listedQueue) urgency() int {
	switch {
	case q.mirror == nil || q.mirror.Problem == nil:
		return min(len(q.problems), 1) // the problems of consumers are warnings
	case q.mirror.Problem.Severity == SeverityWarning:
		return 1
	}
	return 2
}

func (q listedQueue) lag() float64 {
	if q.mirror == nil || q.mirror.LagSeconds == nil {
		return -1
	}
	return *q.mirror.LagSeconds
}

// Queues implements api.Console with a QueuePage. By default, queues with problems come first. Only
// the partitions of the page's queues are scanned.
func (c *Console) Queues(ctx context.Context, req api.ConsoleRequest) (any, error) {
	s := c.snapshot()
	var found []listedQueue
	err := c.opts.Broker.State().InTurn(ctx, req.Tenant, func() (err error) {
		found, err = c.findQueues(req, s)
		return err
	})
	if err != nil {
		return nil, err
	}
	page := QueuePage{Total: len(found), Offset: req.Offset, Queues: []Queue{}}
	found = slices.Clone(found[min(req.Offset, len(found)):min(req.Offset+req.Limit, len(found))]) // frees the rest
	for _, listed := range found {
		q, _, err := c.describeQueue(ctx, req, listed)
		if err != nil {
			return nil, err
		}
		page.Queues = append(page.Queues, q)
	}
	return page, nil
}

// findQueues returns the queues that match the request's search, in the requested sort order.
func (c *Console) findQueues(req api.ConsoleRequest, s *snapshot) ([]listedQueue, error) {
	var configs []*state.QueueConfig
	err := c.opts.Broker.State().Read(func(rd *state.Reader) error {
		configs = rd.Queues(req.Tenant)
		return nil
	})
	if err != nil {
		return nil, err
	}
	var found []listedQueue
	search := strings.ToLower(req.Search)
	for _, config := range configs {
		if strings.Contains(strings.ToLower(config.Name), search) {
			q := s.listQueue(config)
			if req.Sort == "rate" {
				q.pushRate, _ = c.sampler.rates(queueKey{Tenant: req.Tenant, Queue: config.Name})
			}
			found = append(found, q)
		}
	}
	slices.SortFunc(found, func(a, b listedQueue) (order int) {
		switch req.Sort {
		case "":
			order = b.urgency() - a.urgency()
		case "lag":
			order = cmp.Compare(b.lag(), a.lag())
		case "rate":
			order = cmp.Compare(b.pushRate, a.pushRate)
		}
		return cmp.Or(order, strings.Compare(a.config.Name, b.config.Name))
	})
	return found, nil
}

// describeQueue returns the details of a queue and the names of its first 50 groups.
func (c *Console) describeQueue(
	ctx context.Context, req api.ConsoleRequest, listed listedQueue,
) (q Queue, groups []string, err error) {
	config := listed.config
	m := listed.mirror
	if m != nil && !req.Operator {
		m = new(*m)
		m.Problem = forTenant(m.Problem)
	}
	q = Queue{Name: config.Name, Mirror: m, Problems: append([]Problem{}, listed.problems...)}
	q.PushRate, q.ConsumeRate = c.sampler.rates(queueKey{Tenant: req.Tenant, Queue: config.Name})
	slowest := ""
	err = c.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, exists := rd.QueueByID(config.ID); !exists {
			return nil
		}
		consumers := rd.Consumers(config.ID)
		q.Partitions = rd.PartitionCount(config.ID)
		q.Bytes = rd.Segments(config.ID).Size()
		q.DeadLetters = consumers.NumDeadLetters()
		q.GroupCount = len(consumers.Groups())
		for _, g := range consumers.Groups()[:min(q.GroupCount, maxGroups)] {
			groups = append(groups, g.Name)
			slowest = cmp.Or(slowest, g.Name)
		}
		if oldest, ok := consumers.OldestBacklog(); ok {
			slowest = oldest.Group
		}
		return nil
	})
	if err != nil {
		return q, nil, err
	}
	q.DiskBytes, err = c.opts.Broker.State().QueueDiskBytes(ctx, req.Tenant, config.ID)
	if err != nil {
		return q, nil, err
	}
	group, messages, err := c.measureGroup(ctx, config, slowest)
	q.Messages = messages
	if q.GroupCount > 0 {
		q.Slowest = &group
	}
	return q, groups, err
}

// measureGroup returns the lag of a group, and the number of messages in its queue.
func (c *Console) measureGroup(ctx context.Context, q *state.QueueConfig, name string) (Group, int64, error) {
	st := c.opts.Broker.State()
	g := Group{Name: name}
	var messages int64
	var stalledSince record.Micros
	now := st.Now()
	err := st.ScanProgress(ctx, q.Tenant, q.ID, name, func(p state.Partition, progress consume.Progress) error {
		messages += p.Next - p.Start
		if progress.Head != 0 {
			g.Lag += p.Next - progress.Next
			g.Leased += progress.Leased()
			g.LagSeconds = max(g.LagSeconds, float64(now.Sub(progress.Head).Milliseconds())/1000)
			stalledSince = progress.EarlierStall(stalledSince)
		}
		return nil
	})
	stalled := stalledFor(stalledSince, now)
	g.StalledSeconds = stalled.Round(time.Millisecond).Seconds()
	g.Stuck = stalled >= stuckAfter
	return g, messages, err
}

// Queue implements api.Console with a QueueDetail.
func (c *Console) Queue(ctx context.Context, req api.ConsoleRequest) (any, error) {
	var config *state.QueueConfig
	err := c.opts.Broker.State().Read(func(rd *state.Reader) error {
		var exists bool
		config, exists = rd.Queue(req.Tenant, req.Queue)
		if !exists {
			return api.NotFoundError(fmt.Sprintf("there is no queue %.256q", req.Queue))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	tenant := req.Tenant.String()
	q, groups, err := c.describeQueue(ctx, req, c.snapshot().listQueue(config))
	if err != nil {
		return nil, err
	}
	out := QueueDetail{Queue: q, Groups: []Group{}, SQL: []SQL{}}
	for _, name := range groups {
		g, _, err := c.measureGroup(ctx, config, name)
		if err != nil {
			return nil, err
		}
		out.Groups = append(out.Groups, g)
	}
	if cfg, _ := c.opts.Sinks.Bucket(tenant); cfg != nil && q.Mirror != nil {
		out.SQL = queryScripts(cfg, req.Queue)
		key := commit.NewKeys(cfg.Name, record.EscapeName(req.Queue)).Start()
		entries, _ := c.opts.Broker.LocalKV(tenant).Entries(ctx, []string{key}) // the state was just read
		for _, entry := range entries {
			if start, err := sinkapi.ParseStart(entry.Value); err == nil && start > config.Created {
				out.SkippedBefore = start.ISO()
			}
		}
	}
	return out, nil
}

// History implements api.Console with a History. Nodes that do not respond are left out.
func (c *Console) History(ctx context.Context, req api.ConsoleRequest) (any, error) {
	key := queueKey{Tenant: req.Tenant, Queue: req.Queue}
	nodes := c.snapshot().nodes
	lags := make([]Series, len(nodes))
	ctx, cancel := withPeerTimeout(ctx)
	defer cancel()
	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.Self {
			lags[i] = c.lagSeries(key)
		} else if n.Error == "" && c.queries.Acquire(ctx, 1) == nil {
			wg.Go(func() {
				defer c.queries.Release(1)
				_ = c.ask(ctx, n.ID, query{Lag: &key}, &lags[i]) // the overview reports nodes that are down
			})
		}
	}
	wg.Wait()
	return History{
		Pushed:   c.sampler.series(key, c.nodeID(), func(s sample) float32 { return s.pushed }),
		Consumed: c.sampler.series(key, c.nodeID(), func(s sample) float32 { return s.consumed }),
		Lag: slices.DeleteFunc(lags, func(s Series) bool {
			return !slices.ContainsFunc(s.Values, func(v *float32) bool { return v != nil })
		}),
	}, nil
}
