package service

import (
	"context"
	"fmt"
	"slices"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/dedup"
	"queen/stages/record"
)

// pushTimeout is how long a push may wait for its command to be stored.
const pushTimeout = 30 * time.Second

// Push stores p as one command: all or nothing, with one timestamp for all its partitions.
// p must have at least one record. The caller needs write-only access, and must pass
// CheckStorage and the limits on queues and partitions. The caller's subject is stored with each
// record. The outcomes are valid until p is reset. Push may fail with an *UnknownQueueError.
func (c *Call) Push(p *Push) (Outcomes, error) {
	if err := c.RequireIn(AccessWriteOnly, p.Queues...); err != nil {
		return Outcomes{}, err
	}
	// A listener may have made the reservation earlier, to reject the push before it is built.
	if !c.quota.isReserved() {
		if err := c.CheckStorage(c.ctx); err != nil {
			return Outcomes{}, err
		}
	}

	result, err := c.admitPush(p)
	if err != nil {
		return Outcomes{}, err
	}

	c.service.countPushed(p, result)
	return p.Outcomes(result), nil
}

// admitPush stores a push, within the rules and limits for the partitions that it creates.
func (c *Call) admitPush(p *Push) (result *state.PushResult, err error) {
	s := c.service
	missing := func(rd *state.Reader) state.Counts { return p.countMissing(rd, c.tenantID) }
	propose := func(ctx context.Context) (err error) {
		if err := s.assignIDs(p); err != nil {
			return err
		}
		result, err = c.proposePush(ctx, p)
		return err
	}

	// Most pushes create nothing, and must not wait for the state's lock more often than necessary.
	creates := false
	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		creates = missing(rd) != state.Counts{} || p.namesReplacedDefault(rd, c.tenantID)
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case !creates:
		err = propose(c.ctx)
		return result, err
	}

	if err := c.checkQueues(p.Queues...); err != nil {
		return nil, err
	}
	if err := c.FitTopics(p); err != nil {
		return nil, err
	}
	err = s.creations.admit(c.ctx, &c.holder, missing, propose)
	return result, err
}

// assignIDs gives the items of a push their message ids, unless they have ids.
func (s *Service) assignIDs(p *Push) (err error) {
	if p.ids.random != 0 {
		return nil
	}
	number := 0
	for i := range p.Groups {
		p.Groups[i].firstNumber = number
		number += p.Groups[i].Count
	}
	p.ids, err = s.ids.generate(len(p.Items))
	return err
}

func (s *Service) countPushed(p *Push, result *state.PushResult) {
	stored := len(p.Items) - len(p.omitted)
	for _, a := range result.Appends {
		stored -= len(a.Duplicates)
	}
	for _, g := range p.Groups {
		if g.producer != nil && result.Appends[g.position].Refusal != nil {
			stored -= g.Count
		}
	}
	// Update the counter only once. Subtracting the duplicates afterwards would look like a reset
	// to Prometheus.
	s.messages.Add(int64(stored))
}

// countMissing returns how many queues and partitions the push would create.
func (p *Push) countMissing(rd *state.Reader, tenant record.TenantID) (missing state.Counts) {
	ids := make([]record.QueueID, len(p.Queues)) // 0: no such queue
	consumerGroups := make([]int, len(p.Queues))
	var unknown []string
	for i, name := range p.Queues {
		if q, ok := rd.Queue(tenant, name); ok {
			ids[i] = q.ID
			consumerGroups[i] = len(rd.Consumers(q.ID).Groups())
		} else {
			unknown = append(unknown, name)
		}
	}
	missing.Queues = rd.NewNames(tenant, unknown...)

	for _, g := range p.Groups {
		if _, ok := rd.Partition(ids[g.Queue], g.Partition); !ok {
			missing.Partitions += max(consumerGroups[g.Queue], 1)
		}
	}
	return missing
}

// proposePush stores a push. A push that repeats very many transaction IDs takes several commands.
// Each command finds some of the duplicates, and only the last command stores anything.
func (c *Call) proposePush(ctx context.Context, p *Push) (result *state.PushResult, err error) {
	attempt := func(ctx context.Context) (stale bool, err error) {
		cmd, err := c.pushCommand(p, wholeAppends)
		if err == nil {
			result, err = c.submitPush(ctx, cmd)
		}
		return err == nil && result.Stale, err
	}

	for len(p.omitted) < len(p.Items) {
		if err := c.retryStale(ctx, attempt); err != nil || !result.Unfinished {
			return result, err
		}

		// IDs that have just left the deduplication window cost as much to look up as duplicates,
		// but cannot be omitted. If such IDs use up most of a command's lookups (dedup.MaxEntries),
		// another attempt would make too little progress.
		if p.omitDuplicates(result) < dedup.MaxEntries/2 {
			return nil, errTooManyRepeats()
		}
		if err := c.ctx.Err(); err != nil {
			return nil, err
		}
	}
	return &state.PushResult{}, nil
}

func errTooManyRepeats() error {
	return Errorf(protocol.CodeTooLarge,
		"this request repeats too many transaction ids that have just left the deduplication window: "+
			"send fewer than %d at a time", dedup.MaxEntries)
}

// omitDuplicates leaves the duplicates of an unfinished push out of later commands, and returns
// their number.
func (p *Push) omitDuplicates(result *state.PushResult) int {
	if p.omitted == nil {
		p.omitted = make(map[int]state.Duplicate)
	}
	before := len(p.omitted)
	outcomes := p.Outcomes(result)
	for i := range p.Items {
		it, id, offset, duplicate := outcomes.Next()
		if duplicate && !p.isOmitted(i) {
			p.omitted[i] = state.Duplicate{Offset: offset, ID: id}
			p.Groups[it.Group].count(it, -1)
		}
	}
	return len(p.omitted) - before
}

func (p *Push) isOmitted(item int) bool {
	_, omitted := p.omitted[item]
	return omitted
}

// retryStale calls attempt to prepare and propose a command with records. The command is stale if
// it was prepared for queue settings that have since changed. Then nothing was stored, and attempt
// is called again. The retry first waits until this node has applied another entry, because the
// node may not know the new settings yet.
//
// ctx may outlast the call's context, but there is no retry once the call's context has ended.
func (c *Call) retryStale(ctx context.Context, attempt func(context.Context) (stale bool, err error)) error {
	ctx, cancel := context.WithTimeout(ctx, pushTimeout)
	defer cancel()

	for {
		changed := c.service.opts.Broker.State().Changed()
		if stale, err := attempt(ctx); !stale {
			return err
		}
		select {
		case <-changed:
		case <-c.ctx.Done():
			return c.ctx.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// submitPush proposes a command from a pooled buffer and then releases the buffer. If the buffer is
// too large for the pool, submitPush keeps no reference. The buffer can then be garbage-collected
// as soon as the raft log has its own copy, long before such a large push is stored and applied.
func (c *Call) submitPush(ctx context.Context, cmd []byte) (*state.PushResult, error) {
	if cap(cmd) <= maxPooledBuffer {
		defer c.service.buffers.put(cmd)
	}
	return Propose[*state.PushResult](ctx, c, command.KindPush, cmd)
}

// pushForm says how apply will use the blocks of a push.
type pushForm bool

const (
	wholeAppends    pushForm = true  // it stores them as they are, so they may be compressed and numbered
	separateRecords pushForm = false // it splits them into the records of timers
)

// pushCommand encodes the push into a buffer of the pool.
func (c *Call) pushCommand(p *Push, form pushForm) ([]byte, error) {
	s := c.service
	total := 0
	overhead := 64
	for _, g := range p.Groups {
		overhead += len(g.Partition) + 112
		if g.producer != nil {
			overhead += 24 * len(g.producer.Batches)
		}
	}

	cmd := command.Push{Tenant: c.tenantID, Appends: make([]command.PushAppend, 0, len(p.Groups))}
	cmd.NoCreate = s.opts.NoAutoCreate
	var enc pushEncryptor
	costs := make([]queueCost, len(p.Queues))
	err := s.opts.Broker.State().Read(func(rd *state.Reader) error {
		for i, name := range p.Queues {
			q := command.PushQueue{Name: name}
			if meta, ok := rd.Queue(c.tenantID, name); ok {
				if err := CheckLoaded(meta); err != nil {
					return err
				}
				q.Config = meta.Version
				costs[i] = queueCost{groups: len(rd.Consumers(meta.ID).Groups()), buckets: rd.DedupBuckets(meta.ID)}
				if meta.EncryptionEnabled() {
					enc.addQueue(i, len(p.Queues), meta)
				}
			} else if err := enc.addIfKept(rd, c.tenantID, p, i); err != nil {
				return err
			}
			cmd.Queues = append(cmd.Queues, q)
			overhead += len(name) + 16
		}
		return nil
	})

	isMissing := func(q command.PushQueue) bool { return q.Config == 0 }
	if err == nil && slices.ContainsFunc(cmd.Queues, isMissing) { // perhaps deleted since the push was admitted
		err = c.checkQueues(p.Queues...)
	}
	if err == nil {
		err = p.checkCost(costs)
	}
	if err == nil {
		err = s.prepareEncryption(c.ctx, &enc, p)
	}
	if err != nil {
		return nil, err
	}

	cmd.Key = uint64(enc.key.Fingerprint())
	groupSizes := enc.blockSizes(p)
	sizes := groupSizes[:0] // sizes of the appends, which omit the empty groups
	for i := range p.Groups {
		g := &p.Groups[i]
		if g.Count == 0 {
			continue
		}
		g.position = len(cmd.Appends)
		groupSizes[i] += g.Count * producerSize(c.client.Subject)
		total += groupSizes[i]
		sizes = append(sizes, groupSizes[i])

		a := command.PushAppend{
			Queue:     g.Queue,
			Partition: g.Partition,
			Flags:     g.Flags | enc.flag(g.Queue),
			Count:     g.Count,
			Times:     g.times,
			Weight:    int32(g.weight),
		}
		if form == wholeAppends && g.isNumbered() {
			a.Flags |= record.FlagNumbered
			a.FirstID = segment.TxText(p.message(g.firstItem), nil)
			a.Producer = enc.concealHashes(g.producer, g.Queue)
		}
		cmd.Appends = append(cmd.Appends, a)
	}

	if total > command.MaxEntry {
		return nil, pushTooLarge(total)
	}
	out, blocks := cmd.AppendReserved(s.buffers.get(total+overhead), sizes)
	if 1+command.HeaderSize+len(out) > command.MaxEntry {
		return nil, pushTooLarge(len(out))
	}

	producer := []byte(c.client.Subject)
	for i := range p.Items {
		if p.isOmitted(i) {
			continue
		}
		g := &p.Groups[p.Items[i].Group]
		m := p.message(i)
		m.Producer = producer
		if enc.enabled {
			enc.encrypt(&m, g.Queue, i)
		}
		blocks[g.position] = segment.AppendMessage(blocks[g.position], m)
	}

	for i, a := range cmd.Appends {
		// Each block is a slice of out. A block that outgrew its space was reallocated, so its
		// place in out may still hold the bytes of an earlier push.
		if len(blocks[i]) != sizes[i] {
			return nil, fmt.Errorf("push: partition %q has %d bytes of records, %d were expected",
				a.Partition, len(blocks[i]), sizes[i])
		}
		cmd.Appends[i].Block = blocks[i]
	}

	if form == wholeAppends {
		out = s.compress(&cmd, out)
	}
	return out, nil
}

// compress compresses the blocks of a push, which are slices of its encoded form plain. It returns
// the new encoded form, and releases plain unless that is the result. Encrypted payloads would not
// get smaller.
func (s *Service) compress(cmd *command.Push, plain []byte) []byte {
	var scratch []byte
	saved := 0
	for i := range cmd.Appends {
		a := &cmd.Appends[i]
		if !segment.MayCompress(len(a.Block), a.Count) || a.Flags&record.FlagEncrypted != 0 {
			continue
		}
		if scratch == nil {
			scratch = s.buffers.get(segment.CompressScratch(len(plain)))
		}
		if n, ok := segment.Compress(a.Block, scratch); ok {
			saved += len(a.Block) - n
			a.Block = a.Block[:n]
			a.Flags |= record.FlagCompressed
		}
	}

	if saved == 0 {
		s.buffers.put(scratch)
		return plain
	}
	defer s.buffers.put(plain)
	return cmd.Append(scratch)
}

// Limits on the work of one push, during which all other writes wait.
const (
	maxPushCursors = 100_000 // consumer cursors to update; each costs as much as three records
	// maxPushLookups limits the transaction IDs of a push times queueCost.buckets. It allows the
	// largest push to a queue whose deduplication window is one day.
	maxPushLookups = 2_500_000
)

// queueCost has the factors that multiply the work of a push to a queue.
type queueCost struct {
	groups  int // consumer groups, each with a cursor in every partition
	buckets int // hours of the deduplication window in which the queue received records
}

// checkCost rejects a push that would take too long, given the cost of each of its queues.
func (p *Push) checkCost(costs []queueCost) error {
	cursors := 0
	for _, g := range p.Groups {
		cursors += costs[g.Queue].groups
	}
	if cursors > maxPushCursors {
		return Errorf(protocol.CodeTooLarge,
			"the partitions of this push times their consumer groups are %d, at most %d are allowed: split it",
			cursors, maxPushCursors)
	}

	lookups := 0
	for _, it := range p.Items {
		if g := &p.Groups[it.Group]; it.TxID.Size > 0 && g.producer == nil {
			lookups += costs[g.Queue].buckets
		}
	}
	if lookups > maxPushLookups {
		return Errorf(protocol.CodeTooLarge,
			"the transaction ids of this push times the hours in their deduplication window are %d, "+
				"at most %d are allowed: split it", lookups, maxPushLookups)
	}
	return nil
}

func pushTooLarge(n int) error {
	return Errorf(protocol.CodeTooLarge, "the push has %d bytes encoded, at most %d are allowed",
		n, command.MaxEntry)
}

// appendProgress tracks the records of one append while the outcomes of its items are read.
type appendProgress struct {
	index int // position of the next record in the append
	dups  []state.Duplicate
	next  int64 // offset of the next stored record
}

// Outcomes yields what became of each item of a push, in input order.
type Outcomes struct {
	push     *Push
	result   *state.PushResult
	progress []appendProgress
	index    int
}

// Outcomes matches the items of a push with the result of its command.
func (p *Push) Outcomes(result *state.PushResult) Outcomes {
	o := Outcomes{push: p, result: result, progress: make([]appendProgress, len(p.Groups))}
	for i, g := range p.Groups {
		if g.Count > 0 {
			a := &result.Appends[g.position]
			o.progress[i] = appendProgress{dups: a.Duplicates, next: a.Base}
		}
	}
	return o
}

// Next returns the next item, with its message id and offset. A duplicate gets the id and offset of
// the record that was stored first. Next may be called once for each item.
func (o *Outcomes) Next() (it *PushItem, id [16]byte, offset int64, duplicate bool) {
	it = &o.push.Items[o.index]
	first, omitted := o.push.omitted[o.index]
	if omitted {
		o.index++
		return it, first.ID, first.Offset, true
	}

	t := &o.progress[it.Group]
	duplicate = len(t.dups) > 0 && t.dups[0].Index == t.index
	if duplicate {
		id = t.dups[0].ID
		offset = t.dups[0].Offset
		t.dups = t.dups[1:]
	} else {
		id = o.push.messageID(o.index)
		offset = t.next
		t.next++
	}

	t.index++
	o.index++
	return it, id, offset, duplicate
}
