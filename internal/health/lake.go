package health

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/human"
	"queen/internal/base/shell"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// A sink reports only the queues that it runs, and forgets its losses when it restarts. So what the
// lakes lack is computed here, from the replicated state alone. The reports of the nodes only help
// to name the cause.
//
// Invariant: if the status has no problem, then at Overview.CheckedAt each record of a registered
// queue was younger than its sink's allowed lag, was in the lake (and the table), or was part of an
// acknowledged loss. Only a paused sink is exempt from the lag. A paused queue has a problem of its own.

const (
	// writeAllowance covers the time that it takes to write a table's version, or a marker.
	writeAllowance = 10 * time.Second
	// dropAllowance is how long a table may take to drop a day. A sink looks for such days every minute,
	// but all its tables have one at midnight.
	dropAllowance = time.Hour
	// maxStateAge is how old a node's state may be before the node cannot vouch for the lakes. It
	// is less than any allowed lag.
	maxStateAge = 30 * time.Second
	// sinkOffAfter is how long a record may wait for a sink that no node runs. It covers the start
	// of a sink.
	sinkOffAfter = time.Minute
	// A check is reused for reusePerQueue for each queue and loss that it has found, and for at
	// most maxReuse. That keeps the checks to a few percent of one core, however many clients ask.
	reusePerQueue = time.Millisecond
	maxReuse      = 10 * time.Second
)

// sinkKey names a sink among those of all tenants.
type sinkKey struct {
	tenant record.TenantID
	name   string
}

func (k sinkKey) problem(cause Cause, detailFormat string, args ...any) *Problem {
	p := newProblem(cause, detailFormat, args...)
	p.Sink = k.name
	return p
}

// lakeCheck is what the replicated state says about the lakes. It is immutable.
type lakeCheck struct {
	at    record.Micros // the log clock when the check began
	sinks []*sinkCheck  // the sinks that are registered or have losses, sorted by tenant and name
	err   error         // if set, sinks is empty
}

type sinkCheck struct {
	sinkKey
	registration *sinkstate.Registration // nil if the sink has only left losses behind
	paused       bool
	takeover     sinkstate.Takeover
	backlogs     []state.Backlog
	stopped      []state.Backlog   // queues that are no longer mirrored, but have windows
	losses       []state.LossTally // records that the lake lacks
	exclusions   []state.LossTally // records that only the tables lack
	emptied      []state.LossTally // windows that the bucket has lost
	pauses       []pausedQueue     // the queue whose records have waited longest comes first
	longestPause Pause             // of pauses[0]
}

// lakeChecker checks the lakes on demand. It is safe for concurrent use.
type lakeChecker struct {
	opts Options

	mu     sync.Mutex
	latest *lakeCheck
	taken  time.Time
	reuse  time.Duration
}

// check returns a recent check.
func (c *lakeChecker) check() *lakeCheck {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.opts.Now().Sub(c.taken).Abs() < c.reuse {
		return c.latest
	}

	c.latest = &lakeCheck{at: c.opts.Broker.State().Now()}
	c.latest.sinks, c.latest.err = c.checkSinks()
	c.taken = c.opts.Now()

	c.reuse = 0
	for _, sink := range c.latest.sinks {
		found := len(sink.backlogs) + len(sink.losses) + len(sink.exclusions) + len(sink.emptied)
		c.reuse = min(c.reuse+time.Duration(found)*reusePerQueue, maxReuse)
	}
	return c.latest
}

func (c *lakeChecker) checkSinks() (sinks []*sinkCheck, _ error) {
	st := c.opts.Broker.State()
	var tenants []record.TenantID
	err := st.ScanRegisteredTenants(func(tenant record.TenantID) { tenants = append(tenants, tenant) })
	paused, pausedErr := c.opts.PausedTenants()
	if err := errors.Join(err, pausedErr); err != nil {
		return nil, err
	}

	byKey := map[sinkKey]*sinkCheck{}
	find := func(tenant record.TenantID, name string) *sinkCheck {
		key := sinkKey{tenant: tenant, name: name}
		if byKey[key] == nil {
			byKey[key] = &sinkCheck{sinkKey: key}
			sinks = append(sinks, byKey[key])
		}
		return byKey[key]
	}

	for _, tenant := range tenants {
		registered, err := st.Registrations(tenant)
		takeovers, takeoversErr := st.Takeovers(tenant)
		if err := errors.Join(err, takeoversErr); err != nil {
			return nil, err
		}

		for _, r := range registered {
			sink := find(tenant, r.Name)
			sink.registration = &r
			sink.paused = paused[sink.tenant]
			sink.takeover = takeovers[r.Name]
			if sink.backlogs, sink.stopped, err = st.BacklogsAndStopped(tenant, r); err != nil {
				return nil, err
			}
			sink.findPauses(st)
		}
	}

	// Retention turns a backlog into a loss. Reading the losses last ensures that such records are
	// seen at least once.
	losses, err := st.LossTallies()
	if err != nil {
		return nil, err
	}
	for _, loss := range losses {
		sink := find(loss.Tenant, loss.Sink)
		switch {
		case loss.Emptied:
			sink.emptied = append(sink.emptied, loss)
		case loss.TableOnly:
			sink.exclusions = append(sink.exclusions, loss)
		default:
			sink.losses = append(sink.losses, loss)
		}
	}

	slices.SortFunc(sinks, func(a, b *sinkCheck) int {
		return cmp.Or(a.tenant.Compare(b.tenant), cmp.Compare(a.name, b.name))
	})
	return sinks, nil
}

func (s *sinkCheck) allowedLag() time.Duration { return s.registration.Wait.Sub(0) }

// tableAllowance is how much a table may lag in addition to its lake. A window waits for at most one
// interval. But state.Backlog.Table may be the end of the last published window, which has waited too.
func (s *sinkCheck) tableAllowance() time.Duration {
	if !s.registration.Iceberg {
		return writeAllowance
	}
	return 2*s.registration.TableInterval.Sub(0) + writeAllowance
}

// overdue reports whether, at the time now, the lake and the table lack records of a queue that are
// older than the allowed lag.
func (s *sinkCheck) overdue(b state.Backlog, now record.Micros) (lake, table bool) {
	if s.exempts(b) {
		return false, false
	}
	return age(b.Lake, now) > s.allowedLagOf(b), age(b.Table, now) > s.allowedLagOf(b)+s.tableAllowance()
}

// overdueAfterTable reports whether an output that follows the table is late. oldest is b.Glue or b.Marker.
func (s *sinkCheck) overdueAfterTable(b state.Backlog, oldest, now record.Micros) bool {
	return !s.exempts(b) && age(oldest, now) > s.allowedLagOf(b)+s.tableAllowance()+writeAllowance
}

func (s *sinkCheck) exempts(b state.Backlog) bool {
	return s.paused || b.Rewound || b.Relation == sinkstate.Paused
}

// allowedLagOf is allowedLag for a queue, which may have longer windows than its sink.
func (s *sinkCheck) allowedLagOf(b state.Backlog) time.Duration {
	return max(s.allowedLag(), b.Options.MinWait(min(b.Lake, b.Table)).Sub(0))
}

// age returns the age of a timestamp of a state.Backlog, which is 0 if there is no backlog.
func age(ts, now record.Micros) time.Duration {
	if ts == retention.Forever {
		return 0
	}
	return max(now.Sub(ts), 0)
}

func countRecords(losses []state.LossTally) (records int64) {
	for _, loss := range losses {
		records += loss.Records
	}
	return records
}

// describeLosses says how many records are missing.
func describeLosses(losses []state.LossTally) string {
	var windows int64
	for _, loss := range losses {
		windows += loss.Windows
	}

	records := countRecords(losses)
	switch {
	case windows == 0:
		return fmt.Sprint(records)
	case records == 0:
		return "all of " + human.Count(windows, "window")
	}
	return fmt.Sprintf("%d, and all of %s", records, human.Count(windows, "window"))
}

// staleProblem returns a problem if a check says too little about the present, and otherwise nil.
// catchUpErr is the result of waiting for the leader's state before the check.
func (l *lakeCheck) staleProblem(now record.Micros, catchUpErr error) *Problem {
	switch {
	case l.err != nil:
		return newProblem(CauseStale, "The node cannot read its state: %v", l.err)
	case catchUpErr != nil:
		return newProblem(CauseStale, "The node has not caught up with the leader: %v", catchUpErr)
	case now.Sub(l.at) > maxStateAge:
		return newProblem(CauseStale, "The newest raft entry that the node has applied is %v old.",
			now.Sub(l.at).Round(time.Second))
	}
	return nil
}

// addLakes adds the registered sinks and their problems to a snapshot that is still being built.
// stale, unless it is nil, is the problem that makes the check out of date. Lags are then not
// reported.
func (s *Snapshot) addLakes(check *lakeCheck, reports []nodeReport, now record.Micros, stale *Problem) {
	s.CheckedAt = check.at
	now = max(now, check.at)
	s.running = map[record.TenantID]*runningSink{}
	s.pauses = map[QueueKey]pausedQueue{}
	s.stoppedLakes = map[QueueKey]*sinkapi.Totals{}

	running := runningSinks(reports)
	shown := map[sinkKey]*Sink{}
	for _, sink := range s.Sinks {
		shown[sinkKey{tenant: sink.Tenant, name: sink.Name}] = sink
	}

	problems := problemSet{}
	for _, c := range check.sinks {
		if c.registration != nil {
			if shown[c.sinkKey] == nil {
				shown[c.sinkKey] = &Sink{Tenant: c.tenant, Name: c.name}
				s.Sinks = append(s.Sinks, shown[c.sinkKey])
			}
			c.describe(shown[c.sinkKey], running[c.sinkKey], now)
			takeover := c.takeoverProblem() // it explains every lag
			s.addBacklogs(c, shown[c.sinkKey], running[c.sinkKey], now, cmp.Or(stale, takeover), problems)
			s.addTakeover(c, takeover, problems)
			if running[c.sinkKey] != nil && !c.paused {
				s.running[c.tenant] = running[c.sinkKey]
			}
		}

		s.addEmptied(c, problems)
		s.addLosses(c.sinkKey, CauseRecordsLost, c.losses, problems)
		s.addLosses(c.sinkKey, CauseTableIncomplete, c.exclusions, problems)
		if stale == nil { // a pause may be long over
			s.addPauses(c, now, problems)
		}
	}

	for key, p := range problems {
		if sink := shown[sinkKey{tenant: key.tenant, name: key.sink}]; sink != nil {
			sink.raiseSeverity(p.Severity)
		}
	}
	if stale != nil {
		for _, sink := range s.Sinks {
			sink.raiseSeverity(stale.Severity)
		}
	}

	slices.SortStableFunc(s.Sinks, func(a, b *Sink) int { return a.Tenant.Compare(b.Tenant) })
	s.addProblems(problems)
}

// runningSink is what the nodes that respond do for one sink.
type runningSink struct {
	failing  bool                  // a node reports an error of the whole sink
	queues   map[string]*Mirror    // the queues that a node has selected
	settings map[int]*sinkSettings // by node
	links    []Link
}

func runningSinks(reports []nodeReport) map[sinkKey]*runningSink {
	running := map[sinkKey]*runningSink{}
	for _, r := range reports {
		for _, sink := range r.Sinks {
			key := sinkKey{tenant: sink.Sink.Tenant, name: sink.Sink.Name}
			if running[key] == nil {
				running[key] = &runningSink{queues: map[string]*Mirror{}, settings: map[int]*sinkSettings{}}
			}

			run := running[key]
			for _, p := range sink.Problems {
				run.failing = run.failing || p.Severity == SeverityError
			}
			run.links = append(run.links, sink.Sink.Links...)
			if sink.Settings != nil {
				run.settings[r.Node.ID] = sink.Settings
			}
			for _, q := range sink.Queues {
				if known := run.queues[q.Name]; known == nil || authority(&q.Mirror) > authority(known) {
					run.queues[q.Name] = &q.Mirror
				}
			}
		}
	}
	return running
}

// mirror returns what the nodes report about a queue, or nil. The receiver may be nil.
func (r *runningSink) mirror(queue string) *Mirror {
	if r == nil {
		return nil
	}
	return r.queues[queue]
}

// selects reports whether a node will take up a queue that no node reports yet. A sink notices
// sinkEnabled=true only after up to 20 s. The receiver may be nil.
func (r *runningSink) selects(queue string, o sinkstate.QueueOptions) bool {
	if r == nil {
		return false
	}
	for _, settings := range r.settings {
		if settings.selects(queue, o) {
			return true
		}
	}
	return false
}

// windowDueSeconds returns Mirror.WindowDueSeconds. The sink itself cannot tell, because it does not
// read a record before the guard has passed. The receiver may be nil.
func (r *runningSink) windowDueSeconds(m *Mirror, b state.Backlog, now record.Micros) *float64 {
	isFilling := m.State == status.Filling || m.State == status.Claiming || m.State == status.Restoring
	if !isFilling || b.Deleted || b.Lake == retention.Forever {
		return nil
	}
	if r == nil || len(r.settings) == 0 || m.Problem != nil || m.Backfill != nil {
		return nil // the records wait for something other than their window
	}
	anyNode := slices.Min(slices.Collect(maps.Keys(r.settings)))
	due := cmp.Or(r.settings[m.OwnerNode], r.settings[anyNode]).windowDue(b)
	return new(max(due.Sub(now), 0).Round(time.Millisecond).Seconds())
}

// describe completes the description of a registered sink. run is nil if no node runs the sink.
func (s *sinkCheck) describe(sink *Sink, run *runningSink, now record.Micros) {
	if sink.Bucket == "" {
		sink.Endpoint = s.registration.Endpoint
		sink.Bucket, sink.Prefix = s.registration.Location().Split()
	}

	sink.Paused = s.paused
	sink.Off = run == nil && !s.paused
	sink.AllowedLagSeconds = s.allowedLag().Seconds()
	if s.registration.Iceberg {
		sink.AllowedTableLagSeconds = (s.allowedLag() + s.tableAllowance()).Seconds()
	}
	sink.RecordsLost = countRecords(s.losses)

	sink.Lake = &LakeSum{}
	for _, b := range s.stopped {
		sink.Lake.add(b.Committed)
	}
	for _, b := range s.backlogs {
		if !b.Deleted {
			sink.Lake.add(b.Committed)
		}
		isPaused := b.Relation == sinkstate.Paused || b.Rewound
		isReported := run.mirror(b.Queue) != nil
		if b.Deleted || (isReported && !isPaused) {
			continue
		}

		if isPaused {
			sink.PausedQueues++
		}
		if !isReported && b.Relation == sinkstate.Mirrored {
			sink.Queues++
		}
		if lag := lagSeconds(b, now); sink.LagSeconds == nil || *lag > *sink.LagSeconds {
			sink.LagSeconds = lag
		}
	}
}

func lagSeconds(b state.Backlog, now record.Micros) *float64 {
	return new(age(b.Lake, now).Round(time.Millisecond).Seconds())
}

// addBacklogs adds the queues of a registered sink that no node reports, and adds the queues that
// lag too far to problems. It also notes when the open windows are due. run is nil if no node runs the sink.
func (s *Snapshot) addBacklogs(
	c *sinkCheck, sink *Sink, run *runningSink, now record.Micros, stale *Problem, problems problemSet,
) {
	if s.mirrors[c.tenant] == nil {
		s.mirrors[c.tenant] = map[string]*Mirror{}
	}

	for _, b := range c.stopped {
		s.stoppedLakes[QueueKey{Tenant: c.tenant, Queue: b.Queue}] = new(b.Committed)
	}

	for _, b := range c.backlogs {
		m := s.mirrors[c.tenant][b.Queue]
		if m == nil {
			m = &Mirror{State: StateOff, LagSeconds: lagSeconds(b, now), Problem: stale}
			// With another sink name in their settings, the nodes do not run the registered sink at all.
			if p := s.stopped[c.tenant]; p != nil && !c.exempts(b) && (run != nil || p.Cause == CauseLakeMismatch) {
				m.Problem = cmp.Or(stale, p)
			}
			s.mirrors[c.tenant][b.Queue] = m
		}
		if m.Lake == nil || run != nil { // of several registered sinks, show the sink that runs
			m.Lake = new(b.Committed)
		}

		switch {
		case c.exempts(b):
			m.State = StatePaused
		case m.State == StateOff && run.selects(b.Queue, b.Options), m.State == StatePaused && stale == nil:
			m.State = status.Claiming // the sink has not noticed yet that the queue is new, or no longer paused
		}
		if stale != nil { // a lag or a pause may be long over, and the advice for a pause would delete new windows
			continue
		}
		if m.State == StatePaused { // no node measures the lag
			m.LagSeconds = lagSeconds(b, now)
		}

		if due := run.windowDueSeconds(m, b, now); due != nil {
			m.WindowDueSeconds = due
			if sink.WindowDueSeconds == nil || *due < *sink.WindowDueSeconds {
				sink.WindowDueSeconds = due
			}
		}

		if b.Rewound {
			dirs := sinkstate.QueueDirectories(c.registration.Lake, c.tenant, b.Queue)
			p := c.problem(CauseRemirror, "The directories of queue %.256q are %s.", b.Queue, strings.Join(dirs, ", "))
			problems.add(p, c.tenant, 0, b.Queue)
			m.Problem = cmp.Or(m.Problem, p)
		}

		// The lifecycle rule does not pause, so no queue is exempt.
		if b.Drop != 0 && age(b.Drop, now) > dropAllowance {
			p := c.problem(CauseDropBehind, "Sink %q should have dropped days from the table of queue %.256q at %s.",
				c.name, b.Queue, b.Drop.ISO())
			problems.add(p, c.tenant, 0, b.Queue)
			m.Problem = cmp.Or(m.Problem, p)
		}

		p := c.lagProblem(b, run, now)
		if p == nil && run == nil {
			p = c.offProblem(b, now, s.longestUptime())
		}
		if p == nil {
			continue
		}

		// Name a cause instead of its consequence. The snapshot has both of these problems already.
		reported := run.mirror(b.Queue)
		sinkFails := reported == nil && run != nil && run.failing
		queueFails := reported != nil && m.Problem != nil && m.Problem.Cause.rank() < p.Cause.rank()
		if sinkFails || queueFails {
			continue
		}

		node := 0
		if reported != nil {
			node = reported.OwnerNode
		}
		problems.add(p, c.tenant, node, b.Queue)
		m.Problem = p
	}
}

// addLosses adds losses of one sink to its queues and to problems.
func (s *Snapshot) addLosses(sink sinkKey, cause Cause, losses []state.LossTally, problems problemSet) {
	if len(losses) == 0 {
		return
	}

	last := slices.MaxFunc(losses, func(a, b state.LossTally) int { return cmp.Compare(a.Last, b.Last) })
	p := sink.problem(cause, "Records missing from sink %q: %s, most recently of queue %.256q at %s.",
		sink.name, describeLosses(losses), last.Queue, last.Last.ISO())
	// The check may have missed a loss that happened while it ran, so the advice stops before that.
	p.Through = min(last.Last, s.CheckedAt).ISO()
	command := sink.acknowledgeCommand(p, "")
	p.Advice = recordsLostAdvice(command)
	if cause == CauseTableIncomplete {
		p.Advice = tableIncompleteAdvice(command)
	}

	for i, loss := range losses {
		if i == 0 || losses[i-1].Queue != loss.Queue { // the tallies of one queue are adjacent
			problems.add(p, sink.tenant, 0, loss.Queue)
		}

		m := s.mirrors[sink.tenant][loss.Queue]
		if m == nil {
			continue
		}
		m.Problem = cmp.Or(m.Problem, p)
		if !loss.TableOnly {
			m.RecordsLost += loss.Records
		}
	}
}

// lagProblem returns the problem of a queue whose backlog is too old, or nil. A late output delays
// those after it, so only the first is reported. run is nil if no node runs the sink.
func (s *sinkCheck) lagProblem(b state.Backlog, run *runningSink, now record.Micros) *Problem {
	lakeOverdue, tableOverdue := s.overdue(b, now)
	switch {
	case lakeOverdue:
		return s.lakeProblem(b, run, now)
	case tableOverdue:
		detail := fmt.Sprintf("Sink %q has not published records of queue %.256q within the allowed %v.",
			s.name, b.Queue, s.allowedLagOf(b)+s.tableAllowance())
		if s.isPublishing(run.mirror(b.Queue)) { // the records were already old when they reached the lake
			return s.problem(CauseBackfill, "%s", detail)
		}
		return s.outputProblem(b, run, CauseTableBehind, detail, tableBehindAdvice(s.name))
	case s.registration.Glue != "" && s.overdueAfterTable(b, b.Glue, now):
		detail := fmt.Sprintf("Sink %q has not updated the table of queue %.256q in the Glue database %q.",
			s.name, b.Queue, s.registration.Glue)
		return s.outputProblem(b, run, CauseGlueBehind, detail, glueBehindAdvice(s.name))
	case s.registration.Markers != 0 && s.overdueAfterTable(b, b.Marker, now):
		detail := fmt.Sprintf("Sink %q has written no marker of queue %.256q for the hour that ended at %s.",
			s.name, b.Queue, b.Marker.ISO())
		return s.outputProblem(b, run, CauseMarkersBehind, detail, markersBehindAdvice(s.name))
	}
	return nil
}

// offProblem returns the problem of a queue whose sink no node runs, or nil. Nothing will mirror
// the queue, so there is no point in waiting for the allowed lag. Nodes that have just started may
// not have started the sink yet.
func (s *sinkCheck) offProblem(b state.Backlog, now record.Micros, uptime time.Duration) *Problem {
	waited := age(b.Lake, now)
	if s.exempts(b) || min(waited, uptime) <= sinkOffAfter {
		return nil
	}
	return s.unclaimedProblem(b, nil, fmt.Sprintf("Sink %q has not mirrored a record of queue %.256q that is %v old.",
		s.name, b.Queue, waited.Round(time.Second)))
}

// longestUptime returns the uptime of the oldest node that responds.
func (s *Snapshot) longestUptime() (longest time.Duration) {
	for _, n := range s.Nodes {
		longest = max(longest, time.Duration(n.UptimeSeconds)*time.Second)
	}
	return longest
}

// lakeProblem explains why the lake lacks old records of a queue.
func (s *sinkCheck) lakeProblem(b state.Backlog, run *runningSink, now record.Micros) *Problem {
	detail := fmt.Sprintf("Sink %q has not mirrored a record of queue %.256q that is %v old. The allowed lag is %v.",
		s.name, b.Queue, age(b.Lake, now).Round(time.Second), s.allowedLagOf(b))
	switch m := run.mirror(b.Queue); {
	case run.link(b) != nil:
		return run.link(b).problem(s.name, detail)
	case m == nil:
		return s.unclaimedProblem(b, run, detail)
	case m.Backfill != nil && m.Backfill.ETASeconds != nil:
		return s.problem(CauseBackfill, "%s", detail)
	}
	return s.problem(CauseLag, "%s", detail)
}

// outputProblem blames a late table, Glue entry or marker on that output, unless no node works on the
// queue at all. No node reports a deleted queue, but a running sink is responsible for its table.
func (s *sinkCheck) outputProblem(b state.Backlog, run *runningSink, cause Cause, detail, advice string) *Problem {
	isClaimed := run.mirror(b.Queue) != nil || (run != nil && b.Deleted)
	if !isClaimed {
		return s.unclaimedProblem(b, run, detail)
	}
	return s.advise(s.problem(cause, "%s", detail), advice)
}

// unclaimedProblem explains why no node works on a queue.
func (s *sinkCheck) unclaimedProblem(b state.Backlog, run *runningSink, detail string) *Problem {
	if run == nil {
		p := s.advise(s.problem(CauseSinkOff, "%s", detail), sinkOffAdvice(s.name))
		p.Advice = "This sink's queues are not being copied to the bucket. Retention waits for the sink, so the " +
			"disk fills up. " + p.Advice
		if len(s.emptied) > 0 {
			p.Advice += " First end the error lake_emptied, or you give up its records too."
		}
		return p
	}

	p := s.problem(CauseUnclaimed, "%s", detail)
	switch {
	case b.Options.Enabled != nil:
		p.Advice = "The queue has sinkEnabled=true, so the sink should start copying it within 20 s. If it does not, " +
			"look for errors in the nodes' logs."
	case b.Options.ByNameOnly: // the registration has the name from earlier settings
		p.Advice = fmt.Sprintf("Wildcard patterns never select a compacted Kafka topic, because it may contain "+
			"passwords. An administrator must run `queen queue configure %s sinkEnabled=true` to copy it to the "+
			"bucket. To leave it out, set sinkEnabled=false, and then run `%s`.",
			argument(b.Queue, "QUEUE"),
			sinkstate.ExcludeCommand(s.tenant, argument(s.name, "SINK"), argument(b.Queue, "QUEUE")))
		if s.tenant != record.DefaultTenant {
			p.Advice += " Use an API key of the tenant."
		}
	default:
		s.advise(p, unclaimedAdvice(s.name, s.selection(b.Queue)))
	}
	return p
}

// advise sets the advice of p to one about the nodes' settings, if those configure this sink.
func (s *sinkCheck) advise(p *Problem, advice string) *Problem {
	p.Advice = advice
	if s.tenant != record.DefaultTenant { // a tenant's settings are in the log, so only a node can be at fault
		p.Advice = "Ask the cluster's operator to start every node with QUEEN_S3_EMBEDDED=true and the proxy " +
			"enabled, and to look for errors in the logs. If you no longer want the sink, disable or delete it " +
			"(docs/tenants.md)."
	}
	return p
}

// isPublishing reports whether a queue's owner publishes each committed window in time. m may be nil.
func (s *sinkCheck) isPublishing(m *Mirror) bool {
	return m != nil && m.OwnerNode != 0 && m.Iceberg != nil && m.Iceberg.LastError == "" &&
		m.Iceberg.LagSeconds <= s.tableAllowance().Seconds()
}

// selection returns the entry of QUEEN_S3_QUEUES that has registered a queue, quoted for a shell.
func (s *sinkCheck) selection(queue string) string {
	for _, selection := range s.registration.Selections {
		for _, selector := range selection.Names() {
			if sinkstate.IsPattern(selector) && sinkstate.Selects(selector, queue) {
				return shell.Quote(selector)
			}
		}
	}
	return argument(queue, "QUEUE")
}

// acknowledgeCommand returns the command that ends a problem of this sink, and no other problem. Unless queue
// is "", the command covers only that queue.
func (k sinkKey) acknowledgeCommand(p *Problem, queue string) string {
	return AcknowledgeCommand(protocol.AcknowledgeRequest{
		Tenant:  k.tenant.String(),
		Sink:    k.name,
		Problem: protocol.LossProblem(p.Cause),
		Queue:   queue,
		Through: p.Through,
	})
}

// AcknowledgeCommand returns the command line that sends a request.
func AcknowledgeCommand(req protocol.AcknowledgeRequest) string {
	command := "queen sink acknowledge " + argument(req.Sink, "SINK")
	if req.Tenant != "" && req.Tenant != record.DefaultTenant.String() {
		command += " --tenant " + req.Tenant
	}
	if req.Problem != "" {
		command += " --problem " + argument(string(req.Problem), "PROBLEM")
	}
	if req.Queue != "" {
		command += " --queue " + argument(req.Queue, "QUEUE")
	}
	return command + " --through " + req.Through
}
