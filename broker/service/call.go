package service

import (
	"context"
	"fmt"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/protocol"
	"queen/internal/base/logline"
	"queen/stages/record"
)

// Request describes a request before its body is read.
type Request struct {
	// Size is the size of the body in bytes as the client has declared it, or -1 if it is unknown.
	Size int64
	// Compressed says that the whole body is compressed, so Size says little about its cost.
	Compressed bool
	// Stores says that the request may carry data to store. Only then does a body of up to 16 KiB
	// count against the tenant's bytes per second.
	Stores bool
	// Throttle makes Begin wait while the tenant is over a rate quota, instead of failing at once.
	// Size must be known, and counts against the bytes per second at once. Without Throttle, the
	// body counts when the listener calls AdmitBody.
	Throttle bool
	// Stateless says that the request does not need the replicated state. It is then served while
	// the node is still starting, without quotas.
	Stateless bool
}

// Call is one request of a Client, in any protocol. It holds the request's shares of the memory
// budgets and its reservation in the storage quota. A Call is not safe for concurrent use. Pass the
// errors of its methods to AsError.
type Call struct {
	holder
	service *Service
	ctx     context.Context
	client  Client
	quota   *quotaUse // nil if no quotas apply

	// used is how many bytes of the budget for bodies a frame uses (ReadFrame). The call's share
	// may be larger.
	used         int64
	decompressed int64         // bytes that DecompressBatch has produced
	compared     int64         // bytes that FindBatch has counted
	idle         time.Duration // see Idle
}

// Begin starts a request, which lasts at most as long as ctx. It fails with no_leader if the node
// is still starting, with an error of Client.ResolveTenant, or with rate_limited if the tenant is
// over a rate quota. After success, the caller must call End.
func (s *Service) Begin(ctx context.Context, client Client, req Request) (*Call, error) {
	ready := s.Ready()
	if !ready && !req.Stateless {
		return nil, StartingError()
	}
	if err := client.ResolveTenant(); err != nil {
		return nil, err
	}

	c := &Call{
		holder:  holder{tenantID: client.Tenant, operator: client.Operator, conn: client.Conn},
		service: s,
		ctx:     ctx,
		client:  client,
	}

	if s.opts.Quotas == nil || client.Operator || !ready {
		return c, nil
	}
	if err := c.admitRequest(req); err != nil {
		return nil, err
	}
	return c, nil
}

// End releases the memory of the call, and its reservation in the storage quota.
func (c *Call) End() {
	c.ReleaseMemory()
	c.quota.finish()
}

// ReleaseMemory releases the memory that the call holds in all budgets.
func (c *Call) ReleaseMemory() {
	s := c.service
	s.bodies.release(&c.holder)
	s.responses.release(&c.holder)
	s.writeBuffers.release(&c.holder)
	s.waiting.release(&c.holder)
}

// Context returns the context that was given to Begin.
func (c *Call) Context() context.Context { return c.ctx }

// Tenant returns the caller's tenant.
func (c *Call) Tenant() record.TenantID { return c.tenantID }

// Log returns a logger that names the caller.
func (c *Call) Log() *zerolog.Logger { return c.client.Logger(c.service.opts.Log) }

// LogChange starts the audit line of a change that the caller has made.
func (c *Call) LogChange() *zerolog.Event { return logline.Audit(c.Log()) }

// Subject returns Principal.Subject.
func (c *Call) Subject() string { return c.client.Subject }

// Idle returns how long the call has waited for new records in long polls.
func (c *Call) Idle() time.Duration { return c.idle }

// Queues returns the queues to which the caller is limited, or nil.
func (c *Call) Queues() *QueueSet { return c.client.Queues }

// Require fails with forbidden unless the caller has an access level in its whole tenant. So a
// request that knows nothing of Principal.Queues is denied to a caller that is limited by it.
func (c *Call) Require(level Access) error {
	if c.client.Queues != nil {
		return LimitedTokenError()
	}
	return c.RequireIn(level)
}

// RequireIn fails with forbidden unless the caller has an access level in these queues. Without
// queues it checks only the level, and the request must check each queue that it goes on to use.
func (c *Call) RequireIn(level Access, queues ...string) error {
	if !c.client.Allows(level) {
		return c.client.LevelError(level, fmt.Sprintf("this request needs %s access", level))
	}

	for _, queue := range queues {
		if !c.client.Queues.Has(queue) {
			return Errorf(protocol.CodeForbidden, "the token's list of queues does not include %.255q", queue)
		}
	}
	return nil
}

// CatchUp waits, for at most a second, until this node has applied everything that the client may
// have seen on other nodes.
func (c *Call) CatchUp() error {
	ctx, cancel := context.WithTimeout(c.ctx, time.Second)
	defer cancel()
	return c.service.opts.Broker.CatchUp(ctx)
}

// NewID returns a UUIDv7 that is greater than every earlier id of this node.
func (c *Call) NewID() ([16]byte, error) {
	ids, err := c.service.ids.generate(1)
	if err != nil {
		return [16]byte{}, err
	}
	return ids.at(0, 0), nil
}
