// Package kafkastore defines the KV entries of the Kafka listener, and reads the offsets that Kafka
// consumer groups have committed. Every node has these entries, so the console and the metrics can
// show a group's lag without asking its coordinator.
//
// Keys have the ID of a queue instead of its name. So a queue that is deleted and created again
// inherits nothing.
//
// Tests: go test ./internal/node ./internal/health -run 'Kafka|Commit'
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package kafkastore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// Namespace is the KV namespace of the entries. Clients can read it over HTTP, but not write it.
const Namespace = "queen-kafka"

// FenceKey returns the key of the entry whose version every change of a group's offsets checks.
func FenceKey(group string) string { return "fence/" + group }

// The key of an offset is "offset/<queue>/<group>\t<partition>". The name of a group may contain
// slashes, but no control characters. So with the tab, the groups of a queue are sorted by name.
const offsetPrefix = "offset/"

// QueuePrefix returns the prefix of the keys of all offsets in a queue.
func QueuePrefix(queue record.QueueID) string { return fmt.Sprintf("%s%d/", offsetPrefix, queue) }

// MaxPartitions limits the partitions of a topic.
const MaxPartitions = 1_024

// PartitionNumber returns the number by which Kafka clients know a partition, if they can see it.
func PartitionNumber(name string) (_ int32, visible bool) {
	if name == "" || name[0] < '1' || name[0] > '9' {
		return 0, name == "0"
	}
	n, err := strconv.ParseUint(name, 10, 16)
	return int32(n), err == nil && n < MaxPartitions
}

// MaxNameBytes limits the name of a group.
const MaxNameBytes = 255

// IsGroupName reports whether a name has 1 to MaxNameBytes bytes of UTF-8, without control characters.
func IsGroupName(name string) bool {
	isText := utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
	return name != "" && len(name) <= MaxNameBytes && isText
}

// MaxSubscriptions limits the subscriptions of a tenant. Commits that are in flight together can
// exceed the limit.
const MaxSubscriptions = 10_000

// Subscription is a group together with one queue in which it has committed offsets.
type Subscription struct {
	Queue record.QueueID
	Group string
}

// Prefix returns the prefix of the keys of the subscription's offsets.
func (s Subscription) Prefix() string { return QueuePrefix(s.Queue) + s.Group + "\t" }

// At returns the position of the subscription in a partition.
func (s Subscription) At(partition int32) Position {
	return Position{Subscription: s, Partition: partition}
}

// Position is a partition of a queue, as read by one group.
type Position struct {
	Subscription
	Partition int32
}

// Key returns the key of the committed offset.
func (p Position) Key() string { return p.Prefix() + strconv.Itoa(int(p.Partition)) }

func parseKey(key string) (p Position, ok bool) {
	queueDigits, rest, _ := strings.Cut(strings.TrimPrefix(key, offsetPrefix), "/")
	group, partitionDigits, _ := strings.Cut(rest, "\t")
	queue, queueErr := strconv.ParseUint(queueDigits, 10, 64)
	partition, partitionErr := strconv.ParseUint(partitionDigits, 10, 31)
	p = Subscription{Queue: record.QueueID(queue), Group: group}.At(int32(partition))
	return p, errors.Join(queueErr, partitionErr) == nil && p.Key() == key
}

// Commit is what a client commits for a partition.
type Commit struct {
	Offset   int64  `json:"offset"`             // of the next record that the group will read
	Metadata string `json:"metadata,omitempty"` // the client's own text
}

// Offset is a committed offset.
type Offset struct {
	Position
	Commit
	history
}

// parseEntry decodes an entry. ok is false if the entry is not an offset.
func parseEntry(entry kv.Entry) (o Offset, ok bool) {
	o.Position, ok = parseKey(entry.Key)
	var stored storedOffset
	ok = ok && json.Unmarshal(entry.Value, &stored) == nil
	o.Commit = stored.Commit
	o.history = stored.history
	o.Since = cmp.Or(o.Since, entry.Updated)
	return o, ok
}

// Find returns one committed offset.
func Find(rd *state.Reader, tenant record.TenantID, p Position) (o Offset, found bool, err error) {
	entry, found, err := rd.Document(tenant, Namespace, p.Key())
	if found {
		o, found = parseEntry(entry)
	}
	return o, found, err
}

// PastGap returns the commit as clients get it back. An offset in a gap moves to the gap's end, because Kafka's
// tools subtract offsets, and would show the gap as lag.
func (o Offset) PastGap(rd *state.Reader) Commit {
	p, _ := rd.Partition(o.Queue, strconv.Itoa(int(o.Partition)))
	return Commit{Offset: p.Gaps.Skip(o.Offset), Metadata: o.Metadata}
}

// Deletions returns the operations that delete offsets.
func Deletions(offsets []Offset) []kv.Op {
	ops := make([]kv.Op, len(offsets))
	for i, o := range offsets {
		ops[i] = kv.Op{Kind: kv.Delete, Key: o.Key()}
	}
	return ops
}

// AddsData reports whether replacing the value of an entry counts as storing more data. old is nil
// for a new entry. A value may grow within its multiple of 512 bytes, because an offset gains
// digits, and some clients put their member id into the metadata.
func AddsData(old, value []byte) bool {
	const step = 512
	return old == nil || len(value)/step > len(old)/step
}
