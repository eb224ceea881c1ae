package command_test

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"testing"

	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/internal/testutil/hostile"
	"queen/stages/record"
)

func checksum(b []byte) []byte {
	return binary.BigEndian.AppendUint32(nil, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}

const commandHead = 36 // bytes before the body

// fixChecksums corrects the checksums of an entry's commands, because the fuzzer would not guess
// them. It stops at the first command whose length exceeds the entry.
func fixChecksums(entry []byte) []byte {
	out := bytes.Clone(entry)
	for at := 1; len(out)-at >= commandHead; {
		n := int(binary.BigEndian.Uint32(out[at+4:]))
		if n > len(out)-at-commandHead {
			break
		}
		body := out[at+commandHead:][:n]
		copy(out[at+commandHead-4:], checksum(append(bytes.Clone(out[at:at+commandHead-4]), body...)))
		at += commandHead + n
	}
	return out
}

// FuzzDecode checks that an accepted entry encodes back to the same bytes, and is rejected once a
// bit is flipped. Decoding may allocate only a few times the size of the entry.
func FuzzDecode(f *testing.F) {
	f.Add(exampleEntry(), uint32(0))
	f.Add([]byte{1}, uint32(3))

	f.Fuzz(func(t *testing.T, entry []byte, bit uint32) {
		if commands, err := command.Decode(entry); err == nil {
			checkEncodesTo(t, commands, entry)
		}

		entry = fixChecksums(entry)
		var commands []command.Command
		var err error
		hostile.Bounded(t, len(entry), 8, func() { commands, err = command.Decode(entry) })
		if err != nil {
			return
		}
		checkEncodesTo(t, commands, entry)

		bad := hostile.Flip(entry, bit)
		if len(commands) > 0 || bad[0] != entry[0] { // an entry without commands consists of its version byte
			if c, err := command.Decode(bad); err == nil {
				t.Fatalf("%x with bit %d changed is accepted as %+v", entry, bit, c)
			}
		}
	})
}

func checkEncodesTo(t *testing.T, commands []command.Command, entry []byte) {
	t.Helper()
	again := command.AppendEntry(nil)
	for _, c := range commands {
		again = command.AppendCommand(again, c)
	}
	if !bytes.Equal(again, entry) {
		t.Fatalf("accepted %x, which encodes back to %x", entry, again)
	}
}

// FuzzBodies checks that an accepted body encodes back to the same bytes, and that this allocates
// at most 64 times the size of the body. No bits are flipped, because a body has no checksum of its
// own.
func FuzzBodies(f *testing.F) {
	f.Add(byte(0), examplePush().Append(nil))
	f.Add(byte(1), exampleKV().Append(nil))
	f.Add(byte(2), exampleConfigure().Append(nil))
	f.Add(byte(3), exampleRetain().Append(nil))
	f.Add(byte(4), exampleDelete().Append(nil))
	acks := []command.CursorAcks{{Group: "g", Partition: 3, Acks: []consume.Ack{{Offset: 4, Status: 2, Error: "e"}}}}
	f.Add(byte(5), command.Pop{Pop: consume.Pop{Group: "g", Start: -1, Batch: 9, Partitions: 2}}.Append(nil))
	f.Add(byte(5), command.Pop{NoCreate: true, Pop: consume.Pop{Batch: 9, Partitions: 2}}.Append(nil))
	f.Add(byte(0), append(examplePush().Append(nil), 1)) // NoCreate
	f.Add(byte(6), command.Ack{Cursors: acks}.Append(nil))
	f.Add(byte(7), command.Lease{ID: consume.LeaseID{1}, Duration: 7}.Append(nil))
	f.Add(byte(8), command.Group{Queue: "q", Group: "g", Partition: "p", To: 8}.Append(nil))
	f.Add(byte(9), command.Transaction{
		Push:        examplePush().Append(nil),
		Timers:      []command.TimerOp{{Queue: "q", Key: "k", Delay: 5, Append: 1}},
		Acks:        acks,
		Leases:      []consume.LeaseID{{1}},
		DeadLetters: []consume.LetterID{{Queue: 1, Sequence: 2}},
		Addressee:   "g",
	}.Append(nil))
	f.Add(byte(1), command.KV{Ops: exampleKV().Ops, Scan: 7}.Append(nil))
	f.Add(byte(10), []byte("\x01\x09\x01k"))
	f.Add(byte(11), []byte("\x02id"))
	f.Add(byte(11), command.Expire{
		Groups:      []command.QueueGroup{{Queue: 1, Group: "g"}},
		DeadLetters: []consume.LetterID{{Queue: 1, Sequence: 2}},
	}.Append(nil))
	f.Add(byte(12), append(command.KeepAlive{Group: "g", Wait: 5}.Append(nil), 1, 2))
	f.Add(byte(16), command.Roster{Self: "b", Lake: "s3://l/p", Clusters: []string{"a"}}.Append(nil))
	f.Add(byte(17), command.Continue{
		Once:       true,
		Queue:      "q",
		Highest:    9,
		Partitions: []command.ContinuedPartition{{Name: "p", Gaps: record.Gaps{{To: 5}}, MaxTime: new(int64(7))}},
	}.Append(nil))
	f.Add(byte(18), command.Protect{
		Cluster: "a",
		Names:   []command.ProtectedName{{Hash: command.HashName("q"), Protections: command.ProtectEncrypted}},
	}.Append(nil))
	f.Add(byte(19), command.Exclude{Sink: "lake", Queue: "q", Abandon: true}.Append(nil))

	f.Fuzz(func(t *testing.T, kind byte, body []byte) {
		again := body
		hostile.Bounded(t, len(body), 64, func() {
			decoders := []func([]byte) []byte{
				reencode(command.DecodePush), reencode(command.DecodeKV), reencode(command.DecodeConfigure),
				reencode(command.DecodeRetain), reencode(command.DecodeDelete), reencode(command.DecodePop),
				reencode(command.DecodeAck), reencode(command.DecodeLease), reencode(command.DecodeGroup),
				reencode(command.DecodeTransaction), reencode(command.DecodeFire), reencode(command.DecodeExpire),
				reencode(command.DecodeKeepAlive), reencode(command.DecodeRebind), reencode(command.DecodeRewind),
				reencode(command.DecodeGiveUp), reencode(command.DecodeRoster), reencode(command.DecodeContinue),
				reencode(command.DecodeProtect), reencode(command.DecodeExclude),
			}
			again = decoders[int(kind)%len(decoders)](body)
		})
		if !bytes.Equal(again, body) {
			t.Fatalf("accepted %x, which encodes back to %x", body, again)
		}
	})
}

// reencode returns a function that decodes a body and encodes it again. If decode rejects the body,
// the function returns the body unchanged.
func reencode[T interface{ Append([]byte) []byte }](decode func([]byte) (T, error)) func([]byte) []byte {
	return func(body []byte) []byte {
		if decoded, err := decode(body); err == nil {
			return decoded.Append(nil)
		}
		return body
	}
}
