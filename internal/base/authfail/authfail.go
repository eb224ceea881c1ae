// Package authfail counts, logs and throttles the failed authentications of a port, and limits the
// log of its denied requests (docs/security.md).
//
// Many clients can share an address, for example behind a load balancer. Locking an address out
// would let one bad client lock out all the others. So credentials are always verified at once, and
// only the rejection is delayed. The delay slows down a client that waits for each response. It
// does not stop a client that opens connections in parallel; only a long secret protects against
// that.
package authfail

import (
	"cmp"
	"context"
	"hash/crc32"
	"hash/maphash"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"
)

const (
	// An address may fail 20 times in a burst, and then once per second, without being delayed.
	failureBurst    = 20
	failureInterval = time.Second
	defaultDelay    = time.Second

	// A port logs 5 failures in a burst, and then one failure every 10 seconds.
	logBurst    = 5
	logInterval = 10 * time.Second

	// buckets is the number of rate limiters. Addresses are hashed to the limiters, so memory does
	// not grow with the number of addresses. At worst, a collision delays a rejection.
	buckets = 1024
)

// Options configures a Guard. Now is required.
type Options struct {
	Port string // the name of the port in the log
	// MaxDelayed is how many rejections may be delayed at the same time; further rejections are
	// sent at once. Each delayed rejection occupies a connection, so MaxDelayed must be a small
	// part of the port's connection limit.
	MaxDelayed int
	Delay      time.Duration // how long a throttled rejection waits; 0 means a second
	Now        func() time.Time
	Log        zerolog.Logger
}

// Guard handles the failures of one port. It is safe for concurrent use. A nil Guard ignores all
// failures.
type Guard struct {
	opts    Options
	delayed *semaphore.Weighted
	seed    maphash.Seed

	failures, throttled atomic.Int64

	mu         sync.Mutex
	limiters   [buckets]*rate.Limiter // nil until needed
	failureLog logLimit
	denialLogs [16]logLimit // by the hash of the subject, so that one caller rarely hides another
}

// logLimit limits the rate of warnings. The zero value is ready to use.
type logLimit struct {
	lines    *rate.Limiter
	unlogged int // events since the last warning
}

// start starts a warning, or a line of the level debug if there have been too many warnings.
func (l *logLimit) start(log *zerolog.Logger, now time.Time) *zerolog.Event {
	if l.lines == nil {
		l.lines = rate.NewLimiter(rate.Every(logInterval), logBurst)
	}
	if !l.lines.AllowN(now, 1) {
		l.unlogged++
		return log.Debug()
	}

	line := log.Warn()
	if l.unlogged > 0 {
		line = line.Int("more", l.unlogged)
	}
	l.unlogged = 0
	return line
}

// New returns a Guard.
func New(opts Options) *Guard {
	opts.Delay = cmp.Or(opts.Delay, defaultDelay)
	return &Guard{
		opts:    opts,
		delayed: semaphore.NewWeighted(int64(opts.MaxDelayed)),
		seed:    maphash.MakeSeed(),
	}
}

// Failures returns the number of calls of Fail.
func (g *Guard) Failures() int64 { return g.failures.Load() }

// Throttled returns how many of the failures exceeded the rate of their address.
func (g *Guard) Throttled() int64 { return g.throttled.Load() }

// Fail records that the client at address, a host:port, failed to authenticate. reason is logged,
// so it must not contain the credentials. Call Fail before sending the rejection. If the address
// has failed too often, Fail waits for the delay or until ctx ends, and returns true. The caller
// then closes the connection.
func (g *Guard) Fail(ctx context.Context, address, reason string) (throttled bool) {
	if g == nil {
		return false
	}

	g.failures.Add(1)
	if g.record(address, reason) {
		return false
	}

	g.throttled.Add(1)
	if g.delayed.TryAcquire(1) {
		defer g.delayed.Release(1)
		select {
		case <-time.After(g.opts.Delay):
		case <-ctx.Done():
		}
	}
	return true
}

// record logs a failure, unless too many were logged recently, and reports whether the address is
// within its allowed rate of failures.
func (g *Guard) record(address, reason string) (allowed bool) {
	bucket := maphash.Comparable(g.seed, network(address)) % buckets
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.opts.Now()
	if g.limiters[bucket] == nil {
		g.limiters[bucket] = rate.NewLimiter(rate.Every(failureInterval), failureBurst)
	}
	g.failureLog.start(&g.opts.Log, now).Str("port", g.opts.Port).Str("client", address).Str("reason", reason).
		Msg("authentication failed")
	return g.limiters[bucket].AllowN(now, 1)
}

// Deny starts the log line of a request that a subject may not make.
func (g *Guard) Deny(log *zerolog.Logger, subject string) *zerolog.Event {
	if g == nil {
		return log.Debug()
	}

	bucket := crc32.ChecksumIEEE([]byte(subject)) % uint32(len(g.denialLogs))
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.denialLogs[bucket].start(log, g.opts.Now())
}

// network returns the addresses that count as one client: an IPv4 address, or the /64 of an IPv6
// address. The result is the zero Prefix for any other kind of address.
func network(address string) netip.Prefix {
	parsed, _ := netip.ParseAddrPort(address)
	ip := parsed.Addr().Unmap()
	prefix, _ := ip.Prefix(min(ip.BitLen(), 64))
	return prefix
}
