package sim

import (
	"context"
	"encoding/base64"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/slowlink"
)

// This file has the faults of the link between the nodes and the bucket. They run beside the faults of
// faults.go, which may delay a window for any time. So progress is checked after the last of those faults.

// The situations that the fixed seeds must reach.
const (
	slowLinkChecked = "slow link: progress checked"
	sickConnChecked = "sick connections: progress checked"
)

const (
	// backlogTime is how long a slow link needs for its backlog, before compression. That is well above the
	// 120 s that a PUT may take.
	backlogTime = 190 * time.Second
	// slowLinkSlack is what a backlog may take in addition to twice the time for its bytes. It allows for one
	// attempt that times out, and for the small windows of the other queues.
	slowLinkSlack = 2 * time.Minute
	// sendBuffer is smaller than that of a real socket, because the objects are smaller too.
	sendBuffer = 16 << 10
	// maxRequestBytes limits a push, and a PUT in a run with a slow link.
	maxRequestBytes = 8 << 20

	// sickQueue gets the windows that checkSickConnections waits for, each for at most maxSickDelay.
	sickQueue    = "sick"
	maxSickDelay = 20 * time.Second
)

// linkFaults says which faults the link has in a run.
type linkFaults struct{ slow, sick bool }

// chooseLinkFaults gives both faults to a quarter of the seeds, with and without tables.
func chooseLinkFaults(seed uint64) linkFaults {
	return linkFaults{slow: seed%8 >= 6, sick: seed%8 >= 6}
}

// parseLinkFaults parses a comma-separated list of faults, or "none".
func parseLinkFaults(list string) (f linkFaults, err error) {
	for name := range strings.SplitSeq(list, ",") {
		switch name {
		case "slow":
			f.slow = true
		case "sick":
			f.sick = true
		case "none":
		default:
			return f, fmt.Errorf("unknown fault of the link %q", name)
		}
	}
	return f, nil
}

// bucketLink is the link that all nodes share.
type bucketLink struct {
	linkFaults
	sim *simulation
	// measuring is set while progress is checked. KV batches have no faults then, because a sink that
	// loses its lease starts its uploads again.
	measuring atomic.Bool

	rate        int      // bytes per second, once the link is slow
	bulkQueues  []string // have the backlog
	windowBytes int      // of each record of the backlog
}

// setFaults must be called before the nodes start. The caller must call stop after they have stopped.
func (l *bucketLink) setFaults(f linkFaults) (stop func()) {
	l.linkFaults = f
	if !f.slow {
		return func() {}
	}
	l.sim.uplink = slowlink.New(math.MaxFloat64, sendBuffer)
	return l.sim.uplink.Close
}

// slowDown makes the link slow for the last part of the faults, and pushes a backlog.
func (l *bucketLink) slowDown(ctx context.Context, runTime time.Duration) {
	if !l.slow {
		return
	}

	sim := l.sim
	g := sim.newGenerator(linkStream, 0)
	l.rate = pick(g, 16_000, 24_000)
	// One window is too large for a PUT. Of 64 windows, each disappears into the buffers of its connection
	// at once, so the sink sees no progress.
	windows := pick(g, 1, 12, 12, 64)
	l.windowBytes = l.rate * int(backlogTime.Seconds()) / windows

	sleep(ctx, runTime-g.duration(10*time.Second, 100*time.Second))
	sim.faultLog.printf("the link carries %d bytes per second, and gets a backlog of %d windows", l.rate, windows)
	sim.count(fmt.Sprintf("slow link: backlog of %d windows", windows))
	sim.uplink.SetRate(float64(l.rate))

	for n := range min(windows, 32) {
		queue := fmt.Sprint("bulk", n)
		l.bulkQueues = append(l.bulkQueues, queue)
		sim.history.configure(queue, pick(g, noRetention, noRetention, retentionByAge(5)))
	}
	for n := range windows {
		queue := l.bulkQueues[n%len(l.bulkQueues)]
		sim.history.pushWindow(queue, randomText(g, l.windowBytes))
	}

	if !sim.hasTables() { // a window that is sent again must keep the format of its intent
		sleep(ctx, g.duration(0, 20*time.Second))
		sim.setOption(pick(g, l.bulkQueues...), "sinkFormat", "parquet")
	}
}

// randomText returns text that compresses to three quarters at best.
func randomText(g generator, length int) string {
	data := make([]byte, base64.RawURLEncoding.DecodedLen(length))
	for i := range data {
		data[i] = byte(g.Uint32())
	}
	return base64.RawURLEncoding.EncodeToString(data)
}

// watchBacklog checks that the backlog reaches the lake in the time that follows from the rate. That time
// starts again whenever the operator disturbs the sinks. The link is fast again when watchBacklog returns.
func (l *bucketLink) watchBacklog(ctx context.Context) {
	if !l.slow {
		return
	}

	sim := l.sim
	defer sim.uplink.SetRate(math.MaxFloat64)
	l.measuring.Store(true)
	defer l.measuring.Store(false)

	var (
		since   time.Time
		procs   [nodes]*process
		backlog int // bytes, at the time since
		sent    int64
	)
	for ; ctx.Err() == nil; sleep(ctx, statusInterval) {
		left := l.backlogBytes()
		if now, ok := sim.undisturbedProcesses(); !ok || now != procs || sim.lakes.changedSince(since) {
			since = time.Now()
			procs = now
			backlog = left
			sent = sim.uplink.Sent()
		}

		took := time.Since(since)
		allowed := 2*time.Duration(backlog/l.rate)*time.Second + slowLinkSlack
		switch {
		case left == 0:
			sim.faultLog.printf("the last %d bytes of the backlog took %s of %s, and %d bytes were sent",
				backlog, took, allowed, sim.uplink.Sent()-sent)
			if backlog > 0 {
				sim.count(slowLinkChecked)
			}
			return
		case took > allowed:
			sim.fail("the slow link makes too little progress: after %s at %d bytes per second, "+
				"%d of %d bytes are not in the lake, and %d bytes were sent",
				took, l.rate, left, backlog, sim.uplink.Sent()-sent)
			return
		}
	}
}

// backlogBytes returns the size of the records of the backlog that are neither in the lake nor listed as lost.
func (l *bucketLink) backlogBytes() (bytes int) {
	l.sim.lakes.update()
	for _, queue := range l.bulkQueues {
		for _, b := range l.sim.balancesOf(queue) {
			bytes += len(b.missing) * l.windowBytes
		}
	}
	return bytes
}

// undisturbedProcesses returns the running processes. ok is false if a sink has a reason to wait.
func (sim *simulation) undisturbedProcesses() (procs [nodes]*process, ok bool) {
	name, bound := sim.lakes.binding()
	correct := settings{name: name, bucket: bound.bucket, prefix: bound.prefix, secret: secretKey}
	for i, m := range sim.machines {
		procs[i] = m.running()
		if procs[i] == nil || !procs[i].ready.Load() || procs[i].settings != correct {
			return procs, false
		}
	}
	return procs, !slices.ContainsFunc(sim.link.bulkQueues, sim.lakes.isPaused)
}

// sicknesses make connections answer 503 until the bucket is reset. New connections work.
var sicknesses = []struct {
	name   string
	inject func(s3 *fakes3.Server)
}{
	{name: "the connection of the next PUT", inject: func(s3 *fakes3.Server) {
		s3.Script(fakes3.Rule{Op: "put", Sticky: true, Times: 1, Status: 503, Code: "ServiceUnavailable"})
	}},
	// DNS has moved, and the old address still answers.
	{name: "every open connection", inject: func(s3 *fakes3.Server) {
		s3.SickenConnections(fakes3.Rule{Status: 503, Code: "ServiceUnavailable"})
	}},
}

// sickenConnections makes connections sick at random times until ctx ends.
func (l *bucketLink) sickenConnections(ctx context.Context) {
	if !l.sick {
		return
	}
	g := l.sim.newGenerator(linkStream, 1)
	for sleep(ctx, g.duration(0, 30*time.Second)); ctx.Err() == nil; sleep(ctx, g.duration(0, 30*time.Second)) {
		s := pick(g, sicknesses...)
		l.sim.faultLog.printf("  (%s is sick)", s.name)
		s.inject(l.sim.s3)
	}
}

// checkSickConnections checks that neither sickness delays a window for long. All nodes must have correct
// settings.
func (l *bucketLink) checkSickConnections() {
	sim := l.sim
	if !l.sick || sim.t.Failed() {
		return
	}

	l.measuring.Store(true)
	defer l.measuring.Store(false)
	defer sim.resetBucket()
	isMirroredWithin := func(limit time.Duration) bool {
		sim.history.pushWindow(sickQueue, strings.Repeat("x", targetBytes))
		for start := time.Now(); !sim.isMirrored(sickQueue) && time.Since(start) < limit; {
			time.Sleep(time.Second)
		}
		return sim.isMirrored(sickQueue)
	}

	sim.history.configure(sickQueue, noRetention)
	if !isMirroredWithin(recoveryTime) { // the queue gets an owner, which opens a connection
		return // the audit reports the missing record
	}

	for _, s := range sicknesses {
		s.inject(sim.s3)
		start := time.Now()
		if !isMirroredWithin(maxSickDelay) {
			sim.fail("a window is delayed for more than %s, because %s is sick", maxSickDelay, s.name)
			return
		}
		sim.faultLog.printf("%s is sick, and a window took %s", s.name, time.Since(start))
	}
	sim.count(sickConnChecked)
}
