package consumetest

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// minLeaseTime is the shortest time that a consumer lease can last. It is less than leaseTime
// because each step of a clock may shorten a lease by a second.
const minLeaseTime = leaseTime / 2

type partitionKey struct{ queue, partition string }

type cursorKey struct {
	partitionKey
	group string
}

func (k cursorKey) String() string {
	return fmt.Sprintf("%s/%s, group %s", k.queue, k.partition, k.group)
}

// instant is a point in time. Simulated time can stand still, so seq gives the order.
type instant struct {
	seq  int
	time time.Time
}

// delivery is what one pop returned from one partition.
type delivery struct {
	cursor           cursorKey
	lease            string
	messages         []message
	called, returned instant
	ackSent          int // seq of the first ack for this delivery; 0 if there was none
}

// mayPrecede reports whether d's lease may have ended before other's lease began.
func (d *delivery) mayPrecede(other *delivery) bool {
	return (d.ackSent != 0 && d.ackSent < other.returned.seq) || other.returned.time.Sub(d.called.time) >= minLeaseTime
}

// cursor is what clients know about a group's position in a partition. A request can have an
// unknown outcome, so the position has an upper bound (attempted) and a lower bound (confirmed).
type cursor struct {
	attempted  int64       // no ack was sent that could complete this offset or a higher one
	confirmed  []confirmed // both seq and end increase along the slice
	deliveries []*delivery
}

// confirmed says that all offsets below end were known to be completed at seq.
type confirmed struct {
	seq int
	end int64
}

// confirmedAt returns the offset below which all messages were known to be completed at seq.
func (c *cursor) confirmedAt(seq int) int64 {
	for _, known := range slices.Backward(c.confirmed) {
		if known.seq <= seq {
			return known.end
		}
	}
	return 0
}

type letterKey struct {
	cursorKey
	offset int64
}

func (k letterKey) String() string { return fmt.Sprintf("%v, offset %d", k.cursorKey, k.offset) }

// history records what clients sent and received, and checks it. It is safe for concurrent use.
type history struct {
	now func() time.Time

	mu         sync.Mutex
	seq        int
	cursors    map[cursorKey]*cursor
	pushed     map[partitionKey][]string         // acknowledged payloads, by offset
	delivered  map[partitionKey]map[int64]string // payloads, by offset
	timers     map[string]bool                   // by payload: whether scheduling was acknowledged
	letters    map[letterKey]bool                // nacked messages: whether a dead letter was confirmed
	outcomes   map[letterKey]outcome             // messages of retriedQueue
	counts     map[string]int
	violations []string
}

func newHistory(now func() time.Time) *history {
	return &history{
		now:       now,
		cursors:   map[cursorKey]*cursor{},
		pushed:    map[partitionKey][]string{},
		delivered: map[partitionKey]map[int64]string{},
		timers:    map[string]bool{},
		letters:   map[letterKey]bool{},
		outcomes:  map[letterKey]outcome{},
		counts:    map[string]int{},
	}
}

// locked runs do while holding h.mu.
func (h *history) locked(do func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	do()
}

func (h *history) count(kind string) { h.locked(func() { h.counts[kind]++ }) }

func (h *history) fail(format string, args ...any) {
	h.locked(func() { h.failLocked(format, args...) })
}

func (h *history) failLocked(format string, args ...any) {
	h.violations = append(h.violations, fmt.Sprintf(format, args...))
}

func (h *history) cursorLocked(key cursorKey) *cursor {
	if h.cursors[key] == nil {
		h.cursors[key] = &cursor{}
	}
	return h.cursors[key]
}

func (h *history) tick() (at instant) {
	h.locked(func() {
		h.seq++
		at = instant{seq: h.seq, time: h.now()}
	})
	return at
}

// addDelivery checks a delivery against everything that happened before it.
func (h *history) addDelivery(d *delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.cursorLocked(d.cursor)
	from := d.messages[0].Offset
	if end := c.confirmedAt(d.called.seq); from < end {
		h.failLocked("%v: an ack was undone: offset %d was delivered after %d was completed", d.cursor, from, end-1)
	}
	// In retriedQueue, the cursor also passes messages without an ack. finishRetries checks those.
	if from > c.attempted && d.cursor.queue != retriedQueue {
		h.failLocked("%v: out of order: offset %d was delivered before %d was completed", d.cursor, from, c.attempted)
	}

	for _, other := range c.deliveries {
		if !other.mayPrecede(d) && !d.mayPrecede(other) {
			h.failLocked("%v: two live leases: %s from offset %d and %s from offset %d",
				d.cursor, other.lease, other.messages[0].Offset, d.lease, from)
		}
	}

	if n := len(c.deliveries); n > 0 && c.deliveries[n-1].ackSent == 0 {
		h.counts["deliveries after an expired lease"]++
	}
	c.deliveries = append(c.deliveries, d)

	if h.delivered[d.cursor.partitionKey] == nil {
		h.delivered[d.cursor.partitionKey] = map[int64]string{}
	}
	payloads := h.delivered[d.cursor.partitionKey]
	for i, m := range d.messages {
		if m.Offset != from+int64(i) {
			h.failLocked("%v: out of order: message %d of a batch from offset %d has %d", d.cursor, i, from, m.Offset)
		}
		if prev, ok := payloads[m.Offset]; ok && prev != m.Data {
			h.failLocked("%v: offset %d was delivered as %q and as %q", d.cursor, m.Offset, prev, m.Data)
		}
		payloads[m.Offset] = m.Data
	}
	h.counts["messages delivered"] += len(d.messages)
}

// beginAck records that an ack is about to be sent. The ack may complete the offsets below end.
func (h *history) beginAck(d *delivery, end int64) {
	h.locked(func() {
		h.seq++
		d.ackSent = h.seq
		c := h.cursorLocked(d.cursor)
		c.attempted = max(c.attempted, end)
	})
}

// confirm records that the offsets below end are completed.
func (h *history) confirm(key cursorKey, end int64) {
	h.locked(func() {
		h.seq++
		if c := h.cursorLocked(key); end > c.confirmedAt(h.seq) {
			c.confirmed = append(c.confirmed, confirmed{seq: h.seq, end: end})
		}
	})
}

// addNack records that a message may have become a dead letter. If known is set, the message has
// certainly become one.
func (h *history) addNack(key letterKey, known bool) {
	h.locked(func() { h.letters[key] = h.letters[key] || known })
}

// checkPartition compares the payloads of a partition with what the groups received and completed.
func (h *history) checkPartition(at partitionKey, payloads []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, group := range groups {
		key := cursorKey{partitionKey: at, group: group}
		if end := h.cursorLocked(key).confirmedAt(h.seq); end != int64(len(payloads)) {
			h.failLocked("%v: %d of %d messages were completed", key, end, len(payloads))
		}
	}
	for offset, want := range payloads {
		if got, ok := h.delivered[at][int64(offset)]; ok && got != want {
			h.failLocked("%v: offset %d was delivered as %q, but is %q", at, offset, got, want)
		}
	}
}

// checkTimers checks the payloads of the timers that have fired.
func (h *history) checkTimers(fired []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	checkAtMostOnce(h, "timer", h.timers, fired)
}

// checkLetters checks the dead letters of all queues.
func (h *history) checkLetters(letters []letterKey) {
	h.mu.Lock()
	defer h.mu.Unlock()
	checkAtMostOnce(h, "dead letter", h.letters, letters)
}

// checkAtMostOnce checks that every key in found was requested, and occurs only once. A key that is
// true in requested was acknowledged, and must be in found.
func checkAtMostOnce[K comparable](h *history, kind string, requested map[K]bool, found []K) {
	rest := maps.Clone(requested)
	for _, key := range found {
		if _, ok := rest[key]; !ok {
			h.failLocked("%s %v exists twice, or was never requested", kind, key)
		}
		delete(rest, key)
	}
	for key, acknowledged := range rest {
		if acknowledged {
			h.failLocked("%s %v was acknowledged, but does not exist", kind, key)
		}
	}
	h.counts[kind+"s"] = len(found)
}
