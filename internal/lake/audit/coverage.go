package audit

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// This file asks the broker which queues it mirrors into a lake, and since when. The lake alone
// cannot answer that: a queue whose first window was never written has no object in the lake.

// pollInterval is how often a commit pointer is read while an audit waits for it.
const pollInterval = 200 * time.Millisecond

// coverage is what a broker knows about the sink of one queue.
type coverage struct {
	sink    string           // "" if no sink mirrors the queue into the lake
	pointer *sinkapi.Pointer // nil before the first window
	// start is the timestamp from which records belong in the lake. If the broker does not know it,
	// start is lake.Never.
	start record.Micros
	// since is the timestamp from which every record must be in the lake or listed as lost, even a
	// record that was removed before the sink's first window. If the broker does not know it, since
	// is lake.Never.
	since record.Micros

	series sinkapi.Series // the queue's windows in the lake that the sink writes to now
	// movedAway means that the audited lake is the one in which the sink wrote before it moved.
	movedAway bool
	// otherLake describes the sink's lake if the audited lake is neither that lake, nor a copy of it,
	// nor the one before it. Otherwise it is "".
	otherLake string
}

// firstWindow returns the first window that belongs in the sink's lake. Earlier windows were
// written to another lake, or were removed so that the queue could be mirrored again.
func (c coverage) firstWindow() uint64 {
	if c.series.Origin == sinkapi.OriginMove || c.series.Origin == sinkapi.OriginRemirror {
		return c.series.First
	}
	return 1
}

// belongsElsewhere reports whether a move has assigned window k to another lake than the audited one.
func (c coverage) belongsElsewhere(k uint64) bool {
	if c.movedAway {
		return k >= c.series.First
	}
	return c.series.Origin == sinkapi.OriginMove && k < c.series.First
}

// locate compares the audited lake with the lake that the sink is registered to.
func (a *audit) locate(c *coverage) {
	r, registered := sinkstate.Registrations(a.registered.Sinks).Find(c.sink)
	switch {
	case c.pointer != nil && registered:
		c.series = c.pointer.SeriesIn(r.Location())
	case c.pointer != nil && a.hasPrefixOf(c.pointer.Series.Location):
		c.series = c.pointer.Series
	}

	if !registered {
		return
	}
	c.movedAway = c.series.Origin == sinkapi.OriginMove && a.likeness(c.series.Earlier) > a.likeness(r.Location())
	if !c.movedAway && !a.hasPrefixOf(r.Location()) {
		c.otherLake = r.Location().Describe()
	}
}

func (a *audit) hasPrefixOf(l sinkapi.Location) bool {
	_, prefix := l.Split()
	return l.Lake != "" && prefix == a.options.Prefix
}

// likeness says how well a location matches the audited lake, from 0 (not at all) to 3. Equality
// would be too strict, because a lake can be copied, and a store can have several addresses.
func (a *audit) likeness(l sinkapi.Location) int {
	switch {
	case !a.hasPrefixOf(l):
		return 0
	case l.Lake != a.options.Location.Lake:
		return 1
	case l.Endpoint != a.options.Location.Endpoint:
		return 2
	}
	return 3
}

// openLog finds the sinks that write to the lake and, if Options.Wait is set, waits for them to
// catch up. Sinks are matched by prefix only, not by bucket, because the lake may be a copy.
func (a *audit) openLog(ctx context.Context) (err error) {
	a.Summary.Broker = &lake.BrokerSummary{NotMirrored: []lake.Backlog{}}
	if err := a.readSinks(ctx); err != nil {
		return err
	}

	here := a.options.Location.Lake
	isHere := func(r sinkstate.Registration) bool { return r.Lake == here }
	if here != "" && len(a.sinks) > 0 && !slices.ContainsFunc(a.sinks, isHere) {
		a.options.Warnf(here, "is not the lake of sink %q, which is registered to %s: the sink does not write here",
			a.sinks[0].Name, a.sinks[0].Location().Describe())
	}

	if a.options.Wait <= 0 {
		return nil
	}
	if a.deadline, err = a.options.Log.SafeTime(ctx); err != nil {
		return err
	}

	waiting, cancel := context.WithTimeout(ctx, a.options.Wait)
	defer cancel()
	// A timeout is no error: the audit reports what is still missing.
	if err := a.waitForSinks(waiting); err != nil && waiting.Err() == nil {
		return err
	}
	return cmp.Or(ctx.Err(), a.readSinks(ctx)) // a queue may have been paused or excluded meanwhile
}

// readSinks asks the broker for its sinks.
func (a *audit) readSinks(ctx context.Context) error {
	registered, err := a.options.Log.Sinks(ctx)
	if err != nil {
		return err
	}

	a.registered = registered
	a.sinks = nil
	for _, r := range registered.Sinks {
		if a.hasPrefixOf(r.Location()) {
			a.sinks = append(a.sinks, r)
			a.addSinkName(r.Name)
		}
	}
	return nil
}

// relation returns what the broker says about a queue and the lake's sinks: Mirrored if one of them mirrors it,
// else Paused if one has paused it, and else Unregistered.
func (a *audit) relation(queue string) sinkstate.Relation {
	relation := sinkstate.Unregistered
	for _, r := range a.sinks {
		switch a.registered.Relation(r, queue) {
		case sinkstate.Excluded, sinkstate.Unregistered:
		case sinkstate.Paused:
			relation = sinkstate.Paused
		default: // a missing relation must not let an incomplete lake pass
			return sinkstate.Mirrored
		}
	}
	return relation
}

func (a *audit) addSinkName(name string) {
	if name != "" && !slices.Contains(a.sinkNames, name) {
		a.sinkNames = append(a.sinkNames, name)
	}
}

// isNameTooLong reports whether no sink can mirror the queue, because stores reject a path segment of
// more than 255 bytes. The broker keeps no entries of sinks for such a queue.
func (q *queueAudit) isNameTooLong() bool { return len("queue="+record.EscapeName(q.Queue)) > 255 }

// findCoverage finds the sink that mirrors a queue into the lake. If the queue has manifests, it
// asks the broker about the sink that they name. Otherwise it asks about each of the lake's sinks.
func (a *audit) findCoverage(ctx context.Context, q *queueAudit) (coverage, error) {
	none := coverage{start: lake.Never, since: lake.Never}
	if a.options.Log == nil || q.isNameTooLong() {
		return none, nil
	}

	names := a.sinkNames
	if q.Sink != "" {
		names = []string{q.Sink}
		a.addSinkName(q.Sink)
	}
	for _, name := range names {
		c, registered, err := a.readCoverage(ctx, name, q.Queue)
		isPaused := a.registered.Relations[name][q.Queue] == sinkstate.Paused
		if err != nil || q.Sink != "" || registered || isPaused || a.IsUnderPrefix(q.QueueKeys, c.pointer) {
			return c, err
		}
	}
	return none, nil
}

// readCoverage returns what the broker knows about one sink and queue.
func (a *audit) readCoverage(ctx context.Context, sink, queue string) (c coverage, registered bool, err error) {
	c = coverage{sink: sink, start: lake.Never, since: lake.Never}
	for _, r := range a.sinks {
		// A renamed sink is registered under its new name, while its manifests have the old name.
		if covered, ok := r.Coverage(queue, a.registered.Options[queue]); ok && (r.Name == sink || !registered) {
			c.start = covered.Start
			c.since = covered.Since
			registered = true
		}
	}

	start, found, err := a.options.Log.Start(ctx, sink, queue)
	if err != nil {
		return c, false, err
	}
	if found {
		c.start = start
	}
	if found && !registered && start != record.Beginning {
		c.since = start
	}

	c.pointer, err = a.options.Log.Pointer(ctx, sink, queue)
	a.locate(&c)
	return c, registered, err
}

// brokerQueues returns the broker's queues that the options select, by percent-encoded name. That
// includes the deleted queues whose last window cannot have expired. The results have only the
// tenant and the queue set.
func (a *audit) brokerQueues(ctx context.Context) (map[string]*queueAudit, error) {
	names, err := a.options.Log.Queues(ctx)
	if err != nil {
		return nil, err
	}
	deleted, err := a.options.Log.RecentlyMirrored(ctx)
	queues := map[string]*queueAudit{}
	for _, name := range slices.Concat(names, deleted) {
		if a.options.Queue == "" || name == a.options.Queue {
			q := &queueAudit{QueueKeys: &lake.QueueKeys{Tenant: a.options.Tenant, Queue: name}}
			queues[record.EscapeName(name)] = q
		}
	}
	return queues, err
}

// checkUnlistedQueues audits the queues that exist in the broker but have no object in the lake.
func (a *audit) checkUnlistedQueues(ctx context.Context, listed []*lake.QueueKeys) error {
	queues, err := a.brokerQueues(ctx)
	if err != nil {
		return err
	}
	for _, q := range listed {
		delete(queues, record.EscapeName(q.Queue))
	}
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		q := queues[name]
		a.isolate(ctx, q.String(), func() error { return a.checkUnlistedQueue(ctx, q) })
	}
	return nil
}

func (a *audit) checkUnlistedQueue(ctx context.Context, q *queueAudit) error {
	if q.isNameTooLong() {
		selected, err := a.options.Log.Completeness(ctx, q.Queue)
		if err != nil {
			return err
		}
		if len(selected) > 0 {
			a.reportf(q.String(), "is selected, but its name is too long for a bucket: "+
				"use a shorter name, or set the queue's option sinkEnabled=false")
			return nil
		}
	}

	c, err := a.findCoverage(ctx, q)
	if err != nil {
		return err
	}
	if c.sink == "" || c.movedAway || c.otherLake != "" {
		a.Summary.Broker.UncoveredQueues++
		return nil
	}

	problems := a.Summary.Problems
	if err := a.checkEnd(ctx, q, c); err != nil {
		return err
	}
	if a.Summary.Problems > problems { // the queue's windows are missing, so the lake is not merely empty
		a.Summary.Queues++
	}
	return a.checkLog(ctx, q, newHistory(record.Beginning), c)
}

// waitForSinks waits until the sinks have committed and published every record up to a.deadline. It
// ignores an error that concerns a single queue, because the audit will hit the same error and report it.
func (a *audit) waitForSinks(ctx context.Context) error {
	queues, err := a.brokerQueues(ctx)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		_ = a.waitForQueue(ctx, queues[name])
	}

	for {
		deleted, err := a.deletedQueues(ctx)
		isAwaited := func(q sinkstate.DeletedQueue) bool { return q.Oldest <= a.deadline }
		tables, tablesErr := a.lateTables(ctx)
		isPublished := func(c sinkstate.Completeness) bool { return c.Unattended != sinkstate.OutputTables }
		if !slices.ContainsFunc(deleted, isAwaited) && !slices.ContainsFunc(tables, isPublished) {
			return cmp.Or(err, tablesErr)
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollInterval):
		}
	}
}

// lateTables returns the selected queues whose Iceberg table may lack committed records up to
// a.deadline.
func (a *audit) lateTables(ctx context.Context) ([]sinkstate.Completeness, error) {
	if a.options.Wait <= 0 || !slices.ContainsFunc(a.sinks, func(r sinkstate.Registration) bool { return r.Iceberg }) {
		return nil, nil
	}
	queues, err := a.options.Log.Completeness(ctx, a.options.Queue)
	return slices.DeleteFunc(queues, func(c sinkstate.Completeness) bool {
		_, writesHere := sinkstate.Registrations(a.sinks).Find(c.Sink)
		return !writesHere || !c.TableBehind || c.Through > a.deadline
	}), err
}

// checkLateTables reports the tables that have not caught up during Options.Wait.
func (a *audit) checkLateTables(ctx context.Context) error {
	tables, err := a.lateTables(ctx)
	for _, c := range tables {
		where := lake.QueuePath(a.options.Tenant, c.Queue)
		if c.Unattended == sinkstate.OutputTables {
			a.reportf(where, "has records that its Iceberg table lacks: %s", c.ExplainUnattended())
			continue
		}
		a.reportf(where, "has records that its Iceberg table lacks after a wait of %v: queen status says why",
			a.options.Wait)
	}
	return err
}

// deletedQueues returns the deleted queues whose records a sink of this lake still has to list as
// lost. It returns only queues that the options select.
func (a *audit) deletedQueues(ctx context.Context) ([]sinkstate.DeletedQueue, error) {
	registered, err := a.options.Log.Sinks(ctx)
	return slices.DeleteFunc(registered.Deleted, func(q sinkstate.DeletedQueue) bool {
		_, writesHere := sinkstate.Registrations(a.sinks).Find(q.Sink)
		return !writesHere || q.Queue != cmp.Or(a.options.Queue, q.Queue)
	}), err
}

// checkDeletedQueues counts the records of deleted queues as not mirrored yet, until a sink lists
// them as lost. checkLog cannot find these records, because they are gone from the log.
func (a *audit) checkDeletedQueues(ctx context.Context) error {
	deleted, err := a.deletedQueues(ctx)
	for _, d := range deleted {
		q := &queueAudit{QueueKeys: &lake.QueueKeys{Tenant: a.options.Tenant, Queue: d.Queue}}
		tails := []tail{{records: d.Records, oldest: d.Oldest}}
		err = cmp.Or(err, a.addBacklog(ctx, queueBacklog{keys: q, tails: tails}))
	}
	return err
}

func (a *audit) waitForQueue(ctx context.Context, q *queueAudit) error {
	log := a.options.Log
	queue := q.Queue
	if a.relation(queue) != sinkstate.Mirrored {
		return nil
	}
	c, err := a.findCoverage(ctx, q)
	if err != nil || c.sink == "" || c.movedAway || c.otherLake != "" {
		return err
	}

	partitions, err := log.Partitions(ctx, queue)
	partitions = slices.DeleteFunc(partitions, func(p Partition) bool { return p.LastWrite == 0 })
	if err != nil || len(partitions) == 0 {
		return err
	}
	last := record.Beginning
	for _, p := range partitions {
		last = max(last, min(p.LastWrite, a.deadline))
	}

	for last >= c.start && (c.pointer == nil || c.pointer.End <= last) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollInterval):
		}
		if c.pointer, err = log.Pointer(ctx, c.sink, queue); err != nil {
			return err
		}
	}
	return nil
}
