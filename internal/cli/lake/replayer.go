package lake

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// replayer pushes the records of a lake into a broker, each exactly once.
//
// A replay may crash, repeat a request, or run concurrently with another replay. So its progress is
// stored in the broker: for each window and target queue, a KV document says which of the window's
// records the queue has (see progress). The invariants are:
//   - Records are pushed only in a transaction that also updates the document. The transaction
//     fails if the document has changed since the records were selected. So no record is pushed
//     twice, however much time has passed.
//   - Batches and windows are sent one at a time, in the lake's order, which preserves the order of
//     each partition.
//   - A batch never has the same transaction ID twice in one partition, because the broker would
//     drop the second record (see idInPartition). If the partition already has one of the batch's
//     IDs, the broker rolls the transaction back. So no record is dropped silently.
//   - Unless Append is set, a replay may only continue where the last replay into the target queue
//     ended. It must have the same source, leave no gap, and not go back in time (checkTarget).
//     It may not begin in a name that a sink has mirrored (checkNotCommitted).
//   - A copy under another name keeps the protections of its source (checkCopy).
type replayer struct {
	Store    lake.Store
	Lake     lake.Options
	Broker   *adminclient.Client
	From, To record.Micros // selects the records with From <= ts < To
	Into     string        // the target queue; empty means the name in the lake
	Append   bool          // replay even if that may repeat records, leave a gap or break the order
	Advance  func(n int64) // reports that n more records of the windows have been processed

	Tenant string                  // the UUID of the tenant that Broker serves
	Sinks  sinkstate.Registrations // of that tenant
	// CommandLine returns the line that runs a command, such as "queue list", against Broker.
	CommandLine func(command string) string
}

// replayResult is the outcome for one queue.
type replayResult struct {
	Queue   string `json:"queue"`
	Into    string `json:"into"`
	Pushed  int64  `json:"pushed"`
	Skipped int64  `json:"skipped"`         // already pushed, by another run or a request that got no response
	NewIDs  int64  `json:"newIds"`          // pushed with a new transaction ID, because the original was taken
	Lost    int64  `json:"lost"`            // listed as lost in the lake
	Created bool   `json:"created"`         // this run has created the target queue
	Error   string `json:"error,omitempty"` // why the queue is incomplete; the caller sets it

	unmirrored bool // with --into, no sink mirrors the target queue
}

// unreadableError means that an object of a window is missing or damaged, or that the store has
// failed.
type unreadableError struct {
	Window lake.Window
	Err    error
}

func (e *unreadableError) Error() string { return e.Err.Error() }
func (e *unreadableError) Unwrap() error { return e.Err }

// Replay pushes the records of q that the target queue does not have yet. The result is valid even
// after an error.
func (r *replayer) Replay(ctx context.Context, q lake.Queue) (replayResult, error) {
	result := replayResult{Queue: q.Name, Into: cmp.Or(r.Into, q.Name), Lost: q.Lost}
	if q.Err != nil {
		return result, q.Err
	}
	t, err := r.openTarget(ctx, q, result.Into)
	if t == nil {
		return result, err
	}
	result.Created = t.created
	result.unmirrored = r.Into != "" && !t.mirrored

	for _, w := range q.Windows {
		c := &windowCopy{
			replayer: r,
			target:   t,
			window:   w,
			result:   &result,
			want:     span{From: max(r.From, w.MinTS), To: min(r.To, w.MaxTS+1)},
			progress: progress{key: progressKey(t.id, q, w)},
			ids:      map[[2]string]bool{},
		}
		if err := c.run(ctx); err != nil {
			return result, err
		}
	}

	return result, r.Broker.Retry(ctx, func() error {
		now, err := r.Broker.Queue(ctx, result.Into)
		if err == nil && (now == nil || now.ID != t.id) {
			return fmt.Errorf("queue %q was deleted during the replay: delete it if it exists again, and replay again",
				result.Into)
		}
		return err
	})
}

// row is a record with its place in the window.
type row struct {
	index int64
	ts    record.Micros
	brokerhttp.Item
}

// windowCopy is the replay of one window.
type windowCopy struct {
	*replayer
	target   *replayTarget
	window   lake.Window
	want     span // the time range to replay from this window
	progress progress
	result   *replayResult

	batch []row
	size  int                // the size of batch, in bytes
	ids   map[[2]string]bool // partitions and transaction IDs in batch
}

func (c *windowCopy) run(ctx context.Context) error {
	if err := c.progress.load(ctx, c.Broker); err != nil {
		return err
	}

	w := c.window
	if c.want.From == w.MinTS && c.want.To > w.MaxTS && c.progress.covers(c.want.upTo(w.Records)) {
		c.result.Skipped += w.Records
		c.Advance(w.Records)
		return nil
	}

	var read, reported int64
	var pushErr error
	flush := func() error {
		pushErr = c.store(ctx, c.batch, read)
		c.batch = nil
		c.size = 0
		clear(c.ids)
		c.Advance(read - reported)
		reported = read
		return pushErr
	}

	err := lake.ReadWindow(ctx, c.Store, c.Lake, w, func(r lake.Row) error {
		id := idInPartition(r)
		if c.ids[id] || c.size >= adminclient.BatchBytes || len(c.batch) >= adminclient.BatchItems {
			if err := flush(); err != nil {
				return err
			}
		}

		if c.want.From <= r.TS && r.TS < c.want.To {
			item := brokerhttp.Item{Partition: r.Partition, TxID: r.TxID, Payload: bytes.Clone(r.Payload)}
			c.batch = append(c.batch, row{index: read, ts: r.TS, Item: item})
			c.size += item.Size()
			c.ids[id] = true
		}
		read++
		return nil
	})
	if err != nil {
		return cmp.Or[error](pushErr, &unreadableError{Window: w, Err: err})
	}
	return flush()
}

// idInPartition returns a key that is equal for rows which the broker could take for duplicates. In a
// Kafka topic, "Default" may mean partition 0, and the target can become a topic at any time.
func idInPartition(r lake.Row) [2]string {
	if r.Partition == protocol.DefaultPartition {
		return [2]string{protocol.FirstTopicPartition, r.TxID}
	}
	return [2]string{r.Partition, r.TxID}
}

// store pushes the rows that the target lacks, and notes in the progress document that the window
// is done up to the row index end (exclusive). If the request is too large or a transaction ID is
// already taken, store splits the rows in half and recurses. A single row whose ID is taken gets a
// new ID.
func (c *windowCopy) store(ctx context.Context, rows []row, end int64) error {
	for {
		before := len(rows)
		rows = slices.DeleteFunc(rows, func(r row) bool {
			return c.progress.covers(span{From: r.ts, To: r.ts + 1, Rows: r.index + 1})
		})
		c.result.Skipped += int64(before - len(rows))
		if len(rows) == 0 {
			return nil
		}

		for _, r := range rows {
			if err := c.checkOrder(r); err != nil {
				return err
			}
		}

		rollback, err := c.commit(ctx, rows, end)
		tooLarge := brokerhttp.HasStatus(err, http.StatusRequestEntityTooLarge)
		switch {
		case tooLarge && len(rows) == 1:
			return fmt.Errorf("a record of partition %q at %s, with a payload of %d bytes: %w. "+
				"A replay needs QUEEN_MAX_BODY_BYTES about 1 KiB above the largest record",
				rows[0].Partition, rows[0].ts.ISO(), len(rows[0].Payload), err)
		case tooLarge:
		case err != nil || !rollback:
			return err
		default:
			version := c.progress.version
			if err := c.progress.load(ctx, c.Broker); err != nil {
				return err
			}
			if c.progress.version != version {
				continue
			}
			if len(rows) == 1 && rows[0].TxID == "" {
				return errors.New("the broker rolls the transaction back, although nothing has changed")
			}
		}

		if len(rows) == 1 {
			rows[0].TxID = "" // the broker assigns a new ID
			continue
		}

		half := len(rows) / 2
		if err := c.store(ctx, rows[:half], rows[half].index); err != nil {
			return err
		}
		rows = rows[half:]
	}
}

// commit sends one transaction. The broker rolls the transaction back if the progress document has
// changed, or if a record's transaction ID already exists in its partition.
func (c *windowCopy) commit(ctx context.Context, rows []row, end int64) (rollback bool, err error) {
	spans := c.progress.with(c.want.upTo(end))
	put, err := json.Marshal(c.progress.put(spans))
	if err != nil {
		return false, err
	}

	body := fmt.Appendf(nil, `{"kv":[%s],"operations":[{"type":"push","items":[`, put)
	for _, r := range rows {
		body = append(r.Append(body, c.result.Into), ',')
	}
	body = append(body[:len(body)-1], "]}]}"...)

	resp, err := c.Broker.Transact(ctx, body)
	if err != nil {
		return false, err
	}
	if !resp.Success {
		return true, nil
	}
	if len(resp.Results) != len(rows)+1 {
		return false, fmt.Errorf("the broker returned %d results for %d operations", len(resp.Results), len(rows)+1)
	}

	c.progress.spans = spans
	c.progress.version = resp.Results[len(rows)].Version
	c.result.Pushed += int64(len(rows))
	if rows[0].TxID == "" {
		c.result.NewIDs++
	}
	return false, nil
}
