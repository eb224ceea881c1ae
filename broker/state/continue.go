package state

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/eventtime"
	"queen/broker/state/kv"
	"queen/broker/state/watch"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// A continue command creates a queue of a lost cluster, as if retention had removed every record. All nodes
// propose these commands while they start, and again after the confirmation. So a command may be repeated or
// late, and must never undo what has happened in this cluster:
//
//   - It leaves alone a queue that has had records here, that was deleted here, or that a backup has restored.
//   - It leaves alone a queue that is loaded, even if the lake has grown since. A group may have passed the gap, and
//     would never get records that are inserted before it. So the first node that finishes a load decides.
//   - In the logs of earlier builds, commands lack Once, and do load such a queue again. They keep options that were
//     changed here, and never move offsets or the commit pointer back.
//   - Once this cluster has written a roster, a command changes only a queue that is still loading.
//   - From cluster version 10, it ends no protection of the queue's name (protections.go).

// MinGap is how many offsets a partition may have used between the last roster and the loss of its cluster.
//
// An earlier successor may have used further offsets, and was lost before it wrote a roster. So the gap also grows
// by one for each microsecond. That time counts from the cluster's first roster, because the cluster may have
// returned and rewritten the roster after that successor.
const MinGap = 1_000_000_000

func continuationKey(queue string) string { return "continued:" + record.EscapeName(queue) }

// Continuation is the KV entry that records what continue commands have done with a queue name.
type Continuation struct {
	Created record.Micros  `json:"created"` // as in the command
	Queue   record.QueueID `json:"queue"`
	// Recovery is Recovery.At when the entry was written. A backup may contain entries of an earlier one.
	Recovery record.Micros `json:"recovery"`
	// Options is the checksum of the options that the roster has last set, or 0.
	Options uint32 `json:"options,omitempty"`
	// Digest is as in the last command that has finished. K and End describe the lake's last window then.
	Digest uint64        `json:"digest,omitempty"`
	K      uint64        `json:"k,omitempty"`
	End    record.Micros `json:"end,omitempty"`
	// Note says what did not come back.
	Note string `json:"note,omitempty"`
	// Shadowed means that clients had created the queue again and pushed to it, before the roster could be read.
	Shadowed bool `json:"shadowed,omitempty"`
}

// Continuation returns the entry of a queue, if it was written since the cluster last became unconfirmed.
func (r *Reader) Continuation(q *QueueConfig) (c Continuation, _ error) {
	err := r.sinkReader(q.Tenant).getJSON(continuationKey(q.Name), &c)
	if c.Queue != q.ID || c.Recovery != r.s.Recovery().At {
		return Continuation{}, err
	}
	return c, err
}

// isLoaded reports whether a continue command has finished the load of a queue, which may be nil.
func (c Continuation) isLoaded(q *queue) bool {
	return q != nil && q.config.ID == c.Queue && q.config.Loading == "" && c.Digest != 0
}

// LoadCheck reports whether a queue of the default tenant is loaded. If it is not, check makes a KV batch fail once
// a continue command has changed the queue. A node adds it to what it writes during a load.
func (s *State) LoadCheck(queue string) (check kv.Op, isLoaded bool, _ error) {
	err := s.Read(func(r *Reader) error {
		key := continuationKey(queue)
		stored, _, err := r.Document(record.DefaultTenant, SinkNamespace, key)
		check = kv.Op{Kind: kv.Check, NS: SinkNamespace, Key: key, Expect: &stored.Version, Required: true}

		var entry Continuation
		_ = json.Unmarshal(stored.Value, &entry) // as in getJSON
		isLoaded = entry.isLoaded(s.findQueue(record.DefaultTenant, queue))
		return err
	})
	return check, isLoaded, err
}

func optionsChecksum(q *QueueConfig) uint32 {
	return crc32.ChecksumIEEE(command.AppendOptions(nil, q.Options)) | 1
}

type continueEffect struct {
	command.Continue
	columns []typed.Column
	dropped []typed.Column
	pointer sinkapi.Pointer
}

func decodeContinue(body []byte) (c continueEffect, err error) {
	if c.Continue, err = command.DecodeContinue(body); err != nil {
		return c, err
	}
	if !canMirrorName(c.Queue) || len(c.Pointer) > kv.MaxValue {
		return c, errors.New("the queue's name or commit pointer is too long")
	}
	if c.columns, c.dropped, err = decodeColumns(c.Options); err == nil && len(c.Pointer) > 0 {
		c.pointer, err = sinkapi.ParsePointer(c.Pointer)
	}
	return c, err
}

// apply returns the queue's *Continuation, or nil if the command leaves the queue alone.
func (c continueEffect) apply(tx *transaction) (any, error) {
	reader := tx.sinkReader(record.DefaultTenant)
	var entry Continuation
	options, err := reader.readOptions(c.Queue)
	kept, keptErr := reader.readKept(command.HashName(c.Queue))
	if err := cmp.Or(err, keptErr, reader.getJSON(continuationKey(c.Queue), &entry)); err != nil {
		return nil, err
	}
	recovery := tx.s.Recovery()
	isRestored := recovery.Cause == "" && entry.Recovery != recovery.At && !entry.Shadowed
	q := tx.s.findQueue(record.DefaultTenant, c.Queue)
	isKept := c.Once && entry.isLoaded(q)
	isFirst := entry.Created != c.Created && !isKept
	if isFirst {
		entry = Continuation{Created: c.Created}
	}

	isLoading := q != nil && q.config.Loading != ""
	lastChange := max(options.Changed, kept.Deleted)
	switch {
	case !isLoading && !tx.s.isTakingOver():
		return nil, nil
	case q == nil && lastChange >= c.Created, !isFirst && (q == nil || q.config.ID != entry.Queue):
		return nil, nil // deleted here
	case q != nil && !isLoading && isRestored && q.config.Created <= recovery.At:
		return nil, nil
	case isKept && entry.Recovery == recovery.At:
		return nil, nil
	case isKept: // the cluster is unconfirmed again, and a resume must still find out what was loaded
		entry.Recovery = recovery.At
		return nil, tx.putJSON(record.DefaultTenant, continuationKey(c.Queue), entry)
	case q == nil:
		if q, err = c.createQueue(tx); err != nil {
			return nil, err
		}
	}
	entry.Queue = q.config.ID
	entry.Recovery = recovery.At

	var result any = &entry
	config := *q.config
	isCurrent := !isLoading && (c.pointer.K < entry.K || (c.pointer.K == entry.K && c.Digest == entry.Digest))
	switch {
	case q.last != 0 || len(tx.frames[q]) > 0 || len(tx.s.hiddenQueues(q.name())) > 0:
		result = nil
		config.Loading = ""
		entry.Shadowed = config.Created > c.Created
	case c.Step == command.ContinueFail, c.Step == command.ContinueBegin && isFirst:
		config.Loading = c.Note
	case c.Step == command.ContinueBegin, isCurrent:
		return result, nil
	default:
		err = c.finish(tx, q, &config, &entry)
	}

	q.config = &config
	tx.s.watches.NotifyAll(watch.Key{Tenant: config.Tenant})
	tx.s.watches.NotifyAll(watch.Key{Tenant: config.Tenant, Queue: config.Name})
	return result, errors.Join(err, tx.storeSinkOptions(&config, q), tx.pauseContinued(&config),
		tx.set(queueKey(tableQueue, config.ID), config.append(nil)),
		tx.putJSON(config.Tenant, continuationKey(c.Queue), entry))
}

// createQueue creates the queue with the protections of its name, which a delete during the load must keep.
func (c continueEffect) createQueue(tx *transaction) (*queue, error) {
	config := tx.s.newQueueConfig(record.DefaultTenant, c.Queue)
	if tx.s.meta.clusterVersion >= command.Version10 {
		protections, err := tx.sinkReader(config.Tenant).protectionsOf(config.Name)
		if err != nil {
			return nil, err
		}
		config.protect(protections)
	}
	return tx.createQueue(config)
}

// pauseContinued makes a continued queue with sinkEnabled=false paused instead of excluded, because a sink of
// the lost cluster has mirrored it.
func (tx *transaction) pauseContinued(config *QueueConfig) error {
	o, err := tx.sinkReader(config.Tenant).readOptions(config.Name)
	if err != nil || !o.Excluded || config.Loading != "" || config.FirstOffset == 0 {
		return err
	}
	o.Excluded = false
	o.PausedAfter = 1 // as pausedAfter has it for a queue without a record in this cluster
	return tx.putJSON(config.Tenant, sinkOptionsKey(config.Name), o)
}

// finish continues a queue that has had no record, or sets config.Loading to the reason why it cannot.
func (c continueEffect) finish(tx *transaction, q *queue, config *QueueConfig, entry *Continuation) (err error) {
	next := *config
	next.Created = c.Created
	next.Namespace = c.Namespace
	next.Task = c.Task
	next.Options = c.Options
	next.Columns = c.columns
	next.Dropped = c.dropped
	next.Topic = c.Topic
	next.ByNameOnly = c.ByNameOnly
	next.Loading = ""
	next.Version++
	if tx.s.meta.clusterVersion >= command.Version10 {
		if config.EncryptionEnabled() {
			config.Loading = "it is encrypted, which excludes its history: to load the history and store payloads " +
				"unencrypted, set encryptionEnabled=false with `queen queue configure`"
			return nil
		}
		next.protect(config.Protections())
	}
	if config.Loading, err = c.findObstacle(tx, &next); config.Loading != "" || err != nil {
		return err
	}

	if entry.Options == 0 || entry.Options == optionsChecksum(config) {
		next.Topic.Partitions = max(next.Topic.Partitions, config.Topic.Partitions)
		*config = next
		entry.Options = optionsChecksum(config)
	}
	entry.Shadowed = false
	entry.Digest = c.Digest
	entry.K = c.pointer.K
	entry.End = c.pointer.End
	entry.Note = c.Note
	if c.OptionsOnly {
		return nil
	}

	config.FirstOffset = max(config.FirstOffset, c.Highest+MinGap+int64(tx.now()-c.Since))
	for _, p := range c.Partitions {
		config.FirstOffset = max(config.FirstOffset, p.End+1)
	}
	return errors.Join(c.setPartitions(tx, q, config.FirstOffset), c.setPointer(tx, q))
}

// findObstacle returns why the queue cannot get a configuration now, or "".
func (c continueEffect) findObstacle(tx *transaction, next *QueueConfig) (string, error) {
	registered, err := tx.sinkReader(next.Tenant).readRegistrations()
	conflict := cmp.Or(next.findTopicConflict(), next.findHistoryConflict(nil, true))
	switch end := max(c.At, c.pointer.End); {
	case conflict != nil:
		return "the roster is invalid: " + conflict.Message, err
	case !slices.Contains(next.sinksOnceEnabled(registered.sinks), c.Sink):
		return "the sink does not mirror it: add it to QUEEN_S3_QUEUES, and restart the nodes", err
	case end > tx.now():
		return fmt.Sprintf("the lake was written at %s, which is ahead of the cluster's clock: "+
			"correct the clock, or wait", end.ISO()), err
	}
	return "", err
}

// setPartitions lets all partitions begin at the offset first. No flush writes their entries meanwhile, because
// a partition without records is never dirty.
func (c continueEffect) setPartitions(tx *transaction, q *queue, first int64) error {
	for _, from := range c.Partitions {
		p, err := tx.ensurePartition(q, from.Name)
		if err != nil {
			return err
		}
		p.Created = from.Created
		p.Next = from.End
		p.Gaps = from.Gaps
		p.HasRemovedTime = from.MaxTime != nil
		p.RemovedTime = *cmp.Or(from.MaxTime, new(int64(0)))
	}

	for _, p := range q.partitions {
		p.skipTo(first)
		if err := tx.set(partitionKey(q.config.ID, p.ID), p.append(nil)); err != nil {
			return err
		}
	}
	return nil
}

// skipTo adds a gap up to the offset first to a partition that has had no record in this cluster.
func (p *Partition) skipTo(first int64) {
	if first <= p.Next {
		return
	}
	if p.Gaps.Records(0, p.Next) == 0 {
		p.RemovedTime = eventtime.Clamp(math.MinInt64)
		p.HasRemovedTime = true
	}
	p.Gaps = p.Gaps.Add(record.Gap{From: p.Next, To: first})
	p.Start = first
	p.Next = first
}

// setPointer moves the commit pointer to the end of the lake, as a resume does.
func (c continueEffect) setPointer(tx *transaction, q *queue) error {
	sink := sinkID{tenant: record.DefaultTenant, name: c.Sink}
	if c.pointer.K == 0 {
		return tx.addGaps(sink, c.Queue, sinkstate.Span{From: c.Created, To: tx.now()})
	}

	q.removed.Below = max(q.removed.Below, c.pointer.End)
	if err := tx.set(queueKey(tableRemoved, q.config.ID), appendRemoved(q.removed)); err != nil {
		return err
	}

	base := sinkKeyPrefix(c.Sink, c.Queue)
	value, err := tx.sinkReader(sink.tenant).get(base + "committed")
	current, _ := sinkapi.ParsePointerWithoutColumns(value)
	if err != nil || current.K > c.pointer.K {
		return err
	}
	return tx.writeEntries(sink.tenant,
		kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: base + "lease"},
		kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: base + "intent"},
		putSinkEntry(base+"committed", c.Pointer))
}
