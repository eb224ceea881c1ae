package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/quota"
	"queen/broker/state"
)

// Client is an authenticated connection that speaks another protocol than HTTP. The owner of the
// connection must close it when the credentials lapse.
type Client struct {
	Principal
	// Operator is false for the holder of an API key. Quotas and a tenant's share of each limit
	// apply only then.
	Operator bool
	Address  string // host:port, for the log
	Conn     Conn
}

// Call is one request of a Client. It has the same access levels, quotas, memory budgets and limits
// as an HTTP request, and shares them with all HTTP requests. A Call is not safe for concurrent
// use. Pass the errors of its methods to AsError.
type Call struct {
	server  *server
	ctx     context.Context
	address string
	// used is how many bytes of the budget for bodies the call uses. Its share may be larger.
	used         int64
	decompressed int64 // bytes
}

// Begin starts a request with a body of size bytes. If the tenant is over a rate quota, Begin waits
// until the quota allows the request, or fails when the node stops. stores says whether the request
// carries data to store. Only then does a small body count against the bytes per second. The caller
// must call End.
//
// Nothing is read from the connection during the wait, so nobody notices if the client leaves, and
// abandoned connections could use up the tenant's share. So Begin also fails if the wait would
// exceed maxDebt. It still waits for a second, which slows down a client that reconnects at once.
func (h *Handler) Begin(ctx context.Context, client Client, size int, stores bool) (*Call, error) {
	if !h.ready() {
		return nil, errStarting()
	}
	c := &caller{Principal: client.Principal, operator: client.Operator}
	if denied := c.resolveTenant(); denied != nil {
		return nil, denied.err
	}
	ctx = context.WithValue(WithConn(WithPrincipal(ctx, c.Principal), client.Conn), callerKey{}, c)
	call := &Call{server: h.server, ctx: ctx, address: client.Address}
	if h.opts.Quotas == nil || c.operator {
		return call, nil
	}
	use := &quotaUse{limits: c.Quotas, declaredBytes: int64(size)}
	if !stores {
		use.freeBytes = smallBody
	}
	c.quota = use
	for waited := time.Duration(0); ; {
		use.tenant = h.opts.Quotas.Tenant(c.tenantID)
		err := use.tenant.AdmitRequest(use.limits, use.declaredBytes > use.freeBytes)
		overRate, ok := errors.AsType[*quota.RateError](err)
		if !ok {
			use.chargeUpTo(use.declaredBytes)
			return call, err
		}
		if waited >= time.Second && waited+overRate.RetryAfter > maxDebt {
			return nil, quotaError(err)
		}
		pause := min(overRate.RetryAfter, time.Second)
		waited += pause
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-h.opts.Stop:
			return nil, quotaError(err)
		}
	}
}

// End releases the memory of the call, and its reservation in the storage quota.
func (c *Call) End() {
	c.server.releaseMemory(c.ctx)
	quotaOf(c.ctx).finish(c.ctx)
}

// AsError returns what a client is told about an error of a Call.
func AsError(err error) *Error { return asError(err) }

// OutcomeUnknown reports whether the request may have changed something although it failed.
func (e *Error) OutcomeUnknown() bool { return e.Code == codeOutcomeUnknown || e.Code == codeInternal }

// Denied reports whether the caller lacks an access level.
func (e *Error) Denied() bool { return e.Code == codeForbidden }

// NoLeader reports whether the client should try another node.
func (e *Error) NoLeader() bool { return e.Code == codeNoLeader || e.Code == codeTimeout }

// Context returns a context that ends with the context given to Begin.
func (c *Call) Context() context.Context { return c.ctx }

// Tenant returns the caller's tenant.
func (c *Call) Tenant() [16]byte { return callerOf(c.ctx).tenantID }

// Log returns a logger that names the caller.
func (c *Call) Log() *zerolog.Logger { return c.server.logForCaller(c.ctx, c.address) }

// Require fails unless the caller has an access level.
func (c *Call) Require(level Access) error {
	if !callerOf(c.ctx).Allows(level) {
		return newError(codeForbidden, fmt.Sprintf("this request needs %s access", level))
	}
	return nil
}

// ReadBody reads the body of size bytes. A body of up to 1 MiB waits for its memory, and for room
// bytes more. Decompress and Grow use that room first, so that a request whose body was admitted
// rarely fails for lack of memory.
func (c *Call) ReadBody(in io.Reader, size, room int) (body []byte, err error) {
	s := c.server
	c.used = int64(size)
	if size > maxPrealloc {
		body, err = s.readAll(c.ctx, io.LimitReader(in, c.used), c.used, 0)
		if err == nil && len(body) < size {
			err = io.ErrUnexpectedEOF
		}
		return body, err
	}
	if total := int64(size + room); total > smallBody && !s.bodies.acquire(c.ctx, total) {
		return nil, s.bodies.exhausted("request bodies")
	}
	body = s.buffers.getBounded(size)[:size]
	n, err := io.ReadFull(in, body)
	quotaOf(c.ctx).noteBody(n)
	return body, err
}

// Reserve counts n more bytes against the budget for bodies, until the call ends or waits for
// records.
func (c *Call) Reserve(n int) error {
	total := c.used + int64(n)
	if total > smallBody && !c.server.bodies.grow(c.ctx, total) {
		return c.server.bodies.exhausted("request bodies")
	}
	c.used = total
	return nil
}

// ReleaseBody releases the call's share of the budget for bodies, before a long wait.
func (c *Call) ReleaseBody() {
	c.server.bodies.release(c.ctx)
	c.used = 0
}

// ReserveStorage reserves size bytes of the tenant's storage quota until the call ends. It fails if
// the tenant is over that quota, or may store nothing.
func (c *Call) ReserveStorage(size int) error {
	if err := c.server.checkStorage(c.ctx); err != nil {
		return err
	}
	return quotaOf(c.ctx).reserve(c.ctx, int64(size))
}

// Grow returns b with room for n more bytes, and reserves the memory. b must be nil or a result of
// Grow. After an error, b is unchanged.
func (c *Call) Grow(b []byte, n int) ([]byte, error) {
	grown, err := c.server.growBuffer(c.ctx, b, n, c.used-int64(cap(b)))
	c.used += int64(cap(grown) - cap(b))
	return grown, err
}

// Recycle offers a result of ReadBody or Grow for reuse. The caller must keep no reference to it.
func (c *Call) Recycle(b []byte) { c.server.buffers.put(b) }

// Decompress passes the decompressed bytes to use, which must not keep them. encoding is "gzip",
// "snappy", "lz4" or "zstd". Once a call has decompressed as much as the body limit, Decompress
// fails. It also fails if the tenant is far over its bytes per second. It must not be called again
// after an error.
func (c *Call) Decompress(encoding string, compressed []byte, use func([]byte) error) error {
	s := c.server
	if c.decompressed >= s.opts.MaxBody {
		return s.bodyTooLarge()
	}
	plain, err := s.decompress(c.ctx, encoding, compressed, c.used)
	if err != nil {
		return err
	}
	c.decompressed += int64(len(plain))
	quotaOf(c.ctx).chargeUpTo(c.decompressed)
	c.used += int64(len(plain))
	err = use(plain)
	c.used -= int64(len(plain))
	s.buffers.put(plain)
	return err
}

// ReserveResponse waits for size bytes of the budget for responses. Call it before the response is
// built, because a call that waits has no share of that budget.
func (c *Call) ReserveResponse(size int) error { return c.server.reserveResponse(c.ctx, size) }

// HoldResponse sets the memory in bytes that the call holds while it writes a finished response. It
// fails at once if that memory is not free.
func (c *Call) HoldResponse(size int) error {
	s := c.server
	s.responses.shrink(c.ctx, s.responseShare(size))
	if !s.responses.grow(c.ctx, s.responseShare(size)) {
		return s.responses.exhausted("responses")
	}
	return nil
}

// CatchUp waits, for at most a second, until this node has applied everything that the client may
// have seen on other nodes.
func (c *Call) CatchUp() error {
	ctx, cancel := context.WithTimeout(c.ctx, time.Second)
	defer cancel()
	return c.server.catchUp(ctx)
}

// LookUp calls lookUp for 0 to n-1, each time with a new view of the state. Many lookups take turns
// with those of other tenants. The function lookUp must keep to the caller's tenant.
func (c *Call) LookUp(n int, lookUp func(rd *state.Reader, i int) error) error {
	return c.server.lookUpAll(c.ctx, n, func(i int) error {
		return c.server.opts.Broker.State().Read(func(rd *state.Reader) error { return lookUp(rd, i) })
	})
}

// GroupMemory is the memory of one Kafka group's members, which outlive their requests.
type GroupMemory struct {
	budget *memoryBudget
	owner  context.Context
}

// NewGroupMemory returns an empty share for a group of the caller's tenant. A share can last for
// days, so even an operator's groups may take only a tenant's part of the budget.
func (c *Call) NewGroupMemory() GroupMemory {
	owner := context.WithValue(context.Background(), callerKey{}, &caller{tenantID: c.Tenant()})
	return GroupMemory{budget: c.server.kafkaGroups, owner: owner}
}

// Resize sets the share to size bytes. It fails at once if the share must grow and does not fit.
func (m GroupMemory) Resize(size int) error {
	m.budget.shrink(m.owner, int64(size))
	if !m.budget.tryGrow(m.owner, int64(size)) {
		return newError(codeOverloaded, "the members of this tenant's Kafka groups have used up their memory: "+
			"stop some consumers, or raise QUEEN_BODY_MEMORY_MB")
	}
	return nil
}
