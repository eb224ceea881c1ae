package api

import (
	"cmp"
	"context"
	"fmt"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/stages/record"
)

// Apply copies a message from the log to make its dead letter, and never skips what it cannot read.
// A dead letter of a message without a good copy would therefore stop apply on all nodes. So an ack
// may store a dead letter only if the proposing node has just read the message.

// maxCheckedBytes limits the bytes of the appends that one request reads for its dead letters. It is
// four times what a raft entry may copy.
const maxCheckedBytes = 256 << 20

// letterCheck reads the messages of one request's acks.
type letterCheck struct {
	server *server
	call   *service.Call
	bytes  int64

	// These fields describe the partition of the current acks.
	partition state.Partition
	view      segment.View
	givenUp   retention.GivenUp
	last      retention.Append // the append that was read last
	lastErr   error            // the result of that read
}

// forbidUnreadableLetters sets NoDeadLetter in each ack whose message this node cannot read. It
// returns the first reason, or nil if it has changed no ack.
func (s *server) forbidUnreadableLetters(
	ctx context.Context, call *service.Call, cursors []command.CursorAcks,
) (reason error) {
	defer call.ShrinkResponse(0)

	check := letterCheck{server: s, call: call}
	for _, c := range cursors {
		for i := range c.Acks {
			a := &c.Acks[i]
			if !a.MayStoreDeadLetter() {
				continue
			}
			if err := check.read(ctx, c.Partition, a.Offset); err != nil {
				a.NoDeadLetter = true
				a.Error = ""
				reason = cmp.Or(reason, err)
			}
		}
	}
	return reason
}

// read returns nil if the record at an offset is readable, or if apply would not read the record.
func (c *letterCheck) read(ctx context.Context, id record.PartitionID, offset int64) error {
	if c.partition.ID != id {
		if exists, err := c.locate(id); !exists || err != nil {
			return err
		}
	}

	switch {
	case offset < c.partition.Start || c.givenUp.Has(id, offset):
		return nil
	case c.last.Partition == id && c.last.Base <= offset && offset < c.last.End:
		return c.lastErr
	case c.bytes >= maxCheckedBytes:
		return service.NewError(protocol.CodeTooLarge,
			"the failed messages of the request are too large together: send fewer per call")
	}

	h, found, err := c.view.Find(id, offset)
	if err != nil || !found {
		return cmp.Or(err, fmt.Errorf("offset %d of partition %d: %w", offset, id, record.ErrStaleRef))
	}

	c.bytes += int64(h.PlainSize())
	c.last = retention.AppendOf(h)
	appends := []record.Header{h}
	c.lastErr = c.call.ReserveRead(ctx, appends)
	if c.lastErr == nil {
		c.lastErr = c.view.Read(ctx, appends, func(*record.Header, int64, segment.Message) error { return nil })
	}
	return c.lastErr
}

func (c *letterCheck) locate(id record.PartitionID) (exists bool, err error) {
	err = c.server.opts.Broker.State().Read(func(rd *state.Reader) error {
		var at state.Location
		at, exists = rd.Locate(c.call.Tenant(), id)
		if exists {
			c.partition = at.Partition
			c.view = rd.Segments(at.Queue.ID)
			c.givenUp = rd.Removed(at.Queue.ID).GivenUp
		}
		return nil
	})
	return exists, err
}
