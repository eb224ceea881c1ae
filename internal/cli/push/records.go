package push

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"

	"queen/broker/client"
	"queen/internal/adminclient"
	"queen/internal/base/fields"
	"queen/internal/base/jsonlines"
	"queen/internal/base/jsontext"
	"queen/internal/brokerhttp"
	"queen/internal/cli/repush"
)

// This file pushes the lines of "queen lake cat" and "queen tail --json", for --records.

// recordFields are the fields of such a line, with their kinds. The payload may be of any kind.
var (
	recordFields = fields.Set{
		Known:      []string{"partition", "offset", "transactionId", "ts", "payload"},
		NullCounts: true,
	}
	recordKinds = [...]jsontext.Kind{jsontext.String, jsontext.Number, jsontext.String, jsontext.String}
)

// parseRecord returns the record that a line describes. The payload is a part of the line.
func parseRecord(line jsontext.Value) (brokerhttp.Item, error) {
	if line.Kind() != jsontext.Object {
		return brokerhttp.Item{}, errors.New("it is not an object")
	}

	var values [5]jsontext.Value
	c := jsontext.NewCursor(line.Text)
	err := recordFields.Read(c, func(i int) (err error) {
		values[i], err = c.Value()
		if err == nil && i < len(recordKinds) && values[i].Kind() != recordKinds[i] {
			err = fmt.Errorf("the field %q cannot be %.40s", recordFields.Known[i], values[i].Text)
		}
		return err
	})
	if err != nil {
		return brokerhttp.Item{}, err
	}
	if i := slices.IndexFunc(values[:], func(v jsontext.Value) bool { return v.Text == nil }); i >= 0 {
		return brokerhttp.Item{}, fmt.Errorf("the field %q is missing", recordFields.Known[i])
	}

	partition, partitionErr := values[0].Unquote()
	id, idErr := values[2].Unquote()
	if partitionErr != nil || idErr != nil || len(partition) == 0 {
		return brokerhttp.Item{}, errors.New("the partition is empty, or it or the transactionId is not Unicode text")
	}
	return brokerhttp.Item{Partition: string(partition), TxID: string(id), Payload: values[4].Text}, nil
}

// prefix identifies the first lines of an input. The progress entry has the prefix that is stored.
type prefix struct {
	Lines int64  `json:"lines"`
	Hash  uint64 `json:"hash,string"` // see jsonlines.Line
}

// place has the prefixes that end with a record, and with the record before it.
type place struct {
	jsonlines.Position
	before, through prefix
}

// differentInputError means that an input does not begin with the lines that are stored under its ID.
type differentInputError struct{ lines int64 }

func (e *differentInputError) Error() string {
	return fmt.Sprintf("the queue has received lines 1 to %d of another input with the same first line or --id",
		e.lines)
}

// recordSource is a repush.Source.
type recordSource struct{}

// IsPushed can compare the hash only at the first record after the stored lines. That is early enough,
// because no earlier record is sent.
func (recordSource) IsPushed(stored prefix, p place) (bool, error) {
	if p.through.Lines <= stored.Lines {
		return true, nil
	}
	if p.before.Lines <= stored.Lines && p.before != stored {
		return false, &differentInputError{lines: stored.Lines}
	}
	return false, nil
}

func (recordSource) Extend(_ prefix, last place) prefix { return last.through }

func (recordSource) TooLarge(r repush.Record[place], err error) error { return r.Place.Wrap(err) }

type recordPusher struct {
	writer  repush.Writer[place, prefix]
	counts  repush.Counts
	queueID string // empty before the first record
	last    place  // of the last record that was added
	failure error  // of a batch, after which any later record would leave a gap
	result  pushResult
}

// pushRecords is pushLines for --records.
func pushRecords(ctx context.Context, broker *adminclient.Client, in io.Reader, opts options) (pushResult, error) {
	p := &recordPusher{result: pushResult{ID: opts.ID}}
	p.writer = repush.Writer[place, prefix]{
		Broker: broker,
		Queue:  opts.Queue,
		Source: recordSource{},
		Counts: &p.counts,
	}
	err := scanLines(ctx, in, opts, p)
	if err == nil && p.queueID != "" {
		err = p.checkEnd(ctx)
	}

	p.result.Stored = p.counts.Pushed
	p.result.NewIDs = p.counts.NewIDs
	// The skipped lines count only if their hash has matched.
	stored := p.writer.Progress()
	if !errors.As(err, new(*differentInputError)) && (p.last.through == stored || p.last.Number > stored.Lines) {
		p.result.Duplicates = p.counts.Skipped
		p.result.LastLine = stored.Lines
	}
	return p.result, err
}

func (p *recordPusher) add(ctx context.Context, l line) error {
	if p.queueID == "" {
		if err := p.open(ctx, l); err != nil {
			return err
		}
	}
	if !p.writer.Fits(l.Item) {
		if err := p.flush(ctx); err != nil {
			return err
		}
	}

	p.last = place{Position: l.Position, before: p.last.through, through: prefix{Lines: l.Number, Hash: l.hash}}
	p.writer.Add(l.Item, p.last)
	return nil
}

// open finds the queue and the progress. The default ID comes from the first line, whose offset and
// timestamp tell one export from another. So a command that was killed can simply be repeated.
func (p *recordPusher) open(ctx context.Context, first line) (err error) {
	w := &p.writer
	p.result.ID = cmp.Or(p.result.ID, fmt.Sprintf("%016x", first.hash))
	p.result.Array = first.InArray
	p.queueID, err = repush.QueueID(ctx, w.Broker, w.Queue)
	if err == nil && p.queueID == "" {
		p.queueID, err = repush.AutoCreate(ctx, w.Broker, w.Queue)
	}
	if err != nil {
		return err
	}

	sum := sha256.Sum256([]byte(p.result.ID)) // an ID may be longer than a key
	w.Key = fmt.Sprintf("push:%s:%x", p.queueID, sum[:16])
	return w.Load(ctx)
}

func (p *recordPusher) flush(ctx context.Context) error {
	if err := cmp.Or(p.failure, ctx.Err()); err != nil {
		return err
	}
	inFlight, cancel := withGrace(ctx)
	defer cancel()

	err := p.writer.Flush(inFlight, p.last)
	p.failure = err
	e, answered := errors.AsType[*client.Error](err)
	isRefused := (answered && e.Status < http.StatusInternalServerError) || errors.As(err, new(*differentInputError))
	if err != nil && !isRefused && p.last.Number > p.writer.Progress().Lines {
		p.result.UnknownUntil = p.last.Number
	}
	return err
}

// checkEnd fails unless the queue has the whole input.
func (p *recordPusher) checkEnd(ctx context.Context) error {
	w := &p.writer
	if w.Progress() != p.last.through {
		return &differentInputError{lines: w.Progress().Lines}
	}
	id, err := repush.QueueID(ctx, w.Broker, w.Queue)
	if err == nil && id != p.queueID {
		return errQueueDeleted
	}
	return err
}

var errQueueDeleted = errors.New("the queue was deleted during the push: delete it if it exists again, and push again")
