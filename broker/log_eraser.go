package broker

import (
	"context"
	"fmt"
	"math"
	"slices"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/internal/base/human"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// logEraser implements sinkstate.LogEraser. It removes records from the state. Their bytes leave the disks later,
// like those of every removed record (erasure.go).
type logEraser struct {
	broker *Broker
	sink   string
}

// LogEraser returns the broker's part of the erasures of a sink of the default tenant. The broker must be open.
func (b *Broker) LogEraser(sink string) sinkstate.LogEraser { return logEraser{broker: b, sink: sink} }

// CheckErasable implements sinkstate.LogEraser.
func (e logEraser) CheckErasable(ctx context.Context, queue string) error {
	_, err := e.erasable(ctx, queue)
	return err
}

func (e logEraser) erasable(ctx context.Context, queue string) (q state.ErasableQueue, _ error) {
	if err := e.broker.barrier(ctx); err != nil {
		return q, err
	}
	err := e.broker.state.Read(func(r *state.Reader) (err error) {
		q, err = r.Erasable(e.sink, queue)
		return err
	})
	if err != nil {
		return q, err
	}

	// A move takes several commands, and an erasure that began between them would leave the move half done.
	if target, err := e.broker.agreedSettings(record.DefaultTenant, q.Sink); err == nil {
		return q, sinkstate.Refusef("sink %q does not run, because all nodes have the settings of sink %q with %s: "+
			"first finish the move or correct the settings, as `queen status` explains",
			e.sink, target.Name, target.Describe())
	}
	return q, nil
}

// Inspect implements sinkstate.LogEraser.
func (e logEraser) Inspect(
	ctx context.Context, queue string, named record.Runs, lakeFrom record.Micros, trimLog bool,
) (sinkstate.LogImpact, error) {
	q, err := e.erasable(ctx, queue)
	if err != nil {
		return sinkstate.LogImpact{}, err
	}
	last := named[len(named)-1].TS
	if last >= q.Committed {
		return sinkstate.LogImpact{}, sinkstate.Refusef("a named record has the timestamp %s, but the lake has the "+
			"records of queue %q only before %s: run `queen sink flush`, and select the records from the lake again",
			last.ISO(), queue, q.Committed.ISO())
	}

	trim := &logTrim{state: e.broker.state, queue: q, cutoff: last + 1}
	impact, err := trim.measure(ctx, named, lakeFrom)
	if err != nil || impact.Named == 0 {
		return sinkstate.LogImpact{}, err
	}
	if seconds := q.Limits().Seconds; seconds > 0 && seconds < int64(math.MaxInt64-last)/1e6 {
		impact.RetainedUntil = last + record.Micros(seconds*1e6)
	}

	if !trimLog {
		return impact, refuseUntrimmed(q, impact)
	}
	return impact, trim.checkGroups(ctx)
}

// refuseUntrimmed returns the refusal for an erasure that may not remove its records from the log.
func refuseUntrimmed(q state.ErasableQueue, impact sinkstate.LogImpact) error {
	retention := "The queue has no retention, so they never leave the log by themselves. To remove them"
	switch {
	case impact.RetainedUntil != 0:
		retention = fmt.Sprintf("Retention removes them by about %s, so repeat the command then. To remove them now",
			impact.RetainedUntil.Time().UTC().Format("2006-01-02 15:04 UTC"))
	case q.HasRetention:
		retention = "The queue's retention has no limit of age, so they may never leave the log by themselves. To " +
			"remove them"
	}

	others := "The records that are not named stay in the lake"
	if impact.NotInLake > 0 {
		others += fmt.Sprintf(", except for %d that the sink has skipped or that have expired there", impact.NotInLake)
	}
	return sinkstate.Refusef("the log of queue %q still has %d of the named records. %s, add --trim-log, which "+
		"removes everything up to the last named record from the log: %s. %s",
		q.Name, impact.Named, retention, human.Count(impact.Leaving, "record"), others)
}

// Erase implements sinkstate.LogEraser.
func (e logEraser) Erase(ctx context.Context, queue string, named record.Runs) (deadLetters int64, _ error) {
	if err := e.broker.barrier(ctx); err != nil {
		return 0, err
	}
	if err := e.trim(ctx, queue); err != nil {
		return 0, err
	}
	// An ack copies only a record that the log has, so no lease can add a dead letter of a named record any more.
	return e.deleteLetters(ctx, queue, named)
}

// trim proposes retain commands until the log of a queue has no record before the cutoff of its erasure.
func (e logEraser) trim(ctx context.Context, queue string) error {
	var finished []record.QueueID // a command has removed all that it may from these queues
	for {
		var ids []record.QueueID
		err := e.broker.state.Read(func(r *state.Reader) (err error) {
			ids, err = r.Unerased(queue)
			return err
		})
		if err != nil || len(ids) == 0 {
			return err
		}
		if slices.Contains(finished, ids[0]) {
			return fmt.Errorf("the log of queue %q keeps the records, because a sink still needs them or the cluster "+
				"is unconfirmed: see `queen sink list` and `queen status`", queue)
		}

		response, err := e.broker.Propose(ctx, command.KindRetain, command.NewRetain(ids[:1]).Append(nil))
		if err != nil {
			return fmt.Errorf("remove the records from the log of queue %q: %w", queue, err)
		}
		if result, _ := response.(state.RetainResult); len(result) == 0 || result[0].StoppedAt == 0 {
			finished = append(finished, ids[0])
		}
	}
}

// letterPageSize is how many dead letters are listed at once, and so the most that one command deletes.
const letterPageSize = 256

// deleteLetters deletes the dead letters of the named records. A deleted queue has no dead letters.
func (e logEraser) deleteLetters(ctx context.Context, queue string, named record.Runs) (deleted int64, _ error) {
	st := e.broker.state
	from := consume.LetterID{Sequence: math.MaxUint64}
	err := st.Read(func(r *state.Reader) error {
		if q, exists := r.Queue(record.DefaultTenant, queue); exists {
			from.Queue = q.ID
		}
		return nil
	})
	if err != nil || from.Queue == 0 {
		return 0, err
	}

	for {
		var page []consume.Letter
		err := st.ReadEntries(ctx, record.DefaultTenant, func(entries kv.Reader) (err error) {
			page, err = consume.ListLetters(entries, from, letterPageSize)
			return err
		})
		// The newest dead letter comes first, and none is older than its record.
		if err != nil || len(page) == 0 || page[0].FailedAt < named[0].TS {
			return deleted, err
		}

		ids, err := e.namedLetters(ctx, page, named)
		if err != nil {
			return deleted, err
		}
		if len(ids) > 0 {
			removal := command.Transaction{Tenant: record.DefaultTenant, DeadLetters: ids}
			response, err := e.broker.Propose(ctx, command.KindTransaction, removal.Append(nil))
			if err != nil {
				return deleted, fmt.Errorf("delete dead letters of queue %q: %w", queue, err)
			}
			deleted += int64(response.(*state.TransactionResult).DeadLetters)
		}

		from = page[len(page)-1].ID
		if len(page) < letterPageSize {
			return deleted, nil
		}
		from.Sequence--
	}
}

// namedLetters returns those of some dead letters that have a copy of a named record.
func (e logEraser) namedLetters(
	ctx context.Context, letters []consume.Letter, named record.Runs,
) (ids []consume.LetterID, _ error) {
	for _, l := range letters {
		// Only the copy has the timestamp. It may be megabytes long, so each is read in a turn of its own.
		var copied consume.Record
		err := e.broker.state.ReadEntries(ctx, record.DefaultTenant, func(entries kv.Reader) (err error) {
			copied, _, err = consume.FindRecord(entries, l.ID)
			return err
		})
		if err != nil {
			return nil, err
		}

		err = e.broker.state.Read(func(r *state.Reader) error {
			partition, exists := r.PartitionName(l.ID.Queue, l.Partition)
			if exists && named.Has(partition, copied.TS, l.Offset) {
				ids = append(ids, l.ID)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return ids, nil
}
