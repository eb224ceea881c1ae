package api

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"queen/broker/service"
	"queen/internal/base/jsontext"
)

// Limits of a fetch.
const (
	maxFetchEntries = 1024
	defaultMaxBytes = 1 << 20 // per entry, in payload bytes
)

// parseFetch parses the body of a fetch. Every error is an *Error.
func parseFetch(body []byte) (*service.Fetch, error) {
	f := &service.Fetch{MinBytes: 1, MaxBytes: math.MaxInt64}
	var waitMs int64
	fields := map[string]*int64{"maxWaitMs": &waitMs, "minBytes": &f.MinBytes, "maxBytes": &f.MaxBytes}
	entry := func(c *jsontext.Cursor, i int) error { return parseFetchEntry(f, c, i) }
	if err := parseEntries(body, fields, entry); err != nil {
		return nil, err
	}
	f.Wait.Timeout = time.Duration(min(max(waitMs, 0), service.MaxFetchWait.Milliseconds())) * time.Millisecond
	f.MaxBytes = max(f.MaxBytes, 1)
	f.MinBytes = min(f.MinBytes, service.MaxFetchBytes, f.MaxBytes)
	return f, nil
}

// parseEntries parses the body of a request to fetch, fetch/offsets or partitions/changed. The body
// is an object with a list of at most maxFetchEntries entries and some integer fields. Every error
// is an *Error.
func parseEntries(body []byte, fields map[string]*int64, entry func(c *jsontext.Cursor, i int) error) error {
	c := jsontext.NewCursor(body)
	seen := false
	err := c.Object(func(name jsontext.Name) error {
		if name.Is("entries") && !seen {
			seen = true
			return c.Array(func(i int) error {
				if i == maxFetchEntries {
					return service.NewError(service.CodeBadRequest, fmt.Sprintf(
						"too many entries: at most %d are allowed",
						maxFetchEntries))
				}
				return entry(c, i)
			})
		}
		for field, to := range fields {
			if name.Is(field) {
				return parseInteger(c, field, to)
			}
		}
		_, err := c.Value()
		return err
	})
	if err == nil {
		err = c.End()
	}
	if err == nil && !seen {
		err = &jsontext.Error{Offset: 0, Reason: "entries is missing"}
	}
	return asBadBody(err)
}

func parseFetchEntry(f *service.Fetch, c *jsontext.Cursor, i int) error {
	e := service.FetchPartition{Partition: service.DefaultPartition}
	maxBytes := int64(defaultMaxBytes)
	err := c.Object(func(name jsontext.Name) error {
		switch {
		case name.Is("offset"):
			return parseInteger(c, "offset", &e.Offset)
		case name.Is("maxBytes"):
			return parseInteger(c, "maxBytes", &maxBytes)
		}
		v, err := c.Value()
		return parseQueueOrPartition(name, v, err, &e.Queue, &e.Partition)
	})
	if err != nil {
		return err
	}
	if e.Queue == "" {
		return service.NewError(service.CodeBadBody, fmt.Sprintf("bad body: entry %d: queue is missing", i))
	}
	if e.Offset < 0 {
		return service.NewError(service.CodeBadBody, fmt.Sprintf("bad body: entry %d: offset is negative", i))
	}
	e.MaxBytes = int(min(max(maxBytes, 1), service.MaxFetchBytes))
	f.Partitions = append(f.Partitions, e)
	return nil
}

// parseQueueOrPartition stores v in queue or partition, if the member has one of these two names.
// err is the error from reading v. Other members are ignored.
func parseQueueOrPartition(name jsontext.Name, v jsontext.Value, err error, queue, partition *string) error {
	switch {
	case err != nil:
		return err
	case name.Is("queue"):
		return setText(queue, v, "queue")
	case name.Is("partition") && v.Kind() == jsontext.Number:
		*partition = string(v.Text) // the JSON number 7 means the partition "7"
	case name.Is("partition"):
		return setText(partition, v, "partition")
	}
	return nil
}

// setText stores the JSON string v in *to. An absent, null or empty value leaves *to unchanged.
func setText(to *string, v jsontext.Value, field string) error {
	b, err := parseString(v, field)
	if err == nil && len(b) > 0 {
		*to = string(b)
	}
	return err
}

// parseInteger reads a whole number. null leaves the value unchanged. A number beyond 64 bits is
// clamped to the range of int64.
func parseInteger(c *jsontext.Cursor, field string, to *int64) error {
	v, err := c.Value()
	if err != nil || v.Kind() == jsontext.Null {
		return err
	}
	n, perr := strconv.ParseInt(string(v.Text), 10, 64) // saturates when out of range
	if perr != nil && (v.Kind() != jsontext.Number || !errors.Is(perr, strconv.ErrRange)) {
		return &jsontext.Error{Offset: v.Offset, Reason: field + " must be an integer"}
	}
	*to = n
	return nil
}
