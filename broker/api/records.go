package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/broker/kafka/envelope"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/service"
	"queen/broker/state"
	"queen/stages/record"
)

// recordRange is a range of offsets in a partition.
type recordRange struct {
	partition record.PartitionID
	from, end int64 // end is exclusive
}

// maxReadBytes is about how many bytes of appends readRange reads at once. An append is the records
// that one push wrote to one partition.
const maxReadBytes = 1 << 20

// visitFunc gets one record as it is stored, with the header of its append. m is valid until the
// function returns.
type visitFunc func(h *record.Header, offset int64, m segment.Message) error

// errStopReading ends a read early. It is not returned to the caller of readRange.
var errStopReading = errors.New("stop reading")

// readRange visits the records of a range, all of which must be in the view. ts is at or before the
// timestamp of the first record; 0 means unknown.
func (s *server) readRange(
	r *Request, view segment.View, rng recordRange, ts record.Micros, visit visitFunc,
) error {
	if ts == 0 {
		h, _, err := view.Find(rng.partition, rng.from)
		if err != nil {
			return err
		}
		ts = h.TS
	}

	var batch []record.Header
	next, size := rng.from, 0
	for h, err := range view.Appends(rng.partition, ts, rng.from) {
		if err != nil {
			return err
		}
		if h.Base > next {
			break
		}

		batch = append(batch, h)
		next = h.Base + int64(h.Count)
		size += int(h.Ref.Len)
		if next < rng.end && size < maxReadBytes {
			continue
		}

		err := s.readAppends(r, view, batch, rng.from, func(h *record.Header, offset int64, m segment.Message) error {
			if offset >= rng.end {
				return errStopReading
			}
			return visit(h, offset, m)
		})
		if errors.Is(err, errStopReading) {
			return nil
		}
		if err != nil || next >= rng.end {
			return err
		}
		batch, size = batch[:0], 0
	}

	return fmt.Errorf("offset %d of partition %d: %w", next, rng.partition, record.ErrStaleRef)
}

// readAppends reserves the memory for some appends and reads their records from an offset on.
func (s *server) readAppends(
	r *Request, view segment.View, appends []record.Header, from int64, visit visitFunc,
) error {
	if err := r.Call.ReserveRead(r.Context(), appends); err != nil {
		return err
	}
	return view.ReadFrom(r.Context(), appends, from, visit)
}

// plainPayload returns a stored payload as its producer sent it, given the flags of its append. The
// result is valid until scratch is used again.
func (s *server) plainPayload(
	queue *state.QueueConfig, flags uint32, stored []byte, scratch *encryption.Scratch,
) ([]byte, error) {
	switch {
	case len(stored) == 0:
		return []byte("null"), nil
	case flags&record.FlagEncrypted == 0:
		return stored, nil
	}
	plain, ok := s.shared.Key.Decrypt(stored, scratch)
	if !ok {
		return nil, wrongKey(queue)
	}
	return plain, nil
}

func wrongKey(queue *state.QueueConfig) error {
	return service.Errorf(protocol.CodeEncryption,
		"queue %q is encrypted with key %s, which this node does not have: set QUEEN_ENCRYPTION_KEY to that key",
		queue.Name, queue.Key)
}

// writeData writes the field "data" of a message, which is what the producer sent: the payload, or the
// JSON value of a Kafka record. The rest of a Kafka record follows in the field "kafka". flags are those of
// the message's append.
func (s *stream) writeData(payload []byte, flags uint32) {
	e, isEnvelope := envelope.Parse(payload, flags)
	if !isEnvelope {
		s.writeField("data", payload)
		return
	}

	if e.JSON == nil {
		s.writeField("data", []byte("null"))
	} else {
		s.writeField("data", e.JSON)
	}
	rest := e.Rest()
	s.writeField("kafka", rest[:]...)
}

// writeField writes a comma and a field, whose JSON value is given in pieces.
func (s *stream) writeField(name string, value ...[]byte) {
	s.buf = append(append(append(s.buf, `,"`...), name...), `":`...)
	for _, piece := range value {
		s.writeChunked(piece)
	}
}

// writeWithPayload writes the struct v as a JSON object. It adds the fields of writeData, and the
// unchanged payload in the field "payload".
func (s *stream) writeWithPayload(v any, payload []byte, flags uint32) (err error) {
	if s.buf, err = AppendJSON(s.buf, v); err != nil {
		return err
	}
	s.buf = s.buf[:len(s.buf)-1]
	s.writeData(payload, flags)
	s.writeField("payload", payload)
	s.buf = append(s.buf, '}')
	return s.err
}

// optionalText returns nil for an empty text.
func optionalText(b []byte) *protocol.Text {
	if len(b) == 0 {
		return nil
	}
	return new(protocol.Text(b))
}

// commandTimeout is how long a command of a consumer may wait until it is applied.
const commandTimeout = 30 * time.Second

// catchUp waits until this node has applied everything that the client may have seen on other
// nodes.
func (s *server) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return s.opts.Broker.CatchUp(ctx)
}

// readCurrent reads the state after Call.CatchUp. Without a leader, the read shows what this node
// has applied.
func (s *server) readCurrent(r *Request, fn func(*state.Reader) error) error {
	_ = r.Call.CatchUp()
	return s.opts.Broker.State().Read(fn)
}

// ScanCurrent is like readCurrent, but waits for the caller's turn. It is for a read that visits
// all queues of the caller.
func (r *Request) ScanCurrent(fn func(*state.Reader) error) error {
	_ = r.Call.CatchUp()
	return r.server.opts.Broker.State().ReadInTurn(r.Context(), r.Call.Tenant(), fn)
}

// QueueCount returns the number of the caller's queues, or 0 if the state has failed.
func (r *Request) QueueCount() (n int) {
	_ = r.server.opts.Broker.State().Read(func(rd *state.Reader) error {
		n = rd.QueueCount(r.Call.Tenant())
		return nil
	})
	return n
}
