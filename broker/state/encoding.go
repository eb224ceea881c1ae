package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state/consume"
	"queen/broker/state/retention"
	"queen/broker/wire"
	"queen/stages/record"
	"queen/stages/typed"
)

// The first byte of a pebble key names the key's table. These are the tables of this package; add a
// new table to the list in docs/internals/formats.md section 5 too.
//
// `K` and `X` belong to broker/state/kv. `I` belongs to broker/state/dedup. `G`, `C`, `E`, `B`, `O` and
// `r` belong to broker/state/consume. `J` and `Y` belong to broker/state/timer.
const (
	tableMeta            = 'M'
	tableQueueByName     = 'N'
	tableQueue           = 'Q'
	tablePartitionByName = 'P'
	tablePartition       = 'R'
	tableTail            = 'T'
	tableSealed          = 'S'
	tableHeads           = 'H'
	tableIDs             = 'U'
	tableRemoved         = 'W'
	tableHidden          = 'Z'
	tableDropped         = 'F'
	tableLost            = 'L'
	tableTimerCount      = 'a'
	tablePauses          = 'b'
	tableErasure         = 'e'
	tableProducerCount   = 'n'
	tableProducer        = 'p'
	tableRecovery        = 'u'

	formatVersion = 1

	// encryptedQueueVersion is the version of a queue entry that has the fingerprint of an
	// encryption key.
	encryptedQueueVersion = 2
	// timedRemovedVersion is the version of an entry of tableRemoved that has Removed.TimedFrom.
	timedRemovedVersion = 2
	// gapsPartitionVersion is the version of a partition entry that contains gaps.
	gapsPartitionVersion = 2
)

// meta is the only entry of table M: the applied index, the clocks and the counters.
type meta struct {
	applied       uint64        // raft index
	now, ttlNow   record.Micros // log clock, TTL clock
	nextQueue     uint64
	nextPartition uint64
	nextVersion   uint64   // version that the next changed KV entry gets
	clusterID     [16]byte // zero until the cluster is bootstrapped

	clusterVersion int
	recoveryID     [16]byte // zero until the first recovery
}

func (m *meta) append(dst []byte) []byte {
	dst = append(dst, formatVersion)
	for _, n := range []uint64{
		m.applied, uint64(m.now), uint64(m.ttlNow), m.nextQueue, m.nextPartition, m.nextVersion,
	} {
		dst = binary.BigEndian.AppendUint64(dst, n)
	}
	dst = append(dst, m.clusterID[:]...)
	dst = binary.BigEndian.AppendUint32(dst, uint32(m.clusterVersion))
	return append(dst, m.recoveryID[:]...)
}

func decodeMeta(value []byte) (m meta, err error) {
	r := newValueReader(value)
	m = meta{
		applied:       r.U64(),
		now:           record.Micros(r.I64()),
		ttlNow:        record.Micros(r.I64()),
		nextQueue:     r.U64(),
		nextPartition: r.U64(),
		nextVersion:   r.U64(),
		clusterID:     r.ID(),

		clusterVersion: int(r.U32()),
		recoveryID:     r.ID(),
	}
	return m, r.End()
}

// QueueConfig holds the configuration of a queue, and the fingerprint of its encryption key. A
// QueueConfig is replaced as a whole, never modified.
type QueueConfig struct {
	ID              record.QueueID
	Tenant          record.TenantID
	Name            string
	Namespace, Task string
	Created         record.Micros
	// Version has the queue ID in its upper 32 bits and a counter, incremented by each configure
	// command, in the lower 32.
	Version uint64
	Options []command.Option // only the options that were set, sorted by number; Option adds the defaults
	Columns []typed.Column   // decoded from Options
	Dropped []typed.Column   // like Columns
	Topic   command.Topic
	// ByNameOnly means that no pattern of a sink selects the queue (sinkstate.QueueOptions.ByNameOnly).
	ByNameOnly bool
	// Key is the fingerprint of the queue's encryption key. It is 0 until the first encrypted
	// payload is stored.
	Key encryption.Fingerprint

	// FirstOffset is where a new partition begins. It is 0 unless the queue continues from a lake (continue.go).
	FirstOffset int64
	// Loading says why such a queue refuses to store or serve records. It is empty once the queue is loaded.
	Loading string
}

func (q *QueueConfig) append(dst []byte) []byte {
	if q.Key == 0 {
		dst = append(dst, formatVersion)
	} else {
		dst = binary.BigEndian.AppendUint64(append(dst, encryptedQueueVersion), uint64(q.Key))
	}
	dst = append(dst, q.Tenant[:]...)
	dst = wire.AppendString(dst, q.Name)
	dst = wire.AppendString(dst, q.Namespace)
	dst = wire.AppendString(dst, q.Task)
	dst = binary.BigEndian.AppendUint64(dst, uint64(q.Created))
	dst = binary.BigEndian.AppendUint64(dst, q.Version)
	dst = command.AppendOptions(dst, q.Options)
	dst = wire.AppendBool(q.Topic.Append(dst), q.ByNameOnly)
	if q.isContinued() {
		dst = wire.AppendString(binary.BigEndian.AppendUint64(dst, uint64(q.FirstOffset)), q.Loading)
	}
	return dst
}

func (q *QueueConfig) isContinued() bool {
	return q.FirstOffset != 0 || q.Loading != ""
}

func decodeQueue(id record.QueueID, value []byte) (*QueueConfig, error) {
	var key encryption.Fingerprint
	if len(value) > 8 && value[0] == encryptedQueueVersion {
		key = encryption.Fingerprint(binary.BigEndian.Uint64(value[1:]))
		value = append([]byte{formatVersion}, value[9:]...)
	}

	r := newValueReader(value)
	q := &QueueConfig{
		ID:         id,
		Key:        key,
		Tenant:     r.ID(),
		Name:       r.String(),
		Namespace:  r.String(),
		Task:       r.String(),
		Created:    record.Micros(r.I64()),
		Version:    r.U64(),
		Options:    command.ReadOptions(r),
		Topic:      command.ReadTopic(r),
		ByNameOnly: r.Bool(),
	}
	if r.Len() > 0 {
		q.FirstOffset = r.I64()
		q.Loading = r.String()
		if !q.isContinued() {
			r.Failf("empty fields of a continued queue")
		}
	}
	err := r.End()
	if err != nil {
		return nil, err
	}

	q.Columns, q.Dropped, err = decodeColumns(q.Options)
	return q, err
}

// Partition is one incarnation of a partition: a partition that is deleted and created again has a
// new ID.
type Partition consume.Partition

func (p *Partition) append(dst []byte) []byte {
	if len(p.Gaps) == 0 {
		dst = append(dst, formatVersion)
	} else {
		dst = command.AppendGaps(append(dst, gapsPartitionVersion), p.Gaps)
	}
	dst = wire.AppendString(dst, p.Name)
	for _, n := range []int64{int64(p.Created), p.Next, p.Start, int64(p.Last)} {
		dst = binary.BigEndian.AppendUint64(dst, uint64(n))
	}
	if p.HasRemovedTime {
		dst = binary.BigEndian.AppendUint64(dst, uint64(p.RemovedTime))
	}
	return dst
}

func decodePartition(id record.PartitionID, value []byte) (p Partition, err error) {
	r := newValueReader(value)
	var gaps record.Gaps
	if len(value) > 0 && value[0] == gapsPartitionVersion {
		r = wire.NewEntryReader(value, gapsPartitionVersion)
		gaps = command.ReadGaps(r, math.MaxInt64-1)
		if len(gaps) == 0 {
			r.Failf("empty list of gaps")
		}
	}

	p = Partition{
		ID:      id,
		Gaps:    gaps,
		Name:    r.String(),
		Created: record.Micros(r.I64()),
		Next:    r.I64(),
		Start:   r.I64(),
		Last:    record.Micros(r.I64()),
	}
	if r.Len() > 0 {
		p.RemovedTime = r.I64()
		p.HasRemovedTime = true
	}
	return p, r.End()
}

func appendTail(t segment.Tail, last record.Micros) []byte {
	return binary.BigEndian.AppendUint64(appendPosition(t), uint64(last))
}

func decodeTail(value []byte) (t segment.Tail, last record.Micros, err error) {
	r := newValueReader(value)
	t = readTail(r)
	last = record.Micros(r.I64())
	return t, last, r.End()
}

// appendPosition encodes the version byte and a position in a queue's log.
func appendPosition(t segment.Tail) []byte {
	b := binary.BigEndian.AppendUint32([]byte{formatVersion}, t.Seg)
	return wire.AppendBool(binary.BigEndian.AppendUint64(b, uint64(t.Len)), t.Sealed)
}

// readTail reads what appendPosition has written after the version byte.
func readTail(r *wire.Reader) segment.Tail {
	return segment.Tail{Seg: r.U32(), Len: r.I64(), Sealed: r.Bool()}
}

// headsMarker records how up to date the stored partition entries (the heads) of a queue are. The
// entries are written only by a flush, so they may be behind the queue's log.
type headsMarker struct {
	below   segment.Tail  // the entries include every append below this log position
	removed record.Micros // the start offsets account for everything removed below this timestamp
}

func (h headsMarker) append() []byte {
	return appendTail(h.below, h.removed)
}

func decodeHeads(value []byte) (h headsMarker, err error) {
	h.below, h.removed, err = decodeTail(value)
	return h, err
}

// newValueReader checks the version byte of an entry and returns a reader of the rest.
func newValueReader(value []byte) *wire.Reader { return wire.NewEntryReader(value, formatVersion) }

// queueKey is the key of a queue's entry in a table with one entry per queue.
func queueKey(table byte, q record.QueueID) []byte {
	return binary.BigEndian.AppendUint64([]byte{table}, uint64(q))
}

func queueNameKey(tenant record.TenantID, name string) []byte {
	return append(append([]byte{tableQueueByName}, tenant[:]...), name...)
}

func partitionKey(q record.QueueID, p record.PartitionID) []byte {
	return binary.BigEndian.AppendUint64(queueKey(tablePartition, q), uint64(p))
}

func partitionNameKey(q record.QueueID, name string) []byte {
	return append(queueKey(tablePartitionByName, q), name...)
}

// appendID encodes the value of an entry that maps a name to an ID.
func appendID(id uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{formatVersion}, id)
}

// get returns a copy of the value of key, or nil if the key does not exist.
func get(r pebble.Reader, key []byte) ([]byte, error) {
	v, done, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, wrapCorruption(err)
	}
	value := append([]byte{}, v...)
	return value, done.Close()
}

// scan calls fn for each entry with lower <= key < upper, in byte order, until it returns false.
func scan(r pebble.Reader, lower, upper []byte, fn func(key, value []byte) bool) error {
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return wrapCorruption(err)
	}
	for ok := it.First(); ok && fn(it.Key(), it.Value()); ok = it.Next() {
	}
	err = it.Error()
	if closeErr := it.Close(); err == nil { // Close repeats the error that ended the loop
		err = closeErr
	}
	return wrapCorruption(err)
}

// wrapCorruption marks a pebble corruption error as record.ErrCorrupt and adds the file name, which
// pebble's message lacks.
func wrapCorruption(err error) error {
	if err == nil { // a fast path: the check below is slow
		return nil
	}
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		//nolint:errorlint // The cause must not match other sentinels, such as fs.ErrNotExist.
		return fmt.Errorf("%s: %w: %v", info.Path, record.ErrCorrupt, info.Details)
	}
	return err
}

func appendRemoved(r retention.Removed) []byte {
	b := []byte{formatVersion}
	if r.TimedFrom != 0 {
		b = binary.BigEndian.AppendUint64([]byte{timedRemovedVersion}, uint64(r.TimedFrom))
	}
	b = binary.BigEndian.AppendUint64(b, uint64(r.Below))
	b = binary.AppendUvarint(b, uint64(len(r.Kept)))
	for _, k := range r.Kept {
		b = binary.BigEndian.AppendUint64(b, uint64(k.From))
		b = binary.BigEndian.AppendUint64(b, uint64(k.To))
	}
	if len(r.GivenUp) > 0 {
		b = command.AppendGivenUp(b, r.GivenUp)
	}
	return b
}

func decodeRemoved(value []byte) (removed retention.Removed, err error) {
	r := newValueReader(value)
	if len(value) > 0 && value[0] == timedRemovedVersion {
		r = wire.NewEntryReader(value, timedRemovedVersion)
		removed.TimedFrom = record.Micros(r.I64())
		if removed.TimedFrom <= 0 {
			r.Failf("event times are kept from %d", removed.TimedFrom)
		}
	}
	removed.Below = record.Micros(r.I64())
	last := record.Beginning
	for range r.Count(16) {
		k := retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())}
		if k.Empty() || k.From < last || k.To > removed.Below {
			r.Failf("invalid kept span %d to %d", k.From, k.To)
		}
		last = k.To
		removed.Kept = append(removed.Kept, k)
	}

	if r.Len() > 0 {
		removed.GivenUp = command.ReadGivenUp(r)
		if len(removed.GivenUp) == 0 {
			r.Failf("empty list of given-up appends")
		}
	}
	return removed, r.End()
}

func appendDropped(d segment.DroppedSet) []byte {
	b := binary.AppendUvarint([]byte{formatVersion}, uint64(len(d)))
	for _, r := range d {
		b = binary.BigEndian.AppendUint32(b, r.From)
		b = binary.BigEndian.AppendUint32(b, r.To)
	}
	return b
}

func decodeDropped(value []byte) (dropped segment.DroppedSet, err error) {
	r := newValueReader(value)
	last := uint32(0)
	for range r.Count(8) {
		run := segment.Range{From: r.U32(), To: r.U32()}
		if run.From <= last || run.To < run.From {
			r.Failf("invalid dropped segment range %d to %d", run.From, run.To)
		}
		last = run.To
		dropped = append(dropped, run)
	}
	return dropped, r.End()
}

// appendHidden encodes the entry of a deleted queue that is kept for open windows.
func appendHidden(windows []keptWindow) []byte {
	b := binary.AppendUvarint([]byte{formatVersion}, uint64(len(windows)))
	for _, w := range windows {
		b = wire.AppendString(b, w.sink)
		b = binary.BigEndian.AppendUint64(b, uint64(w.window.From))
		b = binary.BigEndian.AppendUint64(b, uint64(w.window.To))
	}
	return b
}

func decodeHidden(value []byte) (windows []keptWindow, err error) {
	r := newValueReader(value)
	for range r.Count(17) {
		windows = append(windows, keptWindow{
			sink:   r.String(),
			window: retention.Span{From: record.Micros(r.I64()), To: record.Micros(r.I64())},
		})
	}
	return windows, r.End()
}
