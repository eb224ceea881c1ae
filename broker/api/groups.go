package api

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"

	"queen/broker/command"
	"queen/broker/consume"
	"queen/broker/service"
	"queen/broker/state"
	"queen/internal/jsontext"
	"queen/stages/record"
)

// laggingAfter is the consumer lag in seconds at which a group's state becomes Lagging. The lag is
// the age of the oldest message that the group has not completed.
const laggingAfter = 300

// subscription is a consumer group of one queue.
type subscription struct {
	queue *state.QueueConfig
	consume.Subscription
	cursors int
	missed  consume.Missed
}

func newSubscription(queue *state.QueueConfig, g *consume.Group) subscription {
	return subscription{queue: queue, Subscription: g.Subscription, cursors: g.NumCursors(), missed: g.Missed()}
}

// subscriptions returns the caller's consumer groups that have this name, one for each queue.
func (s *server) subscriptions(r *request, name string) ([]subscription, error) {
	return loadReserved(r, func() (list []subscription, size int, err error) {
		err = s.scanCurrent(r, func(rd *state.Reader) error {
			for _, queue := range rd.Queues(r.call.Tenant()) {
				if g := rd.Consumers(queue.ID).Group(name); g != nil {
					list = append(list, newSubscription(queue, g))
				}
			}
			return nil
		})
		return list, len(list) * partitionMemory, err
	})
}

// queueSubscriptions returns the groups of one queue, or nothing if the queue has been deleted.
func (s *server) queueSubscriptions(queue *state.QueueConfig) (list []subscription, err error) {
	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		if _, ok := rd.QueueByID(queue.ID); ok {
			for _, g := range rd.Consumers(queue.ID).Groups() {
				list = append(list, newSubscription(queue, g))
			}
		}
		return nil
	})
	return list, err
}

// forEachSubscription calls fn for all groups of the caller. There can be millions of groups, so
// they are listed one queue at a time.
func (s *server) forEachSubscription(r *request, fn func(subscription) error) error {
	queues, err := s.selectQueues(r, "")
	if err != nil {
		return err
	}
	for _, queue := range queues {
		list, err := s.queueSubscriptions(queue)
		for i := 0; i < len(list) && err == nil; i++ {
			err = fn(list[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// lag is the consumer lag of a group, summed over partitions.
type lag struct {
	// These fields count messages. A message is open until it is completed, so open includes leased
	// and ready.
	total, open, leased, ready      int64
	openPartitions, readyPartitions int
	oldest                          record.Micros // timestamp of the oldest open message, or 0
	stalledSince                    record.Micros // the earliest consume.Progress.StalledSince, or 0
}

func (l *lag) add(p state.Partition, progress consume.Progress) {
	l.total += p.Next - p.Start
	if progress.Head == 0 {
		return
	}
	l.open += p.Next - progress.Next
	l.openPartitions++
	l.oldest = min(cmp.Or(l.oldest, progress.Head), progress.Head)
	l.stalledSince = progress.EarlierStall(l.stalledSince)
	if progress.Ready {
		l.ready += p.Next - progress.Next
		l.readyPartitions++
	}
	l.leased += progress.Leased()
}

// scanProgress calls state.State.ScanProgress for the caller's tenant.
func (s *server) scanProgress(
	r *request, queue record.QueueID, group string, fn func(state.Partition, consume.Progress) error,
) error {
	return s.opts.Broker.State().ScanProgress(r.Context(), r.call.Tenant(), queue, group, fn)
}

func (s *server) measureLag(r *request, queue record.QueueID, group string) (l lag, err error) {
	err = s.scanProgress(r, queue, group, func(p state.Partition, progress consume.Progress) error {
		l.add(p, progress)
		return nil
	})
	return l, err
}

// age returns the seconds since a timestamp on the log clock, or 0 if ts is 0.
func (s *server) age(ts record.Micros) float64 {
	if ts == 0 {
		return 0
	}
	return max(s.opts.Broker.State().Now().Sub(ts).Seconds(), 0)
}

// GroupInfo is one element of GET /api/v1/consumer-groups: one group of one queue.
type GroupInfo struct {
	Name                  Text    `json:"name"`
	Topics                []Text  `json:"topics"` // has one element, which equals QueueName
	QueueName             Text    `json:"queueName"`
	Members               int     `json:"members"` // number of active leases, counted up to 2,000
	PartitionCursors      int     `json:"partitionCursors"`
	PartitionsWithLag     int     `json:"partitionsWithLag"`
	TotalLag              int64   `json:"totalLag"`   // messages that are not completed
	MaxTimeLag            int64   `json:"maxTimeLag"` // age of the oldest such message, in seconds
	State                 string  `json:"state"`      // Lagging, Missed (within the last hour) or Stable
	SubscriptionMode      string  `json:"subscriptionMode"`
	SubscriptionTimestamp *string `json:"subscriptionTimestamp"`
	SubscriptionCreatedAt string  `json:"subscriptionCreatedAt"`
	Conflation            bool    `json:"conflation"`
	// MissedMessages counts the messages that retention removed before the group completed them.
	MissedMessages int64   `json:"missedMessages"`
	LastMissedAt   *string `json:"lastMissedAt"`
}

// maxMembers limits how many leases are counted for a group, because a group may have a million.
const maxMembers = 2000

// handleListGroups serves GET /api/v1/consumer-groups.
func (s *server) handleListGroups(w http.ResponseWriter, r *request, _ []string) error {
	list := newArrayStream(s.newStream(w, r, http.StatusOK))
	err := s.forEachSubscription(r, func(sub subscription) error {
		var l lag
		leases := make(map[consume.LeaseID]bool)
		err := s.scanProgress(r, sub.queue.ID, sub.Name,
			func(p state.Partition, progress consume.Progress) error {
				l.add(p, progress)
				if progress.Leased() > 0 && len(leases) < maxMembers {
					leases[progress.Lease] = true
				}
				return nil
			})
		if err != nil {
			return err
		}
		info := GroupInfo{
			Name:                  Text(sub.Name),
			Topics:                []Text{Text(sub.queue.Name)},
			QueueName:             Text(sub.queue.Name),
			Members:               len(leases),
			PartitionCursors:      sub.cursors,
			PartitionsWithLag:     l.openPartitions,
			TotalLag:              l.open,
			MaxTimeLag:            int64(s.age(l.oldest)),
			State:                 "Stable",
			SubscriptionMode:      "timestamp",
			SubscriptionTimestamp: optionalTime(sub.Start),
			SubscriptionCreatedAt: sub.Created.ISO(),
			Conflation:            sub.Conflation,
			MissedMessages:        sub.missed.Messages,
			LastMissedAt:          optionalTime(sub.missed.Last),
		}
		if sub.missed.IsRecent(s.opts.Broker.State().Now()) {
			info.State = "Missed"
		}
		if info.MaxTimeLag >= laggingAfter {
			info.State = "Lagging"
		}
		switch sub.Start {
		case 0:
			info.SubscriptionMode = "all"
		case sub.Created:
			info.SubscriptionMode = "new"
		}
		return list.add(info)
	})
	return s.finishList(r, list, err)
}

// GroupDetail is the value for one queue in GET /api/v1/consumer-groups/:group.
type GroupDetail struct {
	Conflation bool `json:"conflation"`
	// MissedMessages counts the messages that retention removed before the group completed them.
	MissedMessages int64            `json:"missedMessages"`
	LastMissedAt   *string          `json:"lastMissedAt"`
	Partitions     []GroupPartition `json:"partitions"`
}

// GroupPartition is the position of a group in a partition.
type GroupPartition struct {
	Partition      Text    `json:"partition"`
	WorkerID       *string `json:"workerId"`       // always null
	LastConsumedAt *string `json:"lastConsumedAt"` // always null
	TotalConsumed  int64   `json:"totalConsumed"`  // the next offset
	OffsetLag      int64   `json:"offsetLag"`
	TimeLagSeconds int64   `json:"timeLagSeconds"`
	LeaseActive    bool    `json:"leaseActive"`
}

func groupNotFound(group string) error {
	return service.NewError(service.CodeNotFound,
		fmt.Sprintf("consumer group %.256q not found: its first pop creates it", group))
}

// handleGetGroup serves GET /api/v1/consumer-groups/:group: an object with a GroupDetail per queue.
func (s *server) handleGetGroup(w http.ResponseWriter, r *request, params []string) error {
	subscriptions, err := s.subscriptions(r, params[0])
	if err != nil || len(subscriptions) == 0 {
		return cmp.Or(err, groupNotFound(params[0]))
	}
	out := s.newStream(w, r, http.StatusOK)
	separator := byte('{')
	for _, sub := range subscriptions {
		out.buf = append(jsontext.AppendQuoted(append(out.buf, separator), sub.queue.Name), ':')
		separator = ','
		detail := GroupDetail{
			Conflation:     sub.Conflation,
			MissedMessages: sub.missed.Messages,
			LastMissedAt:   optionalTime(sub.missed.Last),
		}
		list, err := newListStream(out, detail, "partitions")
		if err != nil {
			return s.abort(r, out, err)
		}
		err = s.scanProgress(r, sub.queue.ID, sub.Name,
			func(p state.Partition, progress consume.Progress) error {
				return list.add(GroupPartition{
					Partition:      Text(p.Name),
					TotalConsumed:  progress.Next,
					OffsetLag:      p.Next - progress.Next,
					TimeLagSeconds: int64(s.age(progress.Head)),
					LeaseActive:    progress.Leased() > 0,
				})
			})
		if err := cmp.Or(err, list.close()); err != nil {
			return s.abort(r, out, err)
		}
	}
	out.buf = append(out.buf, '}')
	out.finish()
	return nil
}

// LaggingPartition is one element of GET /api/v1/consumer-groups/lagging.
type LaggingPartition struct {
	ConsumerGroup      Text    `json:"consumer_group"`
	QueueName          Text    `json:"queue_name"`
	PartitionName      Text    `json:"partition_name"`
	PartitionID        string  `json:"partition_id"`
	OffsetLag          int64   `json:"offset_lag"`
	TimeLagSeconds     int64   `json:"time_lag_seconds"`
	LagHours           Decimal `json:"lag_hours"`
	OldestUnconsumedAt string  `json:"oldest_unconsumed_at"`
}

// handleLagging serves GET /api/v1/consumer-groups/lagging.
func (s *server) handleLagging(w http.ResponseWriter, r *request, _ []string) error {
	q := parseQuery(r.Request)
	minLag := float64(q.number("minLagSeconds", 3600, 0, math.MaxInt))
	if q.err != nil {
		return q.err
	}
	list := newArrayStream(s.newStream(w, r, http.StatusOK))
	err := s.forEachSubscription(r, func(sub subscription) error {
		return s.scanProgress(r, sub.queue.ID, sub.Name,
			func(p state.Partition, progress consume.Progress) error {
				if progress.Head == 0 || s.age(progress.Head) < minLag {
					return nil
				}
				return list.add(LaggingPartition{
					ConsumerGroup:      Text(sub.Name),
					QueueName:          Text(sub.queue.Name),
					PartitionName:      Text(p.Name),
					PartitionID:        formatPartitionID(p.ID),
					OffsetLag:          p.Next - progress.Next,
					TimeLagSeconds:     int64(s.age(progress.Head)),
					LagHours:           Decimal(s.age(progress.Head) / 3600),
					OldestUnconsumedAt: progress.Head.ISO(),
				})
			})
	})
	return s.finishList(r, list, err)
}

// DepthResponse is the body of GET /api/v1/resources/queues/:queue/depth. Pending counts all
// messages that are not completed. Of these messages, Processing counts those that are leased, and
// Ready counts those that can be popped now.
type DepthResponse struct {
	Queue             Text             `json:"queue"`
	Group             *Text            `json:"group"` // null if the queue has no group
	Partitions        []PartitionDepth `json:"partitions"`
	Pending           int64            `json:"pending"`
	Processing        int64            `json:"processing"`
	Ready             int64            `json:"ready"`
	PartitionsPending int              `json:"partitionsPending"`
	PartitionsReady   int              `json:"partitionsReady"`
	Conflation        bool             `json:"conflation"`
	// EffectivePending equals Pending, except that with conflation each partition counts at most
	// one message.
	EffectivePending  int64    `json:"effectivePending"`
	EffectiveReady    int64    `json:"effectiveReady"`
	OldestUncompleted *Backlog `json:"oldestUncompleted"`
}

// PartitionDepth is one partition of a DepthResponse.
type PartitionDepth struct {
	Partition  Text  `json:"partition"`
	Pending    int64 `json:"pending"`
	Processing int64 `json:"processing"`
	Ready      int64 `json:"ready"`
}

// Backlog is the oldest message of a queue that some group has not completed.
// completedRetentionSeconds removes neither this message nor any later message.
type Backlog struct {
	Group     Text   `json:"group"`
	Partition Text   `json:"partition"`
	Since     string `json:"since"`
}

// slowestGroup returns the group of a queue that is furthest behind, and the oldest message that
// this group has not completed. The name is "" if the queue has no group, and the Backlog is nil if
// every group is up to date.
func slowestGroup(rd *state.Reader, queue record.QueueID) (string, *Backlog) {
	consumers := rd.Consumers(queue)
	if oldest, ok := consumers.OldestBacklog(); ok {
		return oldest.Group, &Backlog{
			Group:     Text(oldest.Group),
			Partition: Text(rd.PartitionAt(queue, oldest.Partition).Name),
			Since:     max(oldest.Since, rd.Removed(queue).Below).ISO(),
		}
	}
	if groups := consumers.Groups(); len(groups) > 0 {
		return groups[0].Name, nil
	}
	return "", nil
}

// handleDepth serves GET /api/v1/resources/queues/:queue/depth, by default for the group that is
// furthest behind. For a group that does not exist yet, everything is pending.
func (s *server) handleDepth(w http.ResponseWriter, r *request, params []string) error {
	q := parseQuery(r.Request)
	group := q.text("group")
	resp := &DepthResponse{Queue: Text(params[0])}
	var id record.QueueID
	err := s.readCurrent(r, func(rd *state.Reader) error {
		queue, ok := rd.Queue(r.call.Tenant(), params[0])
		if !ok {
			return service.NewError(service.CodeNotFound, "Queue not found")
		}
		id = queue.ID
		var slowest string
		slowest, resp.OldestUncompleted = slowestGroup(rd, id)
		group = cmp.Or(group, slowest)
		g := rd.Consumers(id).Group(group)
		resp.Conflation = g != nil && g.Conflation
		return nil
	})
	if err := cmp.Or(q.err, err); err != nil {
		return err
	}
	resp.Group = optionalText([]byte(group))
	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, "partitions")
	if err != nil {
		return err
	}
	var sum lag
	err = s.scanProgress(r, id, group, func(p state.Partition, progress consume.Progress) error {
		before := sum
		sum.add(p, progress)
		return list.add(PartitionDepth{
			Partition:  Text(p.Name),
			Pending:    sum.open - before.open,
			Processing: sum.leased - before.leased,
			Ready:      sum.ready - before.ready,
		})
	})
	resp.Pending, resp.Processing, resp.Ready = sum.open, sum.leased, sum.ready
	resp.PartitionsPending, resp.PartitionsReady = sum.openPartitions, sum.readyPartitions
	resp.EffectivePending, resp.EffectiveReady = sum.open, sum.ready
	if resp.Conflation {
		resp.EffectivePending, resp.EffectiveReady = int64(sum.openPartitions), int64(sum.readyPartitions)
	}
	return s.finishList(r, list, err)
}

// groupCommands returns a command for each subscription that the path parameters select. The
// parameters are a group, and optionally a queue and a partition. Each command moves its group back
// to the group's start.
func (s *server) groupCommands(r *request, params []string) ([]command.Group, error) {
	ctx, cancel := context.WithTimeout(r.Context(), commandTimeout)
	defer cancel()
	if err := s.catchUp(ctx); err != nil {
		return nil, err
	}
	subscriptions, err := s.subscriptions(r, params[0])
	if err != nil {
		return nil, err
	}
	params = append(slices.Clone(params), "", "")
	var commands []command.Group
	for _, sub := range subscriptions {
		if cmp.Or(params[1], sub.queue.Name) == sub.queue.Name {
			commands = append(commands, command.Group{
				Tenant: sub.queue.Tenant, Queue: sub.queue.Name, Group: sub.Name, Partition: params[2], To: sub.Start,
			})
		}
	}
	return commands, nil
}

// changeGroups proposes the commands one after the other, and logs each with message. It returns
// the queues in which the group was changed, and the total number of affected partitions.
func (s *server) changeGroups(
	r *request, commands []command.Group, message string,
) (queues []Text, partitions int, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), commandTimeout)
	defer cancel()
	queues = []Text{}
	for _, cmd := range commands {
		result, err := service.Propose[state.GroupResult](ctx, r.call, command.KindGroup, cmd.Append(nil))
		if err != nil {
			return nil, 0, afterChanges(len(queues), err)
		}
		if result.Found {
			queues = append(queues, Text(cmd.Queue))
			partitions += result.Partitions
			s.logChange(r).Str("queue", cmd.Queue).Str("group", cmd.Group).Msg(message)
		}
	}
	return queues, partitions, nil
}

// DeleteGroupResponse is the body of the routes that delete a group.
type DeleteGroupResponse struct {
	Success           bool   `json:"success"`
	ConsumerGroup     Text   `json:"consumerGroup"`
	QueueName         *Text  `json:"queueName"`
	DeletedPartitions int    `json:"deletedPartitions"`
	MetadataDeleted   bool   `json:"metadataDeleted"`
	Queues            []Text `json:"queues"` // empty if there was no such group
}

// handleDeleteGroup serves DELETE /api/v1/consumer-groups/:group, for all queues or a single queue.
// With deleteMetadata=false the group is kept, and is moved back to its start: the position of its
// last seek, or else where it first began.
func (s *server) handleDeleteGroup(w http.ResponseWriter, r *request, params []string) error {
	q := parseQuery(r.Request)
	resp := DeleteGroupResponse{Success: true, ConsumerGroup: Text(params[0])}
	resp.MetadataDeleted = q.flag("deleteMetadata", true)
	if q.err != nil {
		return q.err
	}
	if len(params) > 1 {
		resp.QueueName = new(Text(params[1]))
	}
	commands, err := s.groupCommands(r, params)
	if err != nil {
		return err
	}
	for i := range commands {
		commands[i].Delete = resp.MetadataDeleted
	}
	resp.Queues, resp.DeletedPartitions, err = s.changeGroups(r, commands, "consumer group deleted")
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, resp)
}
