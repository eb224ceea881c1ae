package commit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"

	"queen/stages/sinkapi"
)

// Keys builds the KV keys for one queue of one sink (docs/reference/formats.md section 8). It
// stores only their common prefix, since a sink may have ten thousand idle queues.
type Keys struct {
	base string // common prefix
}

// NewKeys returns the keys of a queue whose name is given in its escaped form.
func NewKeys(sink, escapedQueue string) Keys {
	return Keys{base: "s3:" + sink + ":" + escapedQueue + ":"}
}

// Lease is the key of the lease entry.
func (k Keys) Lease() string { return k.base + "lease" }

// Start is the key of the entry that says where the queue starts.
func (k Keys) Start() string { return k.of(startEntry) }

// Intent is the key of the entry that fixes the next window.
func (k Keys) Intent() string { return k.of(intentEntry) }

// Committed is the key of the commit pointer.
func (k Keys) Committed() string { return k.of(pointerEntry) }

func (k Keys) of(t target) string { return k.base + t.name() }

// MaxLen returns the length in bytes of the longest key; the KV store allows 512.
func (k Keys) MaxLen() int { return len(k.Committed()) }

// target identifies the start entry, the intent or the commit pointer of a queue. Only the holder
// of the sink lease writes these entries.
type target int

const (
	startEntry target = iota
	intentEntry
	pointerEntry
	numTargets int = iota
)

func (t target) name() string { return [numTargets]string{"start", "intent", "committed"}[t] }

// leaseValue is the value of a lease or presence entry.
type leaseValue struct {
	Instance    string `json:"instance"`
	Incarnation string `json:"incarnation"`
	SinceMs     int64  `json:"sinceMs"`
	Bucket      string `json:"bucket,omitempty"` // only in a presence entry
}

// parseLease reads a lease entry. If the entry cannot be parsed, the Instance is "unknown".
func parseLease(value []byte) leaseValue {
	var d leaseValue
	if err := json.Unmarshal(value, &d); err != nil || d.Instance == "" {
		return leaseValue{Instance: "unknown"}
	}
	return d
}

// HolderOf returns the name of the node that a lease entry or presence entry belongs to, or
// "unknown" if the entry cannot be parsed.
func HolderOf(entry sinkapi.Entry) string { return parseLease(entry.Value).Instance }

// ParsePresence returns the node that a presence entry belongs to (see HolderOf), and the state of
// the bucket that the node has passed to Presence.Heartbeat.
func ParsePresence(entry sinkapi.Entry) (node, bucket string) {
	value := parseLease(entry.Value)
	return value.Instance, value.Bucket
}

// sameJSON reports whether a and b are equal apart from whitespace, which the store removes.
func sameJSON(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	var x, y bytes.Buffer
	return json.Compact(&x, a) == nil && json.Compact(&y, b) == nil && bytes.Equal(x.Bytes(), y.Bytes())
}

// queueEntries is a consistent snapshot of a queue's KV entries. A missing entry has version 0.
type queueEntries struct {
	lease   sinkapi.Entry
	targets [numTargets]sinkapi.Entry
}

// readEntries reads the four entries in one getMany, which goes through the log.
func readEntries(ctx context.Context, kv sinkapi.KV, k Keys) (queueEntries, error) {
	results, conflict, err := kv.Batch(ctx, []sinkapi.Op{
		{Kind: sinkapi.OpGetMany, Keys: []string{k.Committed(), k.Intent(), k.Lease(), k.Start()}},
	})
	if err != nil || conflict != nil || len(results) != 1 {
		return queueEntries{}, transientError("read KV entries of %s: %w", k.Lease(), batchError(err))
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

// errBadResponse means that the results do not correspond to the operations of the batch.
var errBadResponse = errors.New("KV response does not match the request")

func batchError(err error) error {
	if err == nil {
		return errBadResponse
	}
	return err
}
