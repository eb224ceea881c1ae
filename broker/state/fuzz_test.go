package state

import (
	"bytes"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

// FuzzEntries checks that decoding a value and encoding the result gives the same bytes. Only the
// version byte of an older meta entry may change. Decoding allocates at most a fixed multiple of
// the input's size.
func FuzzEntries(f *testing.F) {
	q := &QueueConfig{
		ID: 9, Tenant: record.TenantID{1}, Name: "a.b", Namespace: "a", Task: "b", Created: 2, Version: 3,
		Options: append(PushDefaults(),
			command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			command.Option{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: "lake"}),
	}
	p := Partition{ID: 8, Name: "ключ/%", Created: 1, Next: 1 << 40, Start: 7, Last: 3}
	m := meta{applied: 1, now: 2, ttlNow: 3, nextQueue: 4, nextPartition: 5, nextVersion: 6, clusterID: [16]byte{7}}
	for kind, value := range [][]byte{
		m.append(nil), q.append(nil), p.append(nil), appendTail(segment.Tail{Seg: 1, Len: 2}, 3),
		headsMarker{segment.Tail{Seg: 1, Len: 2}, 3}.append(),
		appendRemoved(exampleRemoved()), appendDropped(segment.DroppedSet{{From: 1, To: 2}, {From: 5, To: 9}}),
		appendHidden(exampleKeptWindows()), exampleLost().append(),
		dedupMarker{segment.Tail{Seg: 1, Len: 2}, 3, 4}.append(),
	} {
		f.Add(byte(kind), value)
		f.Add(byte(kind), append([]byte{2}, value[1:]...))
		f.Add(byte(kind), value[:len(value)-1])
	}
	f.Add(byte(0), append([]byte{1}, m.append(nil)[1:]...)) // as an older version wrote it
	f.Add(byte(1), append(append([]byte{1}, make([]byte, 16)...), 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f))

	f.Fuzz(func(t *testing.T, kind byte, value []byte) {
		again := value
		hostile.Bounded(t, len(value), 64, func() {
			switch kind % 10 {
			case 0:
				if m, err := decodeMeta(value); err == nil {
					again = append(value[:1:1], m.append(nil)[1:]...)
				}
			case 1:
				if q, err := decodeQueue(9, value); err == nil {
					again = q.append(nil)
				}
			case 2:
				if p, err := decodePartition(8, value); err == nil {
					again = p.append(nil)
				}
			case 3:
				if tail, last, err := decodeTail(value); err == nil {
					again = appendTail(tail, last)
				}
			case 4:
				if h, err := decodeHeads(value); err == nil {
					again = h.append()
				}
			case 5:
				if r, err := decodeRemoved(value); err == nil {
					again = appendRemoved(r)
				}
			case 6:
				if d, err := decodeDropped(value); err == nil {
					again = appendDropped(d)
				}
			case 7:
				if windows, err := decodeHidden(value); err == nil {
					again = appendHidden(windows)
				}
			case 8:
				if l, err := decodeLost(nil, make([]byte, 16), value); err == nil {
					again = l.append()
				}
			case 9:
				if p, err := decodeDedupMarker(value); err == nil {
					again = p.append()
				}
			}
		})

		if !bytes.Equal(again, value) {
			t.Errorf("kind %d: %x is read, and written as %x", kind%10, value, again)
		}
	})
}

const minRecordBytes = 1 + 16 + 1 + 1 // flags, message ID, lengths of an empty transaction ID and payload

// FuzzPushRecords checks that decodePush finds every record of a push, gives each record a positive
// weight, and allocates little. Every node decodes whatever the raft log contains, so no input may
// cause a panic.
func FuzzPushRecords(f *testing.F) {
	block := segment.AppendMessage(nil, segment.Message{ID: [16]byte{1}, TxID: []byte("t"), Payload: []byte("42.00")})
	block = segment.AppendMessage(block, segment.Message{
		ID: [16]byte{2}, Trace: make([]byte, 16), Producer: []byte("p"),
	})
	good := command.Push{
		Queues:  []command.PushQueue{{Name: "q"}},
		Appends: []command.PushAppend{{Partition: "p", Count: 2, Block: block}},
	}

	f.Add(good.Append(nil))
	good.Appends[0].Count = 3 // the block has only 2 records
	f.Add(good.Append(nil))
	good.Appends[0].Count, good.Appends[0].Block = 1<<16, bytes.Repeat([]byte{0xff}, 1<<16)
	f.Add(good.Append(nil))

	f.Fuzz(func(t *testing.T, body []byte) {
		var p *pushEffect
		var err error
		hostile.Bounded(t, len(body), 128, func() { p, err = decodePush(body) })
		if err != nil {
			return
		}

		for i, a := range p.appends {
			if len(a.records) != a.Count || a.Count > len(a.Block)/minRecordBytes {
				t.Errorf("append %d: %d records of %d in %d bytes", i, len(a.records), a.Count, len(a.Block))
			}
			for k, r := range a.records {
				if r.weight <= 0 {
					t.Errorf("append %d, record %d weighs %d", i, k, r.weight)
				}
			}
		}
	})
}
