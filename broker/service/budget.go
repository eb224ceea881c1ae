package service

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"queen/broker/protocol"
	"queen/broker/segment"
	"queen/stages/record"
)

// By default, request bodies may take 1/32 of the process's memory, but at most 128 MiB, and at least
// twice the largest body. The fraction is small for two reasons. A push of many small records needs ten
// times the size of its body until it is stored. And Go's heap may be twice the size of the live data.
const (
	bodyMemoryDivisor    = 32
	maxDefaultBodyMemory = 128 << 20
	assumedMemory        = 2 << 30 // if Options.Memory is unknown
)

const (
	// maxLag is how far a client may fall behind in sending or reading (Conn.Lag). Beyond that, its
	// request is evicted when another request needs the memory.
	maxLag = time.Second
	// maxBudgetWait is how long a request waits for memory. The wait exceeds maxLag, so that a
	// client that has only just stalled can be evicted before the wait ends.
	maxBudgetWait = 3 * time.Second
	// evictionInterval is how often a budget looks for lagging clients while requests wait for
	// memory.
	evictionInterval = 100 * time.Millisecond
	// smallResponse is the memory in bytes up to which a response does not count against the
	// budget. The connection limit bounds the total size of small responses.
	smallResponse = 64 << 10
)

// bodyMemory returns the budget for request bodies in bytes.
func (o Options) bodyMemory() int64 {
	share := int64(min(cmp.Or(o.Memory, assumedMemory)/bodyMemoryDivisor, maxDefaultBodyMemory))
	return cmp.Or(o.BodyMemory, max(share, 2*o.MaxBody))
}

// memoryBudget limits the memory that all requests together hold for one purpose. The memory that
// one request holds is its share. A request keeps its share until its response is sent. The methods
// identify a request by the address of its holder.
//
//   - A request may use half of what the other requests leave: 50 of 100 MiB, or 30 MiB if the
//     others hold 40. So large requests cannot lock out smaller requests. The same limit applies to
//     all requests of a tenant together, so a tenant cannot lock out other tenants.
//   - A request always fits if no other request holds memory, so even a small budget serves every
//     valid request.
//   - A request that does not fit evicts requests whose clients are slow to send or read
//     (Conn.Lag), so slow clients cannot lock out fast clients. Eviction closes the connection,
//     which ends the handler's read or write at once.
//   - Only a request without a share waits, so requests cannot deadlock. The newest request is
//     admitted first, so a burst of slow clients does not delay later requests.
//   - A request's age counts from its first wait in any budget. Otherwise a slow client that has
//     waited for body memory would count as the newest when it next waits for response memory.
type memoryBudget struct {
	capacity int64
	waits    *atomic.Uint64 // the last holder.firstWait; shared by all budgets of a Service

	mu       sync.Mutex
	used     int64
	shares   map[*holder]*share
	byTenant map[record.TenantID]int64
	waiters  []*waiter // oldest first, by holder.firstWait
	polling  bool      // a call of poll is scheduled
}

// holder is a request as the budgets see it.
type holder struct {
	tenantID record.TenantID
	operator bool // as in Client
	conn     Conn // as in Client
	// firstWait numbers the requests in the order in which they first waited for a memoryBudget.
	// The number is 0 if the request has not waited.
	firstWait uint64
}

// share is what one request holds of a budget.
type share struct {
	holder *holder
	bytes  int64
}

// waiter is a request that waits for its share.
type waiter struct {
	share    *share
	bytes    int64
	admitted chan struct{}
}

func newMemoryBudget(capacity int64, waits *atomic.Uint64) *memoryBudget {
	return &memoryBudget{
		capacity: capacity,
		waits:    waits,
		shares:   map[*holder]*share{},
		byTenant: map[record.TenantID]int64{},
	}
}

// tryGrow raises the share of a request to size if that much is free, and reports whether that
// succeeded.
func (b *memoryBudget) tryGrow(h *holder, size int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.admit(b.shareOf(h), size, nil)
}

// grow is like tryGrow, but evicts lagging requests if necessary. If newer requests are waiting,
// they get the freed memory first.
func (b *memoryBudget) grow(h *holder, size int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := b.shareOf(h)
	if b.admit(s, size, nil) {
		return true
	}
	evictable := b.lagging()
	b.admitWaitersFrom(b.placeOf(s.holder), evictable)
	return b.admit(s, size, evictable)
}

// acquire is like grow. But if grow fails, acquire gives up the current share and waits for up to
// maxBudgetWait.
func (b *memoryBudget) acquire(ctx context.Context, h *holder, size int64) bool {
	if b.grow(h, size) {
		return true
	}
	b.mu.Lock()
	w := &waiter{share: b.shareOf(h), bytes: size, admitted: make(chan struct{})}
	b.resize(w.share, 0)
	if w.share.holder.firstWait == 0 {
		w.share.holder.firstWait = b.waits.Add(1)
	}
	b.waiters = slices.Insert(b.waiters, b.placeOf(w.share.holder), w)
	b.admitWaiters(nil)
	b.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, maxBudgetWait)
	defer cancel()
	select {
	case <-w.admitted:
		return true
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiters = slices.DeleteFunc(b.waiters, func(other *waiter) bool { return other == w })
	return w.share.bytes > 0
}

// shrink lowers the share of a request to size, if it is larger.
func (b *memoryBudget) shrink(h *holder, size int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s := b.shares[h]; s != nil && s.bytes > size {
		b.resize(s, size)
		b.admitWaiters(nil)
	}
}

// release frees any share that a request holds.
func (b *memoryBudget) release(h *holder) { b.shrink(h, 0) }

// heldBy returns the share of a request in bytes.
func (b *memoryBudget) heldBy(h *holder) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s := b.shares[h]; s != nil {
		return s.bytes
	}
	return 0
}

// usedBytes returns the sum of all shares.
func (b *memoryBudget) usedBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// poll evicts lagging requests, so that the waiters can have their memory. Polling is needed
// because nothing signals that a client has begun to lag.
func (b *memoryBudget) poll() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.polling = false
	b.admitWaiters(b.lagging())
}

// shareOf returns the share of a request, which may be empty. The caller holds mu.
func (b *memoryBudget) shareOf(h *holder) *share {
	if s := b.shares[h]; s != nil {
		return s
	}
	return &share{holder: h}
}

// placeOf returns the index of the first waiter that is newer than the request of h. A request that
// has never waited is the newest. The caller holds mu.
func (b *memoryBudget) placeOf(h *holder) int {
	if h.firstWait == 0 {
		return len(b.waiters)
	}
	return sort.Search(len(b.waiters), func(i int) bool {
		return b.waiters[i].share.holder.firstWait > h.firstWait
	})
}

// admitWaiters admits the waiters that fit, and schedules a poll if any remain. The caller holds
// mu.
func (b *memoryBudget) admitWaiters(evictable []*share) { b.admitWaitersFrom(0, evictable) }

// admitWaitersFrom is like admitWaiters, but skips the waiters before index first.
func (b *memoryBudget) admitWaitersFrom(first int, evictable []*share) {
	for _, w := range slices.Backward(b.waiters[first:]) {
		if b.admit(w.share, w.bytes, evictable) {
			close(w.admitted)
		}
	}
	b.waiters = slices.DeleteFunc(b.waiters, func(w *waiter) bool { return w.share.bytes > 0 })
	if len(b.waiters) > 0 && !b.polling {
		b.polling = true
		time.AfterFunc(evictionInterval, b.poll)
	}
}

// admit raises a share to size, and evicts shares from evictable until the new size fits. It
// reports whether the share was raised. A tenant never evicts the requests of a tenant that holds
// less memory. The caller holds mu.
func (b *memoryBudget) admit(s *share, size int64, evictable []*share) bool {
	if s.bytes >= size {
		return true
	}

	for _, victim := range evictable {
		if b.fits(s, size) {
			break
		}
		holdsLess := b.byTenant[victim.holder.tenantID] < b.byTenant[s.holder.tenantID]
		if victim.bytes > 0 && (s.holder.operator || !holdsLess) {
			_ = victim.holder.conn.Close() // the connection is unusable even if this fails
			b.resize(victim, 0)
		}
	}

	if !b.fits(s, size) {
		return false
	}
	b.resize(s, size)
	return true
}

// fits reports whether a share may grow to size. The caller holds mu.
func (b *memoryBudget) fits(s *share, size int64) bool {
	claimed := size
	if !s.holder.operator {
		claimed += b.byTenant[s.holder.tenantID] - s.bytes
	}
	others := b.used - s.bytes
	return others == 0 || claimed <= b.capacity-others-size
}

// resize sets the size of a share. The caller holds mu.
func (b *memoryBudget) resize(s *share, size int64) {
	tenant := s.holder.tenantID
	b.byTenant[tenant] += size - s.bytes
	if b.byTenant[tenant] == 0 {
		delete(b.byTenant, tenant)
	}
	b.used += size - s.bytes
	s.bytes = size
	if size == 0 {
		delete(b.shares, s.holder)
	} else {
		b.shares[s.holder] = s
	}
}

// lagging returns the shares that may be evicted, the largest first. The caller holds mu.
func (b *memoryBudget) lagging() (shares []*share) {
	for _, s := range b.shares {
		if s.holder.conn != nil && s.holder.conn.Lag() > maxLag {
			shares = append(shares, s)
		}
	}
	slices.SortFunc(shares, func(x, y *share) int { return cmp.Compare(y.bytes, x.bytes) })
	return shares
}

// exhausted returns the error for a request that does not fit.
func (b *memoryBudget) exhausted(purpose string) error {
	return Errorf(protocol.CodeOverloaded,
		"the %d MiB for %s are in use (QUEEN_BODY_MEMORY_MB): try again", b.capacity>>20, purpose)
}

// responseShare returns how much of the budget a response with size bytes of memory takes. The
// share is at most a quarter of the budget, because a steady load of smaller responses would
// otherwise starve a large response.
func (s *Service) responseShare(size int) int64 {
	if size <= smallResponse {
		return 0
	}
	return min(int64(size), s.responses.capacity/4)
}

// ReserveResponse makes sure that size bytes are reserved for the response. Call it before loading
// data that stays in memory while the response is written, because a call that waits has no share
// of that budget. It fails with overloaded after 3 s. Up to 64 KiB are always granted.
func (c *Call) ReserveResponse(size int) error { return c.reserveResponse(c.ctx, size) }

func (c *Call) reserveResponse(ctx context.Context, size int) error {
	s := c.service
	if share := s.responseShare(size); share > 0 && !s.responses.acquire(ctx, &c.holder, share) {
		return s.responses.exhausted("responses")
	}
	return nil
}

// ReserveRead is like ReserveResponse, for the memory that reading these appends takes. ctx limits
// the wait.
func (c *Call) ReserveRead(ctx context.Context, appends []record.Header) error {
	return c.reserveResponse(ctx, appendsMemory(appends, 0))
}

// appendMemory is the approximate memory in bytes of the header of an append that is about to be
// read.
const appendMemory = 128

// appendsMemory returns the memory in bytes that reading some appends takes. If the appends have
// fewer than total bytes, the estimate is for total bytes. It includes room to decrypt the largest
// encrypted append, and to decompress one piece of an append.
func appendsMemory(appends []record.Header, total int) int {
	var sum, largest, encrypted, piece int
	for _, h := range appends {
		sum += int(h.Ref.Len)
		largest = max(largest, int(h.Ref.Len))
		if h.Flags&record.FlagEncrypted != 0 {
			encrypted = max(encrypted, int(h.Ref.Len))
		}
		if h.Flags&record.FlagCompressed != 0 {
			piece = max(piece, min(int(h.Weight), segment.MaxPieceBytes))
		}
	}
	return segment.ReadBufferSize(max(sum, total), largest) + encrypted + piece + len(appends)*appendMemory
}

// TryReserveResponse is like ReserveResponse, but does not wait. It reports whether the memory is
// reserved.
func (c *Call) TryReserveResponse(size int) bool {
	return c.service.responses.grow(&c.holder, c.service.responseShare(size))
}

// ShrinkResponse lowers the memory that is reserved for the response to size bytes, if it is more.
func (c *Call) ShrinkResponse(size int) {
	c.service.responses.shrink(&c.holder, c.service.responseShare(size))
}

// HoldResponse sets the memory in bytes that the call holds while it writes a finished response. It
// fails at once if that memory is not free.
func (c *Call) HoldResponse(size int) error {
	c.ShrinkResponse(size)
	if !c.TryReserveResponse(size) {
		return c.service.responses.exhausted("responses")
	}
	return nil
}

// TryReserveWriteBuffer reserves size bytes for the buffer of a streamed response, if that much is
// free. A stream that gets nothing must make do with a small buffer.
func (c *Call) TryReserveWriteBuffer(size int) bool {
	return c.service.writeBuffers.tryGrow(&c.holder, int64(size))
}

// GroupMemory is the memory of one Kafka group's members, which outlive their requests.
type GroupMemory struct {
	budget *memoryBudget
	owner  *holder
}

// NewGroupMemory returns an empty share for a group of the caller's tenant. A share can last for
// days, so even an operator's groups may take only a tenant's part of the budget. The tokens that are
// limited to the same queues count as a tenant of their own, so they cannot lock out other consumers.
// queues is from the token of the group's first member.
func (c *Call) NewGroupMemory(queues *QueueSet) GroupMemory {
	owner := &holder{tenantID: c.tenantID}
	if queues != nil {
		owner.tenantID = record.TenantID(uuid.NewSHA1(uuid.UUID(c.tenantID), []byte(queues.Claim())))
	}
	return GroupMemory{budget: c.service.kafkaGroups, owner: owner}
}

// Resize sets the share to size bytes. It fails at once if the share must grow and does not fit.
func (m GroupMemory) Resize(size int) error {
	m.budget.shrink(m.owner, int64(size))
	if !m.budget.tryGrow(m.owner, int64(size)) {
		return NewError(protocol.CodeOverloaded,
			"the members of this tenant's Kafka groups have used up their memory: "+
				"stop some consumers, or raise QUEEN_BODY_MEMORY_MB")
	}
	return nil
}
