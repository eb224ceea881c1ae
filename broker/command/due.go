package command

import (
	"encoding/binary"
	"math"

	"queen/broker/command/wire"
	"queen/broker/kv"
	"queen/broker/timer"
	"queen/stages/record"
)

// MaxFiredTimers limits the timers of one fire command.
const MaxFiredTimers = 1024

// Fire pushes the records of timers that are due. In cluster versions before BoundedWorkVersion,
// the body is empty, and every node searches for the due timers itself.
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

// Expire removes the listed KV documents, except for any document that has not expired.
type Expire struct{ Documents []kv.DocumentID }

// Append appends the encoded body.
func (e Expire) Append(dst []byte) []byte {
	for _, id := range e.Documents {
		dst = wire.AppendBytes(dst, id)
	}
	return dst
}

// DecodeExpire decodes a body.
func DecodeExpire(body []byte) (e Expire, err error) {
	r := wire.NewReader(body)
	for r.Len() > 0 && r.Err() == nil && len(e.Documents) < kv.MaxSweep {
		e.Documents = append(e.Documents, r.Bytes())
	}
	return e, endBody(r, KindExpire)
}
