package console

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/service/groups"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/commit"
	"queen/internal/health"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const (
	// maxGroups is how many groups of each protocol a view measures, unless it is sorted by byConsumerLag.
	maxGroups     = 50
	byConsumerLag = "consumerLag"
)

// Overview returns the verdict, with the problems, the nodes and the sinks.
func (c *Console) Overview(ctx context.Context, req Request) (Overview, error) {
	s := c.monitor.Snapshot()
	out := Overview{
		Version:   c.opts.Version,
		Tenant:    req.Tenant,
		Operator:  req.Operator,
		CheckedAt: s.CheckedAt.ISO(),
		Problems:  []health.Problem{},
		Nodes:     []health.Node{},
		Sinks:     []health.Sink{},

		ClusterVersion: c.opts.Broker.State().ClusterVersion(),
	}

	for _, p := range s.Problems {
		if p.Cause == health.CauseColumnNotice && p.Tenant == req.Tenant && req.OwnTenant {
			c.nameFields(ctx, req.Tenant, &p)
		}
		if p.Cause == health.CauseColumnUnfilled && p.Tenant == req.Tenant && req.OwnTenant {
			c.nameUnfilledColumns(ctx, req.Tenant, &p)
		}
		if req.Operator && req.Admin {
			out.Problems = append(out.Problems, p.ForAdmin())
		} else if req.Operator {
			out.Problems = append(out.Problems, p)
		} else if p.Tenant == req.Tenant || (p.Tenant == record.NoTenant && p.Severity == health.SeverityError) {
			out.Problems = append(out.Problems, *forTenant(&p))
		}
	}

	for _, sink := range s.Sinks {
		if req.Operator {
			out.Sinks = append(out.Sinks, *sink)
		} else if sink.Tenant == req.Tenant {
			out.Sinks = append(out.Sinks, sinkForTenant(sink))
		}
	}

	if req.Operator {
		for _, n := range s.Nodes {
			if !req.Admin {
				n.Address = ""
			}
			if !req.Admin && n.Role == health.RoleUnreachable {
				n.Error = "no response" // the original error would reveal the address
			}
			out.Nodes = append(out.Nodes, n)
		}
	}

	out.Totals.PushRate, out.Totals.ConsumeRate = c.monitor.Rates(health.QueueKey{Tenant: req.Tenant})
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
func forTenant(p *health.Problem) *health.Problem {
	if p == nil {
		return nil
	}

	p = new(*p)
	p.Nodes = nil
	switch p.Cause {
	case health.CauseOtherCluster, health.CauseRival,
		health.CauseForming, health.CauseRestored, health.CauseDisksLost, health.CauseJoining, health.CauseNodeMoved,
		health.CauseNotMember, health.CauseRaftToken, health.CauseLostQuorum, health.CauseNoLeader,
		health.CauseNodeFailed, health.CauseDiskFull, health.CauseDiskStalled,
		health.CauseStale, health.CauseSinkCrashed, health.CauseDiskDamaged,
		health.CauseDataDamaged, health.CauseRebuildNeeded, health.CauseRecordsUnreadable, health.CauseUnconfirmed,
		health.CauseCertificateExpired, health.CauseJWKSUnavailable:
		p.Detail = ""
		p.Advice = "Tell the operator of this cluster."
	}
	return p
}

// sinkForTenant returns a copy of s that does not name the nodes of its links.
func sinkForTenant(s *health.Sink) health.Sink {
	out := *s
	out.Links = slices.Clone(s.Links)
	for i := range out.Links {
		out.Links[i].Node = 0
	}
	return out
}

// listedQueue is a queue in a list. Until describeQueue has measured the queue, the embedded Queue
// has only the name, the rates, the mirror and the problems.
type listedQueue struct {
	Queue
	config *state.QueueConfig
}

// listQueue returns what the snapshot and the sampler know about a queue.
func (c *Console) listQueue(s *health.Snapshot, config *state.QueueConfig) listedQueue {
	key := health.QueueKey{Tenant: config.Tenant, Queue: config.Name}
	q := Queue{
		Name:     config.Name,
		Mirror:   c.mirror(s, config),
		Problems: append([]health.Problem{}, s.QueueProblems[key]...),
	}
	if q.Mirror == nil {
		q.LeftInLake = s.LeftInLake(key)
	}
	q.PushRate, q.ConsumeRate = c.monitor.Rates(key)
	return listedQueue{Queue: q, config: config}
}

// mirror returns nil for an excluded queue. The snapshot may still have its name, for what a sink has
// left to do for an earlier queue.
func (c *Console) mirror(s *health.Snapshot, config *state.QueueConfig) *health.Mirror {
	m := s.Mirror(config)
	if m == nil {
		return nil
	}

	var relations []sinkstate.Relation
	// Ignore the errors: if the state has failed, the problems already say so.
	_ = c.opts.Broker.State().Read(func(rd *state.Reader) error {
		sinks, err := rd.Registrations(config.Tenant)
		for _, sink := range sinks {
			relation, _ := rd.Relation(config.Tenant, sink.Name, config.Name)
			relations = append(relations, relation)
		}
		return err
	})
	if slices.Contains(relations, sinkstate.Excluded) && !slices.ContainsFunc(relations, sinkstate.Relation.Owes) {
		return nil
	}
	return m
}

// urgency is 2 for a queue with an error, 1 for a queue with a warning, and otherwise 0.
func (q listedQueue) urgency() int {
	switch {
	case q.Mirror == nil || q.Mirror.Problem == nil:
		return min(len(q.Problems), 1) // the problems of consumers and columns are warnings
	case q.Mirror.Problem.Severity == health.SeverityWarning:
		return 1
	}
	return 2
}

// sinkRank is like urgency, but ignores the problems of consumers. It is -1 if the queue is not
// mirrored.
func (q listedQueue) sinkRank() int {
	if q.Mirror == nil {
		return -1
	}
	q.Problems = nil
	return q.urgency()
}

func (q listedQueue) lakeLag() float64 {
	if q.Mirror == nil || q.Mirror.LagSeconds == nil {
		return -1
	}
	return *q.Mirror.LagSeconds
}

// inLake returns what the lake has of the queue. Both totals are -1 if the queue is in no lake.
func (q listedQueue) inLake() sinkapi.Totals {
	if q.LeftInLake != nil {
		return *q.LeftInLake
	}
	if q.Mirror == nil || q.Mirror.Lake == nil {
		return sinkapi.Totals{Records: -1, Bytes: -1}
	}
	return *q.Mirror.Lake
}

func (q listedQueue) consumerLag() int64 {
	if q.Slowest == nil {
		return -1
	}
	return q.Slowest.Lag
}

// owner returns the node that mirrors the queue. If no such node is known, owner returns
// math.MaxInt, so that the queue sorts last.
func (q listedQueue) owner() int {
	if q.Mirror == nil || q.Mirror.OwnerNode == 0 {
		return math.MaxInt
	}
	return q.Mirror.OwnerNode
}

// quickQueueOrders returns the sort orders that need only the fields that listQueue sets.
func quickQueueOrders() orders[listedQueue] {
	return orders[listedQueue]{
		"":            largestFirst(listedQueue.urgency),
		"name":        alphabetical(func(q listedQueue) string { return q.Name }),
		"rate":        largestFirst(func(q listedQueue) float64 { return q.PushRate }),
		"consumeRate": largestFirst(func(q listedQueue) float64 { return q.ConsumeRate }),
		"lag":         largestFirst(listedQueue.lakeLag),
		"lakeRecords": largestFirst(func(q listedQueue) int64 { return q.inLake().Records }),
		"lakeBytes":   largestFirst(func(q listedQueue) int64 { return q.inLake().Bytes }),
		"sink":        largestFirst(listedQueue.sinkRank),
		"owner":       func(a, b listedQueue) int { return cmp.Compare(a.owner(), b.owner()) },
	}
}

// queueOrders returns all sort orders: quickQueueOrders, and the slow orders that need a call of
// describeQueue for every queue.
func queueOrders() orders[listedQueue] {
	all := quickQueueOrders()
	all["depth"] = largestFirst(func(q listedQueue) int64 { return q.Messages })
	all["disk"] = largestFirst(func(q listedQueue) int64 { return q.DiskBytes })
	all[byConsumerLag] = largestFirst(listedQueue.consumerLag)
	all["deadLetters"] = largestFirst(func(q listedQueue) int64 { return q.DeadLetters })
	return all
}

// Queues returns a QueuePage. By default, queues with problems come first. If
// the sort order is in quickQueueOrders, Queues scans the partitions only of the queues that it
// returns. Any other order scans the partitions of all matching queues.
func (c *Console) Queues(ctx context.Context, req Request) (QueuePage, error) {
	compare, err := queueOrders().choose(req)
	if err != nil {
		return QueuePage{}, err
	}
	found, err := c.findQueues(ctx, req)
	if err != nil {
		return QueuePage{}, err
	}

	if quickQueueOrders()[req.Sort] == nil {
		for i, q := range found {
			if found[i].Queue, _, err = c.describeQueue(ctx, req, q); err != nil {
				return QueuePage{}, err
			}
		}
	}

	err = c.opts.Broker.State().InTurn(ctx, req.Tenant, func() error {
		slices.SortFunc(found, compare)
		return nil
	})
	if err != nil {
		return QueuePage{}, err
	}

	page := QueuePage{Total: len(found), Offset: req.Offset, Queues: []Queue{}}
	for _, listed := range pageOf(found, req) {
		q, _, err := c.describeQueue(ctx, req, listed)
		if err != nil {
			return QueuePage{}, err
		}
		page.Queues = append(page.Queues, q)
	}
	return page, nil
}

// findQueues returns the queues that match the request's search.
func (c *Console) findQueues(ctx context.Context, req Request) (found []listedQueue, err error) {
	s := c.monitor.Snapshot()
	search := strings.ToLower(req.Search)
	st := c.opts.Broker.State()
	err = st.InTurn(ctx, req.Tenant, func() error {
		var configs []*state.QueueConfig
		err := st.Read(func(rd *state.Reader) error {
			configs = rd.Queues(req.Tenant)
			return nil
		})

		for _, config := range configs {
			if strings.Contains(strings.ToLower(config.Name), search) {
				found = append(found, c.listQueue(s, config))
			}
		}
		return err
	})
	return found, err
}

// groupLimit returns how many groups of each protocol a request measures in a queue with that many partitions.
func groupLimit(req Request, partitions int) int {
	if req.Sort != byConsumerLag {
		return maxGroups
	}
	return max(maxGroups, groups.ComparedGroups(partitions))
}

// describeQueue returns the details of a queue, and the first groupLimit groups of each protocol.
// Of these groups, only the Kafka groups are measured.
func (c *Console) describeQueue(
	ctx context.Context, req Request, listed listedQueue,
) (q Queue, groups []Group, err error) {
	q, config := listed.Queue, listed.config
	if q.Mirror != nil && !req.Operator {
		q.Mirror = new(*q.Mirror)
		q.Mirror.Problem = forTenant(q.Mirror.Problem)
		if q.Mirror.LastError != nil {
			last := *q.Mirror.LastError
			last.Problem = *forTenant(&last.Problem)
			q.Mirror.LastError = &last
		}
	}

	err = c.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, exists := rd.QueueByID(config.ID); !exists {
			return nil
		}

		consumers := rd.Consumers(config.ID)
		q.Partitions = rd.PartitionCount(config.ID)
		q.Bytes = rd.Segments(config.ID).Size()
		q.DeadLetters = consumers.NumDeadLetters()
		q.GroupCount = len(consumers.Groups())

		for _, g := range consumers.Groups()[:min(q.GroupCount, groupLimit(req, q.Partitions))] {
			groups = append(groups, Group{Name: g.Name})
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

	slowest, err := c.groupReader(config).Slowest(ctx, config.ID)
	if err != nil {
		return q, nil, err
	}
	group, messages, err := c.measureGroup(ctx, config, Group{Name: slowest.Name}, nil)
	if err != nil {
		return q, nil, err
	}
	q.Messages = messages
	if q.GroupCount > 0 {
		q.Slowest = &group
		if !slices.Contains(groups, Group{Name: group.Name}) {
			groups = append(groups, Group{Name: group.Name})
		}
	}

	offsets := c.groupReader(config).Offsets(config.Tenant)
	names, total, err := offsets.Groups(ctx, config.ID, groupLimit(req, q.Partitions))
	q.GroupCount += total
	q.LagPartial = slowest.Partial || total > len(names)
	for _, name := range names {
		g, _, err := c.measureGroup(ctx, config, Group{Name: name, Kafka: true}, nil)
		if err != nil {
			return q, nil, err
		}
		groups = append(groups, g)
		isUnknown := g.PartitionsWithUnknownLag > 0
		q.LagPartial = q.LagPartial || isUnknown
		if q.Slowest == nil || g.Lag > q.Slowest.Lag || (g.Lag == q.Slowest.Lag && isUnknown) {
			q.Slowest = &g
		}
	}
	return q, groups, err
}

func (c *Console) groupReader(q *state.QueueConfig) groups.Reader {
	return groups.Reader{State: c.opts.Broker.State(), History: c.opts.History, Turns: q.Tenant}
}

// measureGroup completes g, which has only Name and Kafka. It also returns the number of messages
// in the group's partitions. Unless visit is nil, it is called for each partition.
func (c *Console) measureGroup(
	ctx context.Context, q *state.QueueConfig, g Group, visit func(GroupPartition),
) (Group, int64, error) {
	var messages int64
	now := c.opts.Broker.State().Now()
	add := func(p state.Partition, progress consume.Progress) error {
		messages += p.Next - p.Start
		partition := GroupPartition{Name: p.Name, Next: progress.Next, End: p.Next}
		if progress.Head != 0 {
			partition.Lag = p.Lag(progress.Next)
			partition.LagSeconds = max(0, float64(now.Sub(progress.Head).Milliseconds())/1000)
			partition.Leased = progress.Leased()
		}

		g.Lag += partition.Lag
		g.LagSeconds = max(g.LagSeconds, partition.LagSeconds)
		g.Leased += partition.Leased
		if visit != nil {
			visit(partition)
		}
		return nil
	}

	status, err := c.groupReader(q).Scan(ctx, q, groups.ID{Name: g.Name, Kafka: g.Kafka}, add)
	g.PartitionsWithUnknownLag = len(status.Uncommitted)
	for _, p := range status.Uncommitted {
		messages += p.Next - p.Start
		if visit != nil {
			visit(GroupPartition{Name: p.Name, End: p.Next, LagUnknown: true})
		}
	}

	stalled := health.StalledFor(status.StalledSince, now)
	g.StalledSeconds = stalled.Round(time.Millisecond).Seconds()
	g.Stuck = stalled >= health.StuckAfter
	g.Missed = status.Missed.Messages
	g.MissedRecently = status.Missed.IsRecent(now)
	return g, messages, err
}

// Queue describes one queue.
func (c *Console) Queue(ctx context.Context, req Request) (QueueDetail, error) {
	var config *state.QueueConfig
	err := c.opts.Broker.State().Read(func(rd *state.Reader) error {
		var exists bool
		config, exists = rd.Queue(req.Tenant, req.Queue)
		if !exists {
			return service.Errorf(protocol.CodeNotFound, "there is no queue %.256q", req.Queue)
		}
		return nil
	})
	if err != nil {
		return QueueDetail{}, err
	}

	s := c.monitor.Snapshot()
	q, groups, err := c.describeQueue(ctx, req, c.listQueue(s, config))
	if err != nil {
		return QueueDetail{}, err
	}

	out := QueueDetail{Queue: q, Groups: []Group{}, Options: listOptions(config), CreatedAt: config.Created.ISO()}
	out.Pause = c.monitor.Pause(health.QueueKey{Tenant: config.Tenant, Queue: config.Name})
	if err = c.describeColumns(ctx, s, config, &out); err != nil {
		return QueueDetail{}, err
	}
	if !req.OwnTenant { // these names come from payloads
		out.Columns = slices.DeleteFunc(out.Columns, func(c Column) bool { return c.Automatic })
		out.Notices = nil
		out.Dropped = nil
	}

	for _, g := range groups {
		if !g.Kafka {
			g, _, err = c.measureGroup(ctx, config, g, nil)
		}
		if err != nil {
			return QueueDetail{}, err
		}
		out.Groups = append(out.Groups, g)
	}
	slices.SortStableFunc(out.Groups, func(a, b Group) int {
		return cmp.Or(cmp.Compare(b.Lag, a.Lag), cmp.Compare(b.PartitionsWithUnknownLag, a.PartitionsWithUnknownLag))
	})

	if cfg, _ := c.opts.Sinks.Bucket(req.Tenant); cfg != nil && (q.Mirror != nil || q.LeftInLake != nil) {
		keys := commit.NewKeys(cfg.Name, record.EscapeName(req.Queue))
		// Ignore the error: the reads above have just shown that the state works.
		entries, _ := c.opts.Broker.LocalKV(req.Tenant).Entries(ctx, []string{keys.Start()})
		for _, entry := range entries {
			if start, err := sinkapi.ParseStart(entry.Value); err == nil && start > config.Created {
				out.SkippedBefore = start.ISO()
			}
		}
		out.DDLCommand, out.SQL = c.querySteps(cfg, config.Name)
	}
	return out, nil
}

// listOptions returns the options that have an effect, and any other option that has been changed.
// The lists of columns are left to describeColumns.
func listOptions(config *state.QueueConfig) []Option {
	options := []Option{}
	for _, spec := range state.OptionSpecs() {
		o := Option{Name: spec.Name, Value: optionText(config.Option(spec.Number)), Default: optionText(spec.Default)}
		if !spec.IsList() && (!spec.Ignored || o.Value != o.Default) {
			options = append(options, o)
		}
	}
	return options
}

func optionText(o command.Option) string {
	switch o.Type {
	case command.TypeDefault:
		return state.UnsetMeaning(state.OptionSpecs()[o.Number-1].Name)
	case command.TypeBool:
		return strconv.FormatBool(o.Bool)
	case command.TypeString:
		return o.Str
	}
	return strconv.FormatInt(o.Int, 10)
}

// Charts returns the data of the charts.
func (c *Console) Charts(ctx context.Context, req Request) (health.Charts, error) {
	return c.monitor.Charts(ctx, health.QueueKey{Tenant: req.Tenant, Queue: req.Queue}), nil
}
