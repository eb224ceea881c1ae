package roster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

const (
	// MaxRequests is how many queues are loaded at once. Each sends one request at a time.
	MaxRequests = 16
	// stallTimeout ends the requests of a load if no queue has been finished for this long.
	stallTimeout = 30 * time.Second
	// maxMissingCheckpoints is how many windows a load goes back to find a checkpoint.
	maxMissingCheckpoints = 8
)

const noteWithoutGroups = "the offsets of its Kafka groups did not fit into the roster, so each group begins " +
	"where its auto.offset.reset says"

var errStalled = fmt.Errorf("the bucket has not answered for %v", stallTimeout)

// load continues the named queues of a roster. A queue that cannot be loaded refuses requests, and says why. So
// an error means only that the log has failed.
func (k *Keeper) load(ctx context.Context, v view, r *roster, queues []string) error {
	forEach := func(do func(i int) error) error {
		group, failed := errgroup.WithContext(ctx)
		group.SetLimit(MaxRequests)
		for i := 0; i < len(queues) && failed.Err() == nil; i++ {
			group.Go(func() error { return do(i) })
		}
		return cmp.Or(group.Wait(), ctx.Err())
	}

	// First create all queues, because a node that cannot reach the bucket may already accept pushes.
	begun := make([]*state.Continuation, len(queues))
	err := forEach(func(i int) (err error) {
		e, _ := r.entry(queues[i])
		begun[i], err = k.propose(ctx,
			command.Continue{Queue: queues[i], Created: e.Created, Note: "its lake is being read"})
		return err
	})
	if err != nil {
		return err
	}

	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer stall.Stop()
	return forEach(func(i int) error {
		if begun[i] == nil {
			return nil
		}
		l := queueLoader{Keeper: k, name: queues[i], begun: begun[i], lake: v.lake}
		if err := l.prepare(reading, r); err != nil {
			note := fmt.Sprintf("%.1000s", cmp.Or(context.Cause(reading), err))
			_, err = k.propose(ctx,
				command.Continue{Step: command.ContinueFail, Queue: l.name, Created: l.entry.Created, Note: note})
			return err
		}
		defer stall.Reset(stallTimeout)
		return l.finish(ctx)
	})
}

// propose returns nil if the command has left the queue alone.
func (k *Keeper) propose(ctx context.Context, c command.Continue) (*state.Continuation, error) {
	c.Once = true
	result, err := k.submit(ctx, command.KindContinue, c.Append(nil))
	continuation, _ := result.(*state.Continuation)
	return continuation, err
}

// queueLoader loads one queue.
type queueLoader struct {
	*Keeper
	name  string
	lake  sinkapi.Location
	begun *state.Continuation

	entry   entry
	command command.Continue
}

func (l *queueLoader) windows() upload.Lake {
	identity := upload.Identity{Sink: l.opts.Sink.Name, Tenant: record.DefaultTenant, Queue: l.name}
	return upload.Lake{Client: l.opts.Client, Identity: identity, Prefix: l.opts.Sink.Prefix, MustList: true}
}

// prepare builds the command from the roster and the end of the lake.
func (l *queueLoader) prepare(ctx context.Context, r *roster) (err error) {
	l.entry, err = r.entry(l.name)
	e := &l.entry
	options, optionsErr := decodeOptions(e.Options)
	if err := cmp.Or(err, optionsErr); err != nil {
		return fmt.Errorf("its entry in %s is invalid: %w", l.key(), err)
	}

	hash := fnv.New64a()
	hash.Write(r.Queues[l.name])
	l.command = command.Continue{
		Step:        command.ContinueFinish,
		Queue:       l.name,
		Created:     e.Created,
		Digest:      hash.Sum64() | 1,
		At:          e.At,
		Since:       e.Since,
		Namespace:   e.Namespace,
		Task:        e.Task,
		Options:     options,
		Topic:       command.Topic(e.Topic),
		ByNameOnly:  e.ByNameOnly,
		OptionsOnly: e.OptionsOnly,
		Sink:        l.opts.Sink.Name,
	}
	if e.OptionsOnly {
		l.command.Note = fmt.Sprintf("it had more than %d partitions, so its offsets and history begin again",
			MaxPartitions)
	} else if err := l.readLake(ctx); err != nil {
		return err
	}
	if slices.Contains(r.WithoutGroups, l.name) {
		l.command.Note = strings.TrimSuffix(noteWithoutGroups+"; "+l.command.Note, "; ")
	}

	body := l.command.Append(nil)
	if _, err := l.state.Check(command.KindContinue, body); err != nil {
		return fmt.Errorf("its entry in %s or its last window is invalid: %w", l.key(), err)
	}
	return l.state.CheckVersion(command.KindContinue, body)
}

// readLake adds the commit pointer and the partitions to the command.
func (l *queueLoader) readLake(ctx context.Context) error {
	pointer, err := l.findPointer(ctx)
	if err != nil {
		return err
	}
	end, err := l.findEnd(ctx, pointer)
	if err == nil && l.entry.isReplacedAt(end) {
		l.command.Note = "its name was used again after the last roster, and consumers do not get the later records"
		later := sinkapi.Exclusions{{First: l.entry.K + 1, Last: pointer.K}}
		pointer.Series = pointer.ResumedSeries(l.lake, l.entry.History, later)
		end, err = l.findEnd(ctx, pointer)
	}
	if err == nil && pointer.K > 0 {
		l.command.Pointer, err = pointer.Encode()
	}
	if err != nil {
		return err
	}

	// A partition that the roster does not list may have got its first record since.
	e := &l.entry
	partitions := map[string]partition{}
	for number := range int(e.Topic.Partitions) {
		partitions[strconv.Itoa(number)] = e.newPartition()
	}
	for name := range end.positions {
		if end.time > e.At {
			partitions[name] = e.newPartition()
		}
	}
	l.command.Highest = e.FirstOffset
	for _, p := range e.Partitions {
		partitions[p.Name] = p
		l.command.Highest = max(l.command.Highest, p.Next)
	}

	for _, name := range slices.Sorted(maps.Keys(partitions)) {
		l.command.Partitions = append(l.command.Partitions, end.apply(name, partitions[name]))
	}
	return nil
}

// isReplacedAt reports whether the lake ends with the windows of another queue of this name, whose offsets repeat.
func (e *entry) isReplacedAt(end lakeEnd) bool {
	if len(e.Partitions) == 0 || end.k <= e.K || end.time <= e.Partitions[0].Created {
		return false
	}
	return end.positions[e.Partitions[0].Name].ID != e.FirstID
}

// newPartition returns a partition that is created right after the entry.
func (e *entry) newPartition() partition {
	p := partition{Created: e.At, Next: e.FirstOffset}
	if e.FirstOffset > 0 {
		p.Gaps = record.Gaps{{To: e.FirstOffset}}
	}
	return p
}

// findPointer returns the commit pointer of the lake's last window. K is 0 if the lake contains none.
func (l *queueLoader) findPointer(ctx context.Context) (pointer sinkapi.Pointer, _ error) {
	e, windows := &l.entry, l.windows()
	last, err := windows.LastAfter(ctx, max(e.K, 1)-1)
	if last == nil && err == nil && e.K > 1 { // a replica of the bucket may lack the last windows
		last, err = windows.LastAfter(ctx, 0)
	}
	if last == nil {
		return pointer, err
	}
	if last.Sink != l.opts.Sink.Name || last.K > maxWindow {
		return pointer, fmt.Errorf("window %d of its lake is not from sink %q", last.K, l.opts.Sink.Name)
	}

	history := e.History
	history.Excluded = nil
	for _, x := range e.History.Excluded {
		if x.First <= last.K {
			x.Last = min(x.Last, last.K)
			history.Excluded = append(history.Excluded, x)
		}
	}

	// The roster is too old to say what a later resume has excluded. Offsets repeat once a window follows that resume.
	var excluded sinkapi.Exclusions
	resumed, err := windows.LastResume(ctx, e.K, last.K)
	if resumed != 0 {
		excluded = sinkapi.Exclusions{{First: e.K + 1, Last: resumed}}
	}

	pointer = windows.PointerTo(last, l.state.Now().Time())
	pointer.Series = pointer.ResumedSeries(l.lake, history, excluded)
	return pointer, err
}

// lakeEnd bounds the offsets in the lake. The bound is exact if the last window has a checkpoint.
type lakeEnd struct {
	positions map[string]lake.Position // of a checkpoint; if nil, the roster's offsets take their place
	k         uint64                   // of that checkpoint
	time      record.Micros            // of that checkpoint
	later     int64                    // how many records the later windows contain, at most
}

func (l *queueLoader) findEnd(ctx context.Context, pointer sinkapi.Pointer) (end lakeEnd, _ error) {
	history := pointer.Series.Inherited
	if history.First == 0 {
		return lakeEnd{positions: map[string]lake.Position{}}, nil
	}

	for k := pointer.K; ; k-- {
		x, isExcluded := history.Excluded.Find(k)
		if isExcluded && k > l.entry.K {
			k = x.First
			continue
		}
		if !isExcluded && k >= history.First {
			if err := l.readCheckpoint(ctx, k, &end); end.positions != nil || err != nil {
				return end, err
			}
		}
		if k <= l.entry.K {
			return end, nil
		}

		m, err := l.windows().Manifest(ctx, k)
		if m == nil || m.Records < 0 || m.Records > state.MinGap || pointer.K-k >= maxMissingCheckpoints {
			return lakeEnd{later: state.MinGap}, err
		}
		end.later += m.Records
	}
}

// readCheckpoint sets end.positions, unless the checkpoint of window k is missing or unusable.
func (l *queueLoader) readCheckpoint(ctx context.Context, k uint64, end *lakeEnd) error {
	positions := map[string]lake.Position{}
	entries := 0 // a few kilobytes can repeat one name millions of times
	key := upload.CheckpointKey(l.opts.Sink.Prefix, record.DefaultTenant, l.name, k)
	at, err := lake.ReadCheckpoint(ctx, lake.Bucket{Client: l.opts.Client}, key, k, func(p lake.Position) error {
		entries++
		if entries > MaxPartitions || service.CheckNames(l.name, p.Name) != nil {
			return lake.Damagef(key, "lists too many partitions, or an invalid one")
		}
		positions[p.Name] = p
		return nil
	})

	switch {
	case s3client.IsNotFound(err), s3client.IsArchived(err), errors.As(err, new(lake.Damage)):
		return nil
	case err == nil:
		end.positions = positions
		end.k = k
		end.time = at
	}
	return err
}

// apply returns a partition of the roster as the lake has it.
func (end lakeEnd) apply(name string, p partition) command.ContinuedPartition {
	c := command.ContinuedPartition{Name: name, Created: p.Created, Gaps: p.Gaps}
	switch {
	case end.positions == nil:
		c.End = p.Next
	case end.time > p.Created: // otherwise the position is that of an earlier partition with this name
		c.End = end.positions[name].Offset
		c.MaxTime = end.positions[name].MaxTime
	}

	if end.later > 0 { // lost records may lie between the checkpoint and the later windows
		c.End = max(c.End, p.Next) + end.later
		c.MaxTime = nil
	}
	return c
}

// finish stores the offsets of the groups, and then lets the queue serve requests.
func (l *queueLoader) finish(ctx context.Context) error {
	var ops []kv.Op
	for group, offsets := range l.entry.Groups {
		subscription := kafkastore.Subscription{Queue: l.begun.Queue, Group: group}
		more, err := l.offsets().Inherit(subscription, offsets)
		if err != nil {
			return err
		}
		ops = append(ops, more...)
	}

	// Another node may finish the load at any moment, perhaps from another roster. Its offsets must then stay.
	for len(ops) > 0 {
		check, isLoaded, err := l.state.LoadCheck(l.name)
		if isLoaded || err != nil {
			return err
		}
		n := min(len(ops), kv.MaxOps-1)
		body := command.KV{Tenant: record.DefaultTenant, Ops: append([]kv.Op{check}, ops[:n]...)}
		result, err := l.submit(ctx, command.KindKV, body.Append(nil))
		if err != nil {
			return err
		}
		if outcome, ok := result.(*kv.Outcome); ok && outcome.Conflict == nil {
			ops = ops[n:]
		}
	}

	_, err := l.propose(ctx, l.command)
	return err
}
