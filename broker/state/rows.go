package state

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"queen/broker/command"
	"queen/broker/command/wire"
	"queen/broker/encryption"
	"queen/broker/segment"
	"queen/internal/record"
)

// Table bytes of the rows that this package owns (docs/formats.md section 5). `K` and `X` belong to
// broker/kv, `I` and `D` to broker/dedup.
const (
	tableMeta            = 'M'
	tableQueueByName     = 'N'
	tableQueue           = 'Q'
	tablePartitionByName = 'P'
	tablePartition       = 'R'
	tableTail            = 'T'
	tableHeads           = 'H'
	tableIDs             = 'U'
	tableRemoved         = 'W'
	tableHidden          = 'Z'
	tableDropped         = 'F'
	tableLost            = 'L'

	rowVersion = 1

	// sealedVersion is the version of a Q row that names a key.
	sealedVersion = 2

	// headsVersion is the version of H rows. An H row of version 1 was written before anything was
	// ever removed.
	headsVersion = 2

	// metaVersion keeps out builds that do not know all tables: version 2 added table I, version 3
	// the tables of removed data (W, Z, F, L).
	metaVersion = 3
)

// meta is the only row of table M: the applied index, the clocks and the counters.
type meta struct {
	applied       uint64        // raft index
	now, led      record.Micros // log clock, led clock
	nextQueue     uint64
	nextPartition uint64
	nextVersion   uint64   // of the next change of a document
	seed          [16]byte // zero until the cluster is founded
}

func (m *meta) append(dst []byte) []byte {
	dst = append(dst, metaVersion)
	for _, n := range []uint64{m.applied, uint64(m.now), uint64(m.led), m.nextQueue, m.nextPartition, m.nextVersion} {
		dst = binary.BigEndian.AppendUint64(dst, n)
	}
	return append(dst, m.seed[:]...)
}

func decodeMeta(row []byte) (m meta, err error) {
	if len(row) > 0 && (row[0] == 2 || row[0] == metaVersion) {
		row = append([]byte{rowVersion}, row[1:]...) // version 2 and 3 have the same fields as version 1
	}
	r, err := versioned(row)
	if err != nil {
		return m, err
	}
	m = meta{applied: r.U64(), now: record.Micros(r.I64()), led: record.Micros(r.I64()),
		nextQueue: r.U64(), nextPartition: r.U64(), nextVersion: r.U64(), seed: r.ID()}
	return m, r.End()
}

// QueueRow holds the configuration of a queue, and the key of its sealed payloads. It is replaced
// as a whole, never modified.
type QueueRow struct {
	ID              record.QueueID
	Tenant          [16]byte
	Name            string
	Namespace, Task string
	Created         record.Micros
	// version: the queue's id in the upper 32 bits, below it a counter that each configure command
	// raises; builds before 0.1 began at 1
	Config  uint64
	Options []command.Option // only those that were given a value, sorted by number; see Option for the others
	// Key is the fingerprint of the key with which all sealed payloads of the queue are sealed. The
	// first sealed payload sets it; 0: none yet.
	Key encryption.Fingerprint
}

func (q *QueueRow) append(dst []byte) []byte {
	if q.Key == 0 {
		dst = append(dst, rowVersion)
	} else {
		dst = binary.BigEndian.AppendUint64(append(dst, sealedVersion), uint64(q.Key))
	}
	dst = append(dst, q.Tenant[:]...)
	dst = wire.AppendString(dst, q.Name)
	dst = wire.AppendString(dst, q.Namespace)
	dst = wire.AppendString(dst, q.Task)
	dst = binary.BigEndian.AppendUint64(dst, uint64(q.Created))
	dst = binary.BigEndian.AppendUint64(dst, q.Config)
	return command.AppendOptions(dst, q.Options)
}

func decodeQueue(id record.QueueID, row []byte) (*QueueRow, error) {
	var key encryption.Fingerprint
	if len(row) > 8 && row[0] == sealedVersion {
		key = encryption.Fingerprint(binary.BigEndian.Uint64(row[1:]))
		row = append([]byte{rowVersion}, row[9:]...)
	}
	r, err := versioned(row)
	if err != nil {
		return nil, err
	}
	q := &QueueRow{ID: id, Key: key, Tenant: r.ID(), Name: r.String(), Namespace: r.String(), Task: r.String(),
		Created: record.Micros(r.I64()), Config: r.U64(), Options: command.ReadOptions(r)}
	return q, r.End()
}

// Partition is one incarnation of a partition: a deleted and recreated one has a new id.
type Partition struct {
	ID      record.PartitionID
	Name    string
	Created record.Micros
	Next    int64         // offset of the next record: the high watermark
	Start   int64         // lowest offset that still exists
	Last    record.Micros // stamp of the last append; 0: never written
}

func (p *Partition) append(dst []byte) []byte {
	dst = append(dst, rowVersion)
	dst = wire.AppendString(dst, p.Name)
	for _, n := range []int64{int64(p.Created), p.Next, p.Start, int64(p.Last)} {
		dst = binary.BigEndian.AppendUint64(dst, uint64(n))
	}
	return dst
}

func decodePartition(id record.PartitionID, row []byte) (p Partition, err error) {
	r, err := versioned(row)
	if err != nil {
		return p, err
	}
	p = Partition{ID: id, Name: r.String(), Created: record.Micros(r.I64()),
		Next: r.I64(), Start: r.I64(), Last: record.Micros(r.I64())}
	return p, r.End()
}

func appendTail(t segment.Tail, last record.Micros) []byte {
	return binary.BigEndian.AppendUint64(appendPlace(t), uint64(last))
}

func decodeTail(row []byte) (t segment.Tail, last record.Micros, err error) {
	r, err := versioned(row)
	if err != nil {
		return t, 0, err
	}
	t, last = segment.Tail{Seg: r.U32(), Len: r.I64()}, record.Micros(r.I64())
	return t, last, r.End()
}

// appendPlace encodes the version byte and a position in a queue's log.
func appendPlace(t segment.Tail) []byte {
	b := binary.BigEndian.AppendUint32([]byte{rowVersion}, t.Seg)
	return binary.BigEndian.AppendUint64(b, uint64(t.Len))
}

// heads says what the R rows of a queue cover.
type heads struct {
	below   segment.Tail  // they count every frame below this position
	removed record.Micros // their lowest offsets account for everything removed below this stamp
}

func (h heads) append() []byte {
	b := appendPlace(h.below)
	b[0] = headsVersion
	return binary.BigEndian.AppendUint64(b, uint64(h.removed))
}

func decodeHeads(row []byte) (h heads, err error) {
	if len(row) > 0 && row[0] == headsVersion {
		r := wire.NewReader(row[1:])
		h = heads{below: segment.Tail{Seg: r.U32(), Len: r.I64()}, removed: record.Micros(r.I64())}
		return h, r.End()
	}
	r, err := versioned(row)
	if err != nil {
		return h, err
	}
	h.below = segment.Tail{Seg: r.U32(), Len: r.I64()}
	return h, r.End()
}

// versioned checks the version byte of a row and returns a reader of the rest.
func versioned(row []byte) (*wire.Reader, error) {
	if len(row) == 0 || row[0] != rowVersion {
		return nil, fmt.Errorf("unknown row version in %x", row[:min(len(row), 1)])
	}
	return wire.NewReader(row[1:]), nil
}

// queueKey is the key of a queue's row in a table with one row per queue.
func queueKey(table byte, q record.QueueID) []byte {
	return binary.BigEndian.AppendUint64([]byte{table}, uint64(q))
}

func queueNameKey(tenant [16]byte, name string) []byte {
	return append(append([]byte{tableQueueByName}, tenant[:]...), name...)
}

func partitionKey(q record.QueueID, p record.PartitionID) []byte {
	return binary.BigEndian.AppendUint64(queueKey(tablePartition, q), uint64(p))
}

func partitionNameKey(q record.QueueID, name string) []byte {
	return append(queueKey(tablePartitionByName, q), name...)
}

// appendID encodes the value of a row that maps a name to an id.
func appendID(id uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{rowVersion}, id)
}

// get returns a copy of a row, or nil if there is none.
func get(r pebble.Reader, key []byte) ([]byte, error) {
	v, done, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, damage(err)
	}
	row := append([]byte{}, v...)
	return row, done.Close()
}

// scan calls fn for each row with lower <= key < upper, in byte order, until it returns false.
func scan(r pebble.Reader, lower, upper []byte, fn func(key, value []byte) bool) error {
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return damage(err)
	}
	for ok := it.First(); ok && fn(it.Key(), it.Value()); ok = it.Next() {
	}
	err = it.Error()
	if closing := it.Close(); err == nil { // Close repeats the error that ended the loop
		err = closing
	}
	return damage(err)
}

// damage adds the file name to an error of a damaged file: pebble's own text does not have it.
func damage(err error) error {
	if err == nil { // a fast path: the check below is slow
		return nil
	}
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		return fmt.Errorf("%s: %w: %v", info.Path, record.ErrCorrupt, info.Details)
	}
	return err
}
