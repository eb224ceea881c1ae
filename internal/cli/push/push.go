// Package push has the command "queen push", which pushes JSON lines to a queue. If the input is
// one JSON array, each of its elements counts as a line.
//
// Batches are sent one at a time. So records keep the order of their lines, and the stored lines
// are always a prefix of the input. Every record has a transaction ID, so a batch can be sent
// again.
//
// Tests: go test ./internal/cli/root ./internal/cli/push
package push

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"queen/broker/client"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/adminclient"
	"queen/internal/base/jsontext"
	"queen/internal/brokerhttp"
	"queen/internal/config"
)

// options say how lines become records.
type options struct {
	Queue          string
	Partition      string // the partition of all records; empty means the default partition
	PartitionField string // if set, the field that holds the partition, such as user.id
	ID             string // each record gets the transaction ID "ID:LINE", or "ID:[ELEMENT]"
	IDField        string // if set, the field that holds the transaction ID instead
	Skip           int64  // lines to leave out at the start
	File           string // the name of the input, if it is a file
	JSONL          bool   // the input is lines, even if its only line is an array
	OneRecord      bool   // the input counts as one line, even if it has line breaks
}

// pushResult says how far a push got. It is valid even after an error.
type pushResult struct {
	Stored     int64 `json:"stored"`     // new records
	Duplicates int64 `json:"duplicates"` // records whose transaction ID the partition already had
	// LastLine is the last line known to be stored. The lines after it, up to UnknownUntil, were
	// sent but not confirmed, so they may or may not be stored.
	LastLine     int64 `json:"lastLine"`
	UnknownUntil int64 `json:"unknownUntil,omitempty"`
	Array        bool  `json:"array,omitempty"` // the lines are the elements of an array
}

// lineError is a line that cannot become a record.
type lineError struct {
	Line  int64 // counted from 1
	Array bool  // as in pushResult
	Err   error
}

func (e *lineError) Error() string {
	if e.Array {
		return fmt.Sprintf("element %d: %v", e.Line, e.Err)
	}
	return fmt.Sprintf("line %d: %v", e.Line, e.Err)
}

// line is a record with its place in the input.
type line struct {
	number  int64
	inArray bool
	brokerhttp.Item
}

func (l line) errorOf(err error) error { return &lineError{Line: l.number, Array: l.inArray, Err: err} }

// smallRequest is a request size, in bytes, that fits any usable QUEEN_MAX_BODY_BYTES. If every
// line fits in a request of this size, checkLines need not test the broker's limit.
const smallRequest = 4 << 10

// checkLines validates the whole input without storing anything. It returns a *lineError for the
// first bad line, or for the largest line if that line exceeds the broker's request limit.
func checkLines(ctx context.Context, broker *adminclient.Client, in io.Reader, opts options) error {
	plain := newDecompressor(in, opts.File)
	var largest line
	const empty = `{"items":[]}`
	var request []byte
	size := smallRequest
	err := opts.scan(plain, func(l line) error {
		request = l.Append(request[:0], opts.Queue)
		if len(empty)+len(request) > size {
			size = len(empty) + len(request)
			largest = l
		}
		return context.Cause(ctx)
	})

	// Damaged data can look like a bad line. Only the checksum at the end tells them apart.
	if plain.codec != "" && errors.As(err, new(*lineError)) {
		_, damage := io.Copy(io.Discard, plain)
		err = cmp.Or(damage, err)
	}
	if err != nil || largest.number == 0 {
		return err
	}

	// The broker does not publish its limit, so probe it with an empty push that is padded to the
	// size of the largest line. Other errors are ignored here, because the push reports them.
	request = append(bytes.Repeat([]byte(" "), size-len(empty)), empty...)
	_, _, err = broker.PushEncoded(ctx, request, 0)
	if brokerhttp.HasStatus(err, http.StatusRequestEntityTooLarge) {
		return largest.errorOf(err)
	}
	return nil
}

// pushLines pushes the lines of the input. At a bad line, it stores the earlier lines and returns a
// *lineError. A partial batch is sent whenever reading would block, so lines from a slow pipe are
// not delayed.
func pushLines(ctx context.Context, broker *adminclient.Client, in io.Reader, opts options) (pushResult, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	in = newDecompressor(in, opts.File)
	p := &pusher{broker: broker, queue: opts.Queue, result: pushResult{LastLine: opts.Skip}}
	err := opts.scan(newReadAhead(ctx, in, func() error { return p.flush(ctx) }), func(l line) error {
		p.result.Array = l.inArray
		l.Payload = bytes.Clone(l.Payload)
		p.batch = append(p.batch, l)
		p.size += l.Size()
		if p.size < adminclient.BatchBytes && len(p.batch) < adminclient.BatchItems {
			return nil
		}
		return p.flush(ctx)
	})

	if ctx.Err() == nil {
		if flushErr := p.flush(ctx); flushErr != nil {
			err = flushErr // this error concerns earlier lines, so it takes precedence
		}
	}
	return p.result, err
}

// scan passes every line that is neither skipped nor blank to the function each. The payload is
// only valid during the call.
func (o *options) scan(in io.Reader, each func(line) error) error {
	lines, isArray, err := o.newScanner(in)
	if err != nil {
		return err
	}

	l := line{number: 1, inArray: isArray}
	// After a read error, Scan still returns the incomplete last line, which must not be pushed.
	for ; lines.Scan() && lines.Err() == nil; l.number++ {
		if l.number <= o.Skip || (!isArray && isBlank(lines.Bytes())) {
			continue
		}
		if l.Item, err = o.parse(lines.Bytes(), l); err != nil {
			return l.errorOf(err)
		}
		if err := each(l); err != nil {
			return err
		}
	}

	switch err = lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return l.errorOf(fmt.Errorf("it is longer than %d bytes", config.MaxBodyLimit))
	case errors.Is(err, errOpenArray) || errors.Is(err, errAfterArray):
		return l.errorOf(err)
	}
	return err
}

func (o *options) parse(text []byte, at line) (brokerhttp.Item, error) {
	value, err := jsontext.Scan(text)
	if err != nil {
		err = fmt.Errorf("not one JSON value: %w", err)
		if at.number == 1 && !at.inArray && !o.OneRecord {
			err = cmp.Or(o.explainFormat(string(text)), err)
		}
		return brokerhttp.Item{}, err
	}

	place := strconv.FormatInt(at.number, 10)
	if at.inArray { // or element 1 would be dropped if the array was once pushed as line 1
		place = "[" + place + "]"
	}
	item := brokerhttp.Item{Partition: o.Partition, TxID: o.ID + ":" + place, Payload: value.Text}
	if o.PartitionField != "" {
		item.Partition, err = field(value, o.PartitionField)
	}
	if o.IDField != "" && err == nil {
		item.TxID, err = field(value, o.IDField)
	}

	if err == nil && len(item.TxID) > service.MaxTransactionID {
		err = fmt.Errorf("the transaction ID has %d bytes, at most %d are allowed",
			len(item.TxID), service.MaxTransactionID)
	}
	return item, cmp.Or(err, service.CheckNames(o.Queue, item.Partition))
}

// field returns the string or number at a dotted path in value, such as user.id. A number is
// returned as its text.
func field(value jsontext.Value, path string) (string, error) {
	for name := range strings.SplitSeq(path, ".") {
		c := jsontext.NewCursor(value.Text)
		value = jsontext.Value{}
		// If the value is not an object, this fails, and the field counts as missing.
		_ = c.Object(func(key jsontext.Name) error {
			v, err := c.Value()
			if key.Is(name) {
				value = v
			}
			return err
		})
	}

	if value.Text == nil {
		return "", fmt.Errorf("the field %q is missing", path)
	}
	if value.Kind() == jsontext.Number {
		return string(value.Text), nil
	}
	text, err := value.Unquote()
	if err != nil || len(text) == 0 {
		return "", fmt.Errorf("the field %q must be a number or a non-empty Unicode string, not %.40s",
			path, value.Text)
	}
	return string(text), nil
}

type pusher struct {
	broker *adminclient.Client
	queue  string
	batch  []line
	size   int // the size of batch, in bytes
	result pushResult
}

func (p *pusher) flush(ctx context.Context) error {
	batch := p.batch
	p.batch = p.batch[:0]
	p.size = 0
	return p.store(ctx, batch)
}

// store sends lines as one batch. If the broker rejects the batch as invalid or too large, store
// splits it in half and recurses. That finds the line at fault, and also makes batches fit a low
// QUEEN_MAX_BODY_BYTES.
func (p *pusher) store(ctx context.Context, lines []line) error {
	if len(lines) == 0 {
		return nil
	}

	err := p.send(ctx, lines)
	e, ok := errors.AsType[*client.Error](err)
	rejected := ok && (e.Status == http.StatusRequestEntityTooLarge || e.Code == protocol.CodeBadRequest)
	switch {
	case !rejected:
		return err
	case len(lines) == 1:
		return lines[0].errorOf(err)
	}

	if err := p.store(ctx, lines[:len(lines)/2]); err != nil {
		return err
	}
	return p.store(ctx, lines[len(lines)/2:])
}

func (p *pusher) send(ctx context.Context, lines []line) error {
	items := make([]client.Item, len(lines))
	for i, l := range lines {
		items[i] = client.Item(l.Item)
	}
	last := lines[len(lines)-1].number

	pushed, err := p.broker.Push(ctx, p.queue, items...)
	if pushed.Unknown {
		p.result.UnknownUntil = max(p.result.UnknownUntil, last)
	}
	if err != nil {
		return err
	}

	p.result.Stored += int64(pushed.Stored)
	p.result.Duplicates += int64(pushed.Duplicates)
	p.result.LastLine = last
	if last >= p.result.UnknownUntil {
		p.result.UnknownUntil = 0
	}
	return nil
}
