package service

import (
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/base/shell"
)

// By default, a push, a new timer or a pop creates its queue. With Options.NoAutoCreate, a mistyped
// name or a client of a deleted queue must create nothing. That takes two checks:
//   - The node looks for the queues before it proposes, so a refused request adds nothing to the log.
//   - A delete may still come first in the log. Apply reads no setting, so the command has NoCreate.
//     Such a push is then stale, and the first check refuses it when it is prepared again.

// UnknownQueueError says that nothing was stored, because a queue does not exist and may not be
// created automatically. AsError gives it the code not_found.
type UnknownQueueError struct{ Queue string }

func (e *UnknownQueueError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the *Error for the client.
func (e *UnknownQueueError) Unwrap() error {
	return Errorf(protocol.CodeNotFound, "queue %q does not exist, and QUEEN_AUTO_CREATE_QUEUES is false: "+
		"check the name, or run `queen queue create %s`", e.Queue, shell.Quote(e.Queue))
}

// AutoCreates reports whether a request may create a queue merely by using its name.
func (s *Service) AutoCreates() bool { return !s.opts.NoAutoCreate }

// checkQueues returns an *UnknownQueueError if one of these queues does not exist and may not be
// created. Another node may have just created the queue, so checkQueues catches up first. If it
// cannot, it returns an error after which clients try again.
func (c *Call) checkQueues(names ...string) error {
	unknown, err := c.findUnknown(names...)
	if unknown == "" || err != nil {
		return err
	}

	if err := c.CatchUp(); err != nil {
		return err
	}
	unknown, err = c.findUnknown(names...)
	if unknown == "" || err != nil {
		return err
	}
	return &UnknownQueueError{Queue: unknown}
}

// findUnknown returns the first queue that this node does not have and may not create, or "".
func (c *Call) findUnknown(names ...string) (unknown string, err error) {
	if c.service.AutoCreates() || len(names) == 0 {
		return "", nil
	}
	err = c.service.opts.Broker.State().Read(func(rd *state.Reader) error {
		for _, name := range names {
			if _, exists := rd.Queue(c.tenantID, name); !exists {
				unknown = name
				break
			}
		}
		return nil
	})
	return unknown, err
}
