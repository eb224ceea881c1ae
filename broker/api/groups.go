package api

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/service/groups"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/internal/base/jsontext"
	"queen/internal/base/shell"
	"queen/stages/record"
)

// laggingAfter is the consumer lag in seconds at which a group's state becomes Lagging. The lag is
// the age of the oldest message that the group has not completed.
const laggingAfter = 300

func protocolOf(id groups.ID) string {
	if id.Kafka {
		return protocol.ProtocolKafka
	}
	return protocol.ProtocolQueen
}

// protocol returns the parameter that chooses between two groups with the same name, or "".
func (q *Query) protocol() string {
	kind := q.Text("protocol")
	if kind != "" && kind != protocol.ProtocolQueen && kind != protocol.ProtocolKafka {
		q.Fail("protocol", protocol.ProtocolQueen+" or "+protocol.ProtocolKafka)
	}
	return kind
}

func (s *server) groupReader(r *Request) groups.Reader {
	return groups.Reader{State: s.opts.Broker.State(), Turns: r.Call.Tenant(), History: s.shared.History}
}

// namedGroups has the queues in which a name is that of a Queen group, and of a Kafka group.
type namedGroups struct {
	name         string
	queen, kafka []*state.QueueConfig
}

// findGroups looks for a name in one of the caller's queues, or in all if queue is "".
func (s *server) findGroups(r *Request, name, queue string) (namedGroups, error) {
	found := namedGroups{name: name}
	queues, err := s.selectQueues(r, queue)
	if err != nil {
		return found, err
	}

	reader := s.groupReader(r)
	for _, config := range queues {
		isQueen, queenErr := reader.Has(r.Context(), config, groups.ID{Name: name})
		isKafka, kafkaErr := reader.Has(r.Context(), config, groups.ID{Name: name, Kafka: true})
		if err := cmp.Or(queenErr, kafkaErr); err != nil {
			return found, err
		}

		if isQueen {
			found.queen = append(found.queen, config)
		}
		if isKafka {
			found.kafka = append(found.kafka, config)
		}
	}
	return found, nil
}

// onlyKafka reports whether the name is that of a Kafka group, and of no Queen group.
func (n namedGroups) onlyKafka() bool { return len(n.kafka) > 0 && len(n.queen) == 0 }

// choose returns the group with a protocol, and its queues. Without a protocol, the name means the
// Queen group, unless there is only a Kafka group.
func (n namedGroups) choose(kind string) (groups.ID, []*state.QueueConfig) {
	if kind == protocol.ProtocolKafka || (kind == "" && n.onlyKafka()) {
		return groups.ID{Name: n.name, Kafka: true}, n.kafka
	}
	return groups.ID{Name: n.name}, n.queen
}

// forEachGroup calls fn for all groups of the caller. There can be millions of groups, so they are
// listed one queue at a time.
func (s *server) forEachGroup(r *Request, fn func(*state.QueueConfig, groups.ID) error) error {
	queues, err := s.selectQueues(r, "")
	for i := 0; i < len(queues) && err == nil; i++ {
		err = s.groupReader(r).Each(r.Context(), queues[i], func(id groups.ID) error { return fn(queues[i], id) })
	}
	return err
}

// lag is the consumer lag of a group, summed over partitions.
type lag struct {
	// These fields count messages. A message is open until it is completed, so open includes leased
	// and ready.
	total, open, leased, ready      int64
	openPartitions, readyPartitions int
	oldest                          record.Micros // timestamp of the oldest open message, or 0
}

func (l *lag) add(p state.Partition, progress consume.Progress) {
	l.total += p.Next - p.Start
	if progress.Head == 0 {
		return
	}
	l.open += p.Lag(progress.Next)
	l.openPartitions++
	l.oldest = min(cmp.Or(l.oldest, progress.Head), progress.Head)
	if progress.Ready {
		l.ready += p.Lag(progress.Next)
		l.readyPartitions++
	}
	l.leased += progress.Leased()
}

// maxKafkaGroups is how many Kafka groups of a queue count for the states of its messages.
const maxKafkaGroups = 50

// kafkaOffsets has the committed offsets in a queue, by the name of the partition.
type kafkaOffsets map[string][]kafkaOffset

type kafkaOffset struct {
	group string
	next  int64
}

// readKafkaOffsets waits for turns, so the caller must not hold one.
func (s *server) readKafkaOffsets(r *Request, queue record.QueueID) (kafkaOffsets, error) {
	offsets := kafkaOffsets{}
	reader := s.groupReader(r).Offsets(r.Call.Tenant())
	names, _, err := reader.Groups(r.Context(), queue, maxKafkaGroups)

	for i := 0; i < len(names) && err == nil; i++ {
		prefix := kafkastore.Subscription{Queue: queue, Group: names[i]}.Prefix()
		err = reader.Scan(r.Context(), prefix, func(page []kafkastore.Offset) error {
			for _, o := range page {
				if !o.IsSet() {
					continue
				}
				partition := strconv.Itoa(int(o.Partition))
				offsets[partition] = append(offsets[partition], kafkaOffset{group: names[i], next: o.Offset})
			}
			return nil
		})
	}
	return offsets, err
}

// scanSlowest visits each partition with the position of the slowest Queen group, or with that of a
// Kafka group that is further behind in the partition.
func (s *server) scanSlowest(r *Request, q queueSnapshot, fn func(state.Partition, consume.Progress) error) error {
	visit := func(p state.Partition, progress consume.Progress) error {
		next := p.Next
		for _, o := range q.kafka[p.Name] {
			next = min(next, max(o.next, p.Start))
		}
		switch {
		case len(q.kafka[p.Name]) == 0, q.slowest.Name != "" && progress.Next <= next:
			return fn(p, progress)
		case next == p.Next:
			return fn(p, consume.Progress{Next: next})
		}

		var head record.Header // stays zero if the record is newer than the view
		err := r.Call.InTurnIf(true, func() (err error) {
			head, _, err = q.view.Find(p.ID, next)
			return err
		})
		if err != nil {
			return err
		}
		return fn(p, consume.Progress{Next: next, Head: cmp.Or(head.TS, p.Last)})
	}
	return s.opts.Broker.State().ScanProgress(r.Context(), r.Call.Tenant(), q.id, q.slowest.Name, visit)
}

// age returns the seconds since a timestamp on the log clock, or 0 if ts is 0.
func (s *server) age(ts record.Micros) float64 {
	if ts == 0 {
		return 0
	}
	return max(s.opts.Broker.State().Now().Sub(ts).Seconds(), 0)
}

// maxMembers limits how many leases are counted for a group, because a group may have a million.
const maxMembers = 2000

// handleListGroups serves GET /api/v1/consumer-groups.
func (s *server) handleListGroups(w http.ResponseWriter, r *Request, _ []string) error {
	list := newArrayStream(s.newStream(w, r, http.StatusOK))
	err := s.forEachGroup(r, func(queue *state.QueueConfig, id groups.ID) error {
		info, err := s.groupInfo(r, queue, id)
		if err != nil {
			return err
		}
		return list.add(info)
	})
	return s.finishList(r, list, err)
}

func (s *server) groupInfo(r *Request, queue *state.QueueConfig, id groups.ID) (protocol.GroupInfo, error) {
	var l lag
	partitions := 0
	leases := make(map[consume.LeaseID]bool)
	reader := s.groupReader(r)
	status, err := reader.Scan(r.Context(), queue, id, func(p state.Partition, progress consume.Progress) error {
		l.add(p, progress)
		partitions++
		if progress.Leased() > 0 && len(leases) < maxMembers {
			leases[progress.Lease] = true
		}
		return nil
	})
	if err != nil {
		return protocol.GroupInfo{}, err
	}

	info := protocol.GroupInfo{
		Name:              protocol.Text(id.Name),
		Protocol:          protocolOf(id),
		Topics:            []protocol.Text{protocol.Text(queue.Name)},
		QueueName:         protocol.Text(queue.Name),
		Members:           len(leases),
		PartitionsWithLag: l.openPartitions,
		TotalLag:          l.open,
		MaxTimeLag:        int64(s.age(l.oldest)),
		State:             "Stable",
		MissedMessages:    status.Missed.Messages,
		LastMissedAt:      optionalTime(status.Missed.Last),
	}

	if status.Missed.IsRecent(s.opts.Broker.State().Now()) {
		info.State = "Missed"
	}
	if info.MaxTimeLag >= laggingAfter {
		info.State = "Lagging"
	}
	if id.Kafka {
		info.PartitionCursors = partitions
		info.PartitionsWithUnknownLag = len(status.Uncommitted)
		return info, nil
	}

	err = reader.ReadOwn(queue.ID, id.Name, func(g *consume.Group) {
		info.PartitionCursors = g.NumCursors()
		info.SubscriptionTimestamp = optionalTime(g.Start)
		info.SubscriptionCreatedAt = g.Created.ISO()
		info.Conflation = g.Conflation

		switch g.Start {
		case 0:
			info.SubscriptionMode = "all"
		case g.Created:
			info.SubscriptionMode = "new"
		default:
			info.SubscriptionMode = "timestamp"
		}
	})
	return info, err
}

// hasConflation reports whether a group gets only the newest message of each partition.
func (s *server) hasConflation(r *Request, queue record.QueueID, id groups.ID) (has bool, err error) {
	if !id.Kafka {
		err = s.groupReader(r).ReadOwn(queue, id.Name, func(g *consume.Group) { has = g.Conflation })
	}
	return has, err
}

// howGroupsBegin ends the error for a group that was not found.
const howGroupsBegin = "a group begins with its first pop, and a Kafka group with its first committed offset"

func groupNotFound(group string) error {
	return service.Errorf(protocol.CodeNotFound, "consumer group %.256q not found: %s", group, howGroupsBegin)
}

func groupNotInQueue(group, queue string) error {
	return service.Errorf(protocol.CodeNotFound,
		"consumer group %.256q not found in queue %.256q: %s", group, queue, howGroupsBegin)
}

// handleGetGroup serves GET /api/v1/consumer-groups/:group: an object with a GroupDetail per queue.
func (s *server) handleGetGroup(w http.ResponseWriter, r *Request, params []string) error {
	q := ParseQuery(r.Request)
	kind := q.protocol()
	if q.Err != nil {
		return q.Err
	}

	found, err := s.findGroups(r, params[0], "")
	id, queues := found.choose(kind)
	switch {
	case err != nil:
		return err
	case len(found.queen)+len(found.kafka) == 0:
		return groupNotFound(id.Name)
	case len(queues) == 0:
		other, _ := found.choose("")
		return service.Errorf(protocol.CodeNotFound,
			"consumer group %.256q has the protocol %s, not %s", id.Name, protocolOf(other), kind)
	}

	out := s.newStream(w, r, http.StatusOK)
	separator := byte('{')
	for _, queue := range queues {
		out.buf = append(jsontext.AppendQuoted(append(out.buf, separator), queue.Name), ':')
		separator = ','

		detail := &protocol.GroupDetail{Protocol: protocolOf(id), AlsoKafkaGroup: !id.Kafka && len(found.kafka) > 0}
		if detail.Conflation, err = s.hasConflation(r, queue.ID, id); err != nil {
			return s.abort(r, out, err)
		}
		list, err := newListStream(out, detail, "partitions")
		if err != nil {
			return s.abort(r, out, err)
		}

		status, err := s.groupReader(r).Scan(r.Context(), queue, id,
			func(p state.Partition, progress consume.Progress) error {
				return list.add(protocol.GroupPartition{
					Partition:      protocol.Text(p.Name),
					TotalConsumed:  new(progress.Next),
					OffsetLag:      new(p.Lag(progress.Next)),
					TimeLagSeconds: new(int64(s.age(progress.Head))),
					LeaseActive:    progress.Leased() > 0,
				})
			})
		for i := 0; i < len(status.Uncommitted) && err == nil; i++ {
			err = list.add(protocol.GroupPartition{Partition: protocol.Text(status.Uncommitted[i].Name)})
		}

		detail.MissedMessages = status.Missed.Messages
		detail.LastMissedAt = optionalTime(status.Missed.Last)
		if err := cmp.Or(err, list.close()); err != nil {
			return s.abort(r, out, err)
		}
	}

	out.buf = append(out.buf, '}')
	out.finish()
	return nil
}

// handleLagging serves GET /api/v1/consumer-groups/lagging.
func (s *server) handleLagging(w http.ResponseWriter, r *Request, _ []string) error {
	q := ParseQuery(r.Request)
	minLag := float64(q.Number("minLagSeconds", 3600, 0, math.MaxInt))
	if q.Err != nil {
		return q.Err
	}

	list := newArrayStream(s.newStream(w, r, http.StatusOK))
	err := s.forEachGroup(r, func(queue *state.QueueConfig, id groups.ID) error {
		_, err := s.groupReader(r).Scan(r.Context(), queue, id,
			func(p state.Partition, progress consume.Progress) error {
				if progress.Head == 0 || s.age(progress.Head) < minLag {
					return nil
				}
				return list.add(protocol.LaggingPartition{
					ConsumerGroup:      protocol.Text(id.Name),
					Protocol:           protocolOf(id),
					QueueName:          protocol.Text(queue.Name),
					PartitionName:      protocol.Text(p.Name),
					PartitionID:        formatPartitionID(p.ID),
					OffsetLag:          p.Lag(progress.Next),
					TimeLagSeconds:     int64(s.age(progress.Head)),
					LagHours:           protocol.Decimal(s.age(progress.Head) / 3600),
					OldestUnconsumedAt: progress.Head.ISO(),
				})
			})
		return err
	})
	return s.finishList(r, list, err)
}

// oldestBacklog returns the oldest message of a queue that a Queen group has not completed, or nil.
func oldestBacklog(rd *state.Reader, queue record.QueueID) *protocol.Backlog {
	oldest, ok := rd.Consumers(queue).OldestBacklog()
	if !ok {
		return nil
	}
	return &protocol.Backlog{
		Group:     protocol.Text(oldest.Group),
		Partition: protocol.Text(rd.PartitionAt(queue, oldest.Partition).Name),
		Since:     max(oldest.Since, rd.Removed(queue).Below).ISO(),
	}
}

// handleDepth serves GET /api/v1/resources/queues/:queue/depth, by default for the Queen group with
// the largest lag. For a Queen group that does not exist yet, everything is pending.
func (s *server) handleDepth(w http.ResponseWriter, r *Request, params []string) error {
	q := ParseQuery(r.Request)
	group, kind := q.Text("group"), q.protocol()
	resp := &protocol.DepthResponse{Queue: protocol.Text(params[0])}

	var queue *state.QueueConfig
	var id groups.ID
	err := s.readCurrent(r, func(rd *state.Reader) error {
		queue, _ = rd.Queue(r.Call.Tenant(), params[0])
		if queue == nil {
			return service.NewError(protocol.CodeNotFound, "Queue not found")
		}
		resp.OldestUncompleted = oldestBacklog(rd, queue.ID)
		return nil
	})
	if err := cmp.Or(q.Err, err); err != nil {
		return err
	}

	if group != "" || kind == protocol.ProtocolKafka {
		found, err := s.findGroups(r, group, queue.Name)
		if err != nil {
			return err
		}
		id, _ = found.choose(kind)
		if id.Kafka && len(found.kafka) == 0 {
			return groupNotInQueue(group, queue.Name)
		}
	} else {
		slowest, err := s.groupReader(r).Slowest(r.Context(), queue.ID)
		if err != nil {
			return err
		}
		id.Name = slowest.Name
	}

	if id.Kafka {
		resp.Protocol = protocol.ProtocolKafka
	}
	resp.Group = optionalText([]byte(id.Name))
	if resp.Conflation, err = s.hasConflation(r, queue.ID, id); err != nil {
		return err
	}

	list, err := newListStream(s.newStream(w, r, http.StatusOK), resp, "partitions")
	if err != nil {
		return err
	}

	var sum lag
	reader := s.groupReader(r)
	status, err := reader.Scan(r.Context(), queue, id, func(p state.Partition, progress consume.Progress) error {
		before := sum
		sum.add(p, progress)
		return list.add(protocol.PartitionDepth{
			Partition:  protocol.Text(p.Name),
			Pending:    new(sum.open - before.open),
			Processing: sum.leased - before.leased,
			Ready:      new(sum.ready - before.ready),
		})
	})
	for i := 0; i < len(status.Uncommitted) && err == nil; i++ {
		err = list.add(protocol.PartitionDepth{Partition: protocol.Text(status.Uncommitted[i].Name)})
	}

	resp.Pending, resp.Processing, resp.Ready = sum.open, sum.leased, sum.ready
	resp.PartitionsPending, resp.PartitionsReady = sum.openPartitions, sum.readyPartitions
	resp.EffectivePending, resp.EffectiveReady = sum.open, sum.ready
	if resp.Conflation {
		resp.EffectivePending, resp.EffectiveReady = int64(sum.openPartitions), int64(sum.readyPartitions)
	}
	return s.finishList(r, list, err)
}

// groupCommands returns a command for each Queen group that the path parameters select. The
// parameters are a group, and optionally a queue and a partition. Each command moves its group back
// to the group's start. alsoKafka says that the parameters select a Kafka group too.
//
// Only the coordinator knows whether a Kafka group has members, whose next commit would undo a change.
// So if the parameters select only a Kafka group, the error names the command that kafkaCommand returns.
func (s *server) groupCommands(
	r *Request, params []string, kafkaCommand func(group, queue string) string,
) (commands []command.Group, alsoKafka bool, _ error) {
	ctx, cancel := context.WithTimeout(r.Context(), commandTimeout)
	defer cancel()
	if err := s.catchUp(ctx); err != nil {
		return nil, false, err
	}

	params = append(slices.Clone(params), "", "")
	group, queue, partition := params[0], params[1], params[2]
	found, err := s.findGroups(r, group, queue)
	if err != nil {
		return nil, false, err
	}
	if found.onlyKafka() {
		if partition != "" {
			queue += ":" + partition // as Kafka's tools name a partition
		}
		return nil, false, BadRequestf("%q is a Kafka group, which only Kafka's tools can change. "+
			"Nothing was changed. Stop its consumers, and run: %s", group, kafkaCommand(group, queue))
	}

	for _, config := range found.queen {
		err := s.groupReader(r).ReadOwn(config.ID, group, func(g *consume.Group) {
			commands = append(commands, command.Group{
				Tenant: config.Tenant, Queue: config.Name, Group: group, Partition: partition, To: g.Start,
			})
		})
		if err != nil {
			return nil, false, err
		}
	}
	return commands, len(found.kafka) > 0, nil
}

// KafkaGroupTool begins a command that changes a Kafka group.
const KafkaGroupTool = "kafka-consumer-groups.sh --bootstrap-server HOST:PORT"

// kafkaDelete returns the command that deletes a Kafka group from a queue, or from all if queue is "".
func kafkaDelete(group, queue string) string {
	if queue == "" {
		return fmt.Sprintf("%s --group %s --delete", KafkaGroupTool, shell.Quote(group))
	}
	return fmt.Sprintf("%s --group %s --topic %s --delete-offsets",
		KafkaGroupTool, shell.Quote(group), shell.Quote(queue))
}

// kafkaReset returns the command that moves a Kafka group. It leaves the target to the operator, so
// that a pasted command skips no records.
func kafkaReset(group, queue string) string {
	topics := "--all-topics"
	if queue != "" {
		topics = "--topic " + shell.Quote(queue)
	}
	return fmt.Sprintf("%s --group %s %s --reset-offsets --execute, with --to-earliest, --to-latest or --to-datetime",
		KafkaGroupTool, shell.Quote(group), topics)
}

// changeGroups proposes the commands one after the other, and logs each with message. It returns
// the queues in which the group was changed, and the total number of affected partitions.
func (s *server) changeGroups(
	r *Request, commands []command.Group, message string,
) (queues []protocol.Text, partitions int, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), commandTimeout)
	defer cancel()

	queues = []protocol.Text{}
	for _, cmd := range commands {
		result, err := service.Propose[state.GroupResult](ctx, r.Call, command.KindGroup, cmd.Append(nil))
		if err != nil {
			return nil, 0, afterChanges(len(queues), err)
		}
		if result.Found {
			queues = append(queues, protocol.Text(cmd.Queue))
			partitions += result.Partitions
			r.LogChange().Str("queue", cmd.Queue).Str("group", cmd.Group).Msg(message)
		}
	}
	return queues, partitions, nil
}

// handleDeleteGroup serves DELETE /api/v1/consumer-groups/:group, for all queues or a single queue.
// With deleteMetadata=false the group is kept, and is moved back to its start: the position of its
// last seek, or else where it first began.
func (s *server) handleDeleteGroup(w http.ResponseWriter, r *Request, params []string) error {
	q := ParseQuery(r.Request)
	resp := protocol.DeleteGroupResponse{Success: true, ConsumerGroup: protocol.Text(params[0])}
	resp.MetadataDeleted = q.Flag("deleteMetadata", true)
	if q.Err != nil {
		return q.Err
	}
	if len(params) > 1 {
		resp.QueueName = new(protocol.Text(params[1]))
	}

	kafkaCommand := kafkaReset
	if resp.MetadataDeleted {
		kafkaCommand = kafkaDelete
	}
	commands, alsoKafka, err := s.groupCommands(r, params, kafkaCommand)
	if err != nil {
		return err
	}

	resp.AlsoKafkaGroup = alsoKafka
	for i := range commands {
		commands[i].Delete = resp.MetadataDeleted
	}

	resp.Queues, resp.DeletedPartitions, err = s.changeGroups(r, commands, "consumer group deleted")
	if err != nil {
		return err
	}
	return WriteJSON(w, http.StatusOK, resp)
}
