package lake

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"strings"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Log is the broker's log as an audit reads it.
type Log interface {
	// Queues returns the names of all queues.
	Queues(ctx context.Context) ([]string, error)
	// Pointer returns the commit pointer that a sink has for a queue, or nil.
	Pointer(ctx context.Context, sink, queue string) (*Pointer, error)
	// Sinks returns the registered sinks. An older broker has none.
	Sinks(ctx context.Context) (sinkapi.SinksResponse, error)
	// Start returns from when a sink mirrors a queue; found is false until the sink has decided it.
	Start(ctx context.Context, sink, queue string) (at record.Micros, found bool, err error)
	// Partitions returns all partitions of a queue, or none if there is no such queue.
	Partitions(ctx context.Context, queue string) ([]Partition, error)
	// FirstWrites returns the timestamp of offset 0 in each partition of a queue, even if retention
	// has removed that record.
	FirstWrites(ctx context.Context, queue string) (map[string]record.Micros, error)
	// SafeTime returns up to when the broker has applied its log: records timestamped at or before
	// it can be read.
	SafeTime(ctx context.Context) (record.Micros, error)
	// CreatedAt returns when the queue was created, on the clock of the timestamps: earlier
	// timestamps belong to a deleted queue of that name. If there is no such queue, all do, and
	// the result is the largest timestamp.
	CreatedAt(ctx context.Context, queue string) (record.Micros, error)
	// Fetch returns records from offset on, about maxBytes bytes of them and at least one, and the
	// bounds of what the log has: low <= offset < high can be read. A partition that does not exist
	// is empty.
	Fetch(ctx context.Context, queue, partition string, offset, maxBytes int64) (rows []Row, low, high int64, err error)
}

// Pointer describes the last window that a sink has committed (docs/reference/formats.md section
// 8).
type Pointer struct {
	K        uint64
	End      record.Micros
	Manifest string // object key
}

// Partition is a partition of the log. It has the offsets Low <= offset < High.
type Partition struct {
	Name      string
	Low, High int64
	LastWrite record.Micros
}

// never is later than every timestamp.
const never = record.Micros(math.MaxInt64)

// errLog wraps every failure to read the log, so that it is not taken for a problem of the lake.
var errLog = errors.New("read the broker's log")

var errNotFound = errors.New("404 Not Found")

// HTTPLog reads the log of a broker over its API (the reads by offset). It sees the tenant of the
// credentials that Client adds, or else the default tenant.
type HTTPLog struct {
	URL    string // as in http://localhost:6632
	Client *http.Client
}

var _ Log = HTTPLog{}

const (
	changedPath     = "/api/v1/partitions/changed"
	queuesPath      = "/api/v1/resources/queues"
	sinkEntriesPath = "/api/v1/kv/queen-s3/"

	unknownCode = "UNKNOWN_TOPIC_OR_PARTITION"
)

// Queues implements Log.
func (l HTTPLog) Queues(ctx context.Context) (names []string, err error) {
	var response struct{ Queues []struct{ Name string } }
	err = l.get(ctx, queuesPath+"?stats=lanes", func(d *json.Decoder) error { return d.Decode(&response) })
	for _, q := range response.Queues {
		names = append(names, q.Name)
	}
	return names, err
}

// Pointer implements Log.
func (l HTTPLog) Pointer(ctx context.Context, sink, queue string) (p *Pointer, err error) {
	err = l.get(ctx, sinkEntryPath(sink, queue, "committed"), func(d *json.Decoder) error {
		var response struct {
			Found bool
			Value struct {
				K              uint64
				TEnd, Manifest string
			}
		}
		if err := d.Decode(&response); err != nil || !response.Found {
			return err
		}
		end, err := parseISO(response.Value.TEnd)
		p = &Pointer{K: response.Value.K, End: end, Manifest: response.Value.Manifest}
		return err
	})
	return p, err
}

func sinkEntryPath(sink, queue, entry string) string {
	return sinkEntriesPath + url.PathEscape("s3:"+sink+":"+record.EscapeName(queue)+":"+entry)
}

// Sinks implements Log.
func (l HTTPLog) Sinks(ctx context.Context) (sinkapi.SinksResponse, error) {
	var response sinkapi.SinksResponse
	err := l.get(ctx, sinkapi.SinksPath, func(d *json.Decoder) error { return d.Decode(&response) })
	if errors.Is(err, errNotFound) {
		return sinkapi.SinksResponse{}, nil
	}
	return response, err
}

// Start implements Log.
func (l HTTPLog) Start(ctx context.Context, sink, queue string) (at record.Micros, found bool, err error) {
	var response struct {
		Found bool
		Value json.RawMessage
	}
	err = l.get(ctx, sinkEntryPath(sink, queue, "start"), func(d *json.Decoder) (err error) {
		if err := d.Decode(&response); err != nil || !response.Found {
			return err
		}
		at, err = sinkapi.ParseStart(response.Value)
		return err
	})
	return at, response.Found, err
}

// isoTime is a timestamp in a response.
type isoTime record.Micros

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *isoTime) UnmarshalText(text []byte) error {
	at, err := parseISO(string(text))
	*t = isoTime(at)
	return err
}

// Partitions implements Log.
func (l HTTPLog) Partitions(ctx context.Context, queue string) ([]Partition, error) {
	var partitions []Partition
	for after := ""; ; {
		var response struct {
			Entries []struct {
				Error, Next string
				Partitions  []struct {
					Name                 string
					LogStart, LastOffset int64
					LastWriteAt          isoTime
				}
			}
		}
		entry := map[string]any{"queue": queue, "limit": 1000}
		if after != "" {
			entry["after"] = after
		}
		if err := l.post(ctx, changedPath, entry, func(d *json.Decoder) error {
			return d.Decode(&response)
		}); err != nil {
			return nil, err
		}
		if len(response.Entries) != 1 {
			return nil, fmt.Errorf("%w: the response has %d entries, expected 1", errLog, len(response.Entries))
		}
		e := response.Entries[0]
		if e.Error == unknownCode {
			return nil, nil
		}
		if e.Error != "" {
			return nil, fmt.Errorf("%w: %s", errLog, e.Error)
		}
		for _, p := range e.Partitions {
			partitions = append(partitions, Partition{
				Name:      p.Name,
				Low:       p.LogStart,
				High:      p.LastOffset + 1,
				LastWrite: record.Micros(p.LastWriteAt),
			})
		}
		if e.Next == "" {
			return partitions, nil
		}
		after = e.Next
	}
}

// FirstWrites implements Log. A partition is created by its first record.
func (l HTTPLog) FirstWrites(ctx context.Context, queue string) (map[string]record.Micros, error) {
	var response struct {
		Partitions []struct {
			Name      string
			CreatedAt isoTime
		}
	}
	err := l.get(ctx, queuesPath+"/"+url.PathEscape(queue), func(d *json.Decoder) error { return d.Decode(&response) })
	if err != nil && !errors.Is(err, errNotFound) {
		return nil, err
	}
	times := map[string]record.Micros{}
	for _, p := range response.Partitions {
		times[p.Name] = record.Micros(p.CreatedAt)
	}
	return times, nil
}

// SafeTime implements Log. The route needs the name of a queue, which does not have to exist.
func (l HTTPLog) SafeTime(ctx context.Context) (record.Micros, error) {
	var response struct{ SafeTime isoTime }
	err := l.post(ctx, changedPath, map[string]any{"queue": "any", "limit": 1}, func(d *json.Decoder) error {
		return d.Decode(&response)
	})
	return record.Micros(response.SafeTime), err
}

// CreatedAt implements Log.
func (l HTTPLog) CreatedAt(ctx context.Context, queue string) (at record.Micros, err error) {
	err = l.get(ctx, queuesPath+"/"+url.PathEscape(queue), func(d *json.Decoder) (err error) {
		at, err = readCreatedAt(d)
		return err
	})
	if errors.Is(err, errNotFound) {
		return never, nil
	}
	return at, err
}

// readCreatedAt reads the response up to the time when the queue was created. It does not wait for
// the partitions, which come after that.
func readCreatedAt(d *json.Decoder) (record.Micros, error) {
	if err := expectDelim(d, '{'); err != nil {
		return 0, err
	}
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return 0, err
		}
		var value json.RawMessage
		if name != "createdAt" {
			if err := d.Decode(&value); err != nil {
				return 0, err
			}
			continue
		}
		var text string
		if err := d.Decode(&text); err != nil {
			return 0, err
		}
		return parseISO(text)
	}
	return record.Beginning, nil
}

// statusError is the error for a response other than 200.
func statusError(path string, resp *http.Response) error {
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 300))
	return fmt.Errorf("%w: %s returned %s: %s", errLog, path, resp.Status, text)
}

// fetchResult is the one entry of a response to a fetch.
type fetchResult struct {
	entries   int
	errorCode string
	low, high int64
	rows      []Row
}

// Fetch implements Log.
func (l HTTPLog) Fetch(
	ctx context.Context, queue, partition string, offset, maxBytes int64,
) ([]Row, int64, int64, error) {
	var e fetchResult
	entry := map[string]any{"queue": queue, "partition": partition, "offset": offset, "maxBytes": maxBytes}
	if err := l.post(ctx, "/api/v1/fetch", entry, e.read); err != nil {
		return nil, 0, 0, err
	}
	if e.entries != 1 {
		return nil, 0, 0, fmt.Errorf("%w: the response has %d entries, expected 1", errLog, e.entries)
	}
	if e.errorCode != "" && e.errorCode != "OFFSET_OUT_OF_RANGE" && e.errorCode != unknownCode {
		return nil, 0, 0, fmt.Errorf("%w: %s of %s: %s", errLog, partition, queue, e.errorCode)
	}
	for i := range e.rows {
		e.rows[i].Partition = partition
	}
	return e.rows, e.low, e.high, nil
}

// read reads a response member by member: a payload may be as deeply nested as encoding/json
// allows, and would be too deep inside of the response.
func (e *fetchResult) read(d *json.Decoder) error {
	entry := func(name string) error {
		switch name {
		case "error":
			return d.Decode(&e.errorCode)
		case "highWatermark":
			return d.Decode(&e.high)
		case "logStartOffset":
			return d.Decode(&e.low)
		case "records":
			return eachElement(d, func() error { return e.record(d) })
		}
		return d.Decode(new(json.RawMessage))
	}
	return eachMember(d, func(name string) error {
		if name != "entries" {
			return d.Decode(new(json.RawMessage))
		}
		return eachElement(d, func() error {
			e.entries++
			return eachMember(d, entry)
		})
	})
}

func (e *fetchResult) record(d *json.Decoder) error {
	var r Row
	var ts string
	err := eachMember(d, func(name string) error {
		switch name {
		case "offset":
			return d.Decode(&r.Offset)
		case "transactionId":
			return d.Decode(&r.TxID)
		case "ts":
			return d.Decode(&ts)
		case "payload":
			return d.Decode((*json.RawMessage)(&r.Payload)) // the producer's own text: never parsed and printed again
		}
		return d.Decode(new(json.RawMessage))
	})
	if err == nil {
		r.TS, err = parseISO(ts)
	}
	e.rows = append(e.rows, r)
	return err
}

// eachMember calls member for each member of the object that comes next, with the decoder before
// its value.
func eachMember(d *json.Decoder, member func(name string) error) error {
	if err := expectDelim(d, '{'); err != nil {
		return err
	}
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return err
		}
		if err := member(fmt.Sprint(name)); err != nil {
			return err
		}
	}
	return expectDelim(d, '}')
}

// eachElement calls element for each element of the array that comes next, with the decoder before
// it.
func eachElement(d *json.Decoder, element func() error) error {
	if err := expectDelim(d, '['); err != nil {
		return err
	}
	for d.More() {
		if err := element(); err != nil {
			return err
		}
	}
	return expectDelim(d, ']')
}

// get sends a GET request. target is a path with an optional query.
func (l HTTPLog) get(ctx context.Context, target string, read func(*json.Decoder) error) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(l.URL, "/")+target, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", errLog, err)
	}
	resp, err := l.Client.Do(req)
	if err != nil {
		return fmt.Errorf("%w: %w", errLog, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNotFound {
		return fmt.Errorf("%w: %s returned %w", errLog, req.URL.Path, errNotFound)
	}
	if resp.StatusCode != http.StatusOK {
		return statusError(req.URL.Path, resp)
	}
	if err := read(json.NewDecoder(resp.Body)); err != nil {
		return fmt.Errorf("%w: %s: %w", errLog, req.URL.Path, err)
	}
	return nil
}

func (l HTTPLog) post(ctx context.Context, path string, entry any, read func(*json.Decoder) error) error {
	body, err := json.Marshal(map[string]any{"entries": []any{entry}})
	if err != nil {
		return fmt.Errorf("%w: %w", errLog, err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(l.URL, "/")+path,
		bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("%w: %w", errLog, err)
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := l.Client.Do(req)
	if err != nil {
		return fmt.Errorf("%w: %w", errLog, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return statusError(path, resp)
	}
	if err := read(json.NewDecoder(resp.Body)); err != nil {
		return fmt.Errorf("%w: %s: %w", errLog, path, err)
	}
	return nil
}
