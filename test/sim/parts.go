package sim

import (
	"context"
	"encoding/hex"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"queen/internal/s3server"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
)

// multipartThreshold is above the size of an ordinary window, so only the faults in this file cause
// multipart uploads. Each of those uploads has a single part.
const multipartThreshold = 64 << 10

// earlyPartSent is counted for each part that reaches the bucket before the intent of its window.
const earlyPartSent = "part sent before its intent"

// windowEnd identifies a window by what both its listing and the key of its object contain.
type windowEnd struct {
	k   uint64
	end record.Micros
}

// earlyPart is a part that reached the bucket before the intent of its window.
type earlyPart struct {
	window windowEnd
	sender *process
}

// objectChecker checks that no object appears in the bucket without its intent. A broker lists a
// window only if it has applied the window's intent, so the checker takes a listing as the proof.
type objectChecker struct {
	mu        sync.Mutex
	listed    map[windowEnd]bool
	lastEarly earlyPart
}

// Listing notes that the window has an intent.
func (l previewLog) Listing(ctx context.Context, queue record.QueueID, sink string, k uint64) (record.Listing, error) {
	listing, err := l.Log.Listing(ctx, queue, sink, k)
	if err == nil {
		c := &l.sim.objects
		c.mu.Lock()
		defer c.mu.Unlock()
		c.listed[windowEnd{k: listing.K, end: listing.End}] = true
	}
	return listing, err
}

// dataKey captures the number and the end of a window in the key of its object.
var dataKey = regexp.MustCompile(`/w-(\d+)-\d+-(\d+)\.[.\w]+$`)

// onRequest is called by the bucket between receiving a request and executing it.
func (c *objectChecker) onRequest(sim *simulation, r *http.Request) {
	match := dataKey.FindStringSubmatch(r.URL.Path)
	if match == nil {
		return
	}

	k, _ := strconv.ParseUint(match[1], 10, 64) // the pattern has only digits
	end, _ := strconv.ParseInt(match[2], 10, 64)
	window := windowEnd{k: k, end: record.Micros(end)}
	switch op := s3server.Operation(r); {
	case c.hasIntent(window):
	case op == "put" || op == "multipart_complete":
		sim.fail("%s appears without its intent", r.URL.Path)
	case op == "multipart_part":
		sim.count(earlyPartSent)
		sender := sim.sendingMachine(r.Header).running()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.lastEarly = earlyPart{window: window, sender: sender}
	}
}

func (c *objectChecker) hasIntent(window windowEnd) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.listed[window]
}

// takeEarlyPart returns the last early part since the previous call, if its window still has no
// intent.
func (c *objectChecker) takeEarlyPart() (part earlyPart, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	part = c.lastEarly
	c.lastEarly = earlyPart{}
	return part, part.sender != nil && !c.listed[part.window]
}

// earlyPartsFault returns a fault that holds back the completion of an upload of aheadQueue until
// the next window has sent its parts, and then calls strike. strike may call release to let the
// upload continue. The fault is counted only if strike reports that it had its effect.
func earlyPartsFault(name string, strike func(in injection, part earlyPart, release func()) bool) fault {
	return fault{name: name, usesBucket: true, inject: func(in injection) {
		sim := in.sim
		defer sim.resetBucket()
		// The digits compress to half, which is still above the threshold.
		release := sim.holdBacklog("multipart_complete", hex.EncodeToString(fakes3.Pattern(multipartThreshold*5/4)))
		defer release()

		for range 20 {
			time.Sleep(time.Second)
			part, ok := sim.objects.takeEarlyPart()
			if !ok {
				continue
			}

			in.notef("node %d has sent parts of window %d before its intent", part.sender.machine.id, part.window.k)
			if strike(in, part, release) {
				sim.count(name)
			}
			return
		}
	}}
}

// crashSender cuts the power of the node that has sent a part, and starts the node again. It
// reports whether the part's window had no intent at the crash.
func crashSender(in injection, part earlyPart, release func()) (early bool) {
	m := part.sender.machine
	m.withLifecycleLock(func() {
		if m.running() != part.sender {
			return
		}
		m.crash(in.rand.split(), 0)
		early = !in.sim.objects.hasIntent(part.window)
		release()
		time.Sleep(in.rand.duration(0, 8*time.Second))
		m.start()
	})
	return early
}

// fenceSender stalls the KV batches of the node that has sent a part, while its requests to the
// bucket continue. It reports whether another node has taken over the queue meanwhile.
func fenceSender(in injection, part earlyPart, release func()) bool {
	began := time.Now()
	time.AfterFunc(time.Millisecond, release) // after the stall has begun
	part.sender.stall(9 * time.Second)
	for _, r := range in.sim.s3.Requests() {
		completes := r.Op == "multipart_complete" && strings.Contains(r.Key, "/queue="+aheadQueue+"/")
		if completes && r.Arrived.After(began) && in.sim.sendingMachine(r.Header) != part.sender.machine {
			return true
		}
	}
	return false
}
