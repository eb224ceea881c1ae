package commit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"

	"queen/internal/sinkapi"
)

// Keys are the keys of one queue of one sink (docs/formats.md section 8). They are built on demand,
// since a sink may have ten thousand idle queues.
type Keys struct {
	base string // what all of them begin with
}

// NewKeys returns the keys of a queue whose name is given in its escaped form.
func NewKeys(sink, escapedQueue string) Keys {
	return Keys{base: "s3:" + sink + ":" + escapedQueue + ":"}
}

// Lease is the key of the lease row.
func (k Keys) Lease() string { return k.base + "lease" }

// Start is the key of the row that says where the queue starts.
func (k Keys) Start() string { return k.of(startEntry) }

// Intent is the key of the row that fixes the next window.
func (k Keys) Intent() string { return k.of(intentEntry) }

// Committed is the key of the pointer.
func (k Keys) Committed() string { return k.of(pointerEntry) }

func (k Keys) of(t target) string { return k.base + t.name() }

// MaxLen returns the length in bytes of the longest key; a KV store takes 512 (contract B9).
func (k Keys) MaxLen() int { return len(k.Committed()) }

// target is a row of a queue that only fenced writes change.
type target int

const (
	startEntry target = iota
	intentEntry
	pointerEntry
	numTargets int = iota // how many there are
)

func (t target) name() string { return [numTargets]string{"start", "intent", "committed"}[t] }

// leaseValue is the lease row.
type leaseValue struct {
	Instance    string `json:"instance"`
	Incarnation string `json:"incarnation"`
	SinceMs     int64  `json:"sinceMs"`
}

// parseLease reads a lease row; one that cannot be read is held by "unknown".
func parseLease(value []byte) leaseValue {
	var d leaseValue
	if err := json.Unmarshal(value, &d); err != nil || d.Instance == "" {
		return leaseValue{Instance: "unknown"}
	}
	return d
}

// HolderOf returns the name of the node that a lease row or presence row belongs to. A row that
// cannot be read is held by "unknown".
func HolderOf(entry sinkapi.Entry) string { return parseLease(entry.Value).Instance }

// sameJSON reports whether b may be what the store shows for a: it compacts JSON.
func sameJSON(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	var x, y bytes.Buffer
	return json.Compact(&x, a) == nil && json.Compact(&y, b) == nil && bytes.Equal(x.Bytes(), y.Bytes())
}

// queueEntries is all that the store knows of a queue, read at one moment. A row that does not exist has
// version 0.
type queueEntries struct {
	lease   sinkapi.Entry
	targets [numTargets]sinkapi.Entry
}

// readEntries reads the four rows in one getMany, which goes through the log.
func readEntries(ctx context.Context, kv sinkapi.KV, k Keys) (queueEntries, error) {
	results, conflict, err := kv.Batch(ctx, []sinkapi.Op{
		{Kind: sinkapi.OpGetMany, Keys: []string{k.Committed(), k.Intent(), k.Lease(), k.Start()}},
	})
	if err != nil || conflict != nil || len(results) != 1 {
		return queueEntries{}, transientError("read rows of %s: %w", k.Lease(), batchError(err))
	}
	var r queueEntries
	for _, entry := range results[0].Entries {
		switch entry.Key {
		case k.Lease():
			r.lease = entry
		case k.Start():
			r.targets[startEntry] = entry
		case k.Intent():
			r.targets[intentEntry] = entry
		case k.Committed():
			r.targets[pointerEntry] = entry
		}
	}
	return r, nil
}

// errBadResponse is the cause when the store's answer does not fit the batch.
var errBadResponse = errors.New("the answer does not fit the batch")

func batchError(err error) error {
	if err == nil {
		return errBadResponse
	}
	return err
}
