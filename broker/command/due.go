package command

import (
	"encoding/binary"
	"math"

	"queen/broker/state/consume"
	"queen/broker/state/kv"
	"queen/broker/state/timer"
	"queen/broker/wire"
	"queen/stages/record"
)

// MaxFiredTimers limits the timers of one fire command.
const MaxFiredTimers = 1024

// Fire pushes the records of timers that are due.
type Fire struct{ Timers []DueTimer }

// DueTimer names a timer. A timer that has since been cancelled or rescheduled does not fire.
type DueTimer struct {
	Queue record.QueueID
	timer.Position
}

// Append appends the encoded body.
func (f Fire) Append(dst []byte) []byte {
	for _, t := range f.Timers {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(t.Queue)), uint64(t.Due))
		dst = wire.AppendString(dst, t.Key)
	}
	return dst
}

// DecodeFire decodes a body.
func DecodeFire(body []byte) (f Fire, err error) {
	r := wire.NewReader(body)
	for r.Len() > 0 && r.Err() == nil && len(f.Timers) < MaxFiredTimers {
		f.Timers = append(f.Timers, DueTimer{
			Queue:    record.QueueID(r.Uvarint()),
			Position: timer.Position{Due: record.Micros(r.Bounded(1, math.MaxInt64)), Key: r.String()},
		})
	}
	return f, endBody(r, KindFire)
}

// Limits of one expire command.
const (
	MaxExpiredGroups  = 64
	MaxExpiredLetters = 512
)

// Expire removes the listed KV documents, consumer groups and dead letters, except for those that
// have not expired.
type Expire struct {
	Documents   []kv.DocumentID
	Groups      []QueueGroup
	DeadLetters []consume.LetterID
}

// QueueGroup names a consumer group of a queue.
type QueueGroup struct {
	Queue record.QueueID
	Group string
}

// IsCleanup reports whether the command names a group or a dead letter.
func (e Expire) IsCleanup() bool { return len(e.Groups)+len(e.DeadLetters) > 0 }

// Append appends the encoded body.
func (e Expire) Append(dst []byte) []byte {
	for _, id := range e.Documents {
		dst = wire.AppendBytes(dst, id)
	}
	if !e.IsCleanup() {
		return dst
	}

	dst = wire.AppendBytes(dst, nil) // an empty ID ends the documents
	dst = binary.AppendUvarint(dst, uint64(len(e.Groups)))
	for _, g := range e.Groups {
		dst = wire.AppendString(binary.AppendUvarint(dst, uint64(g.Queue)), g.Group)
	}

	dst = binary.AppendUvarint(dst, uint64(len(e.DeadLetters)))
	for _, id := range e.DeadLetters {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(id.Queue)), id.Sequence)
	}
	return dst
}

// DecodeExpire decodes a body.
func DecodeExpire(body []byte) (e Expire, err error) {
	r := wire.NewReader(body)
	for r.Len() > 0 && r.Err() == nil {
		id := r.Bytes()
		if len(id) == 0 {
			e.readCleanup(r)
			break
		}
		if len(e.Documents) == kv.MaxSweep {
			r.Failf("more than %d documents", kv.MaxSweep)
		}
		e.Documents = append(e.Documents, id)
	}
	return e, endBody(r, KindExpire)
}

func (e *Expire) readCleanup(r *wire.Reader) {
	for n := r.Bounded(0, MaxExpiredGroups); n > 0 && r.Err() == nil; n-- {
		e.Groups = append(e.Groups, QueueGroup{Queue: record.QueueID(r.Uvarint()), Group: r.String()})
	}
	for n := r.Bounded(0, MaxExpiredLetters); n > 0 && r.Err() == nil; n-- {
		id := consume.LetterID{Queue: record.QueueID(r.Uvarint()), Sequence: r.Uvarint()}
		e.DeadLetters = append(e.DeadLetters, id)
	}
	if !e.IsCleanup() {
		r.Failf("no group or dead letter follows the documents")
	}
}
