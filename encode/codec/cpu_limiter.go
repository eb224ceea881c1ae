package codec

import (
	"io"
	"sync"
)

// CPULimiter reserves one CPU for pushes while the broker is receiving any. Without it, mirroring a
// backlog occupies every CPU and pushes take five times as long. When there are no pushes,
// compression is unrestricted. The limiter only delays the start of compression jobs, so it does
// not affect the output.
//
// Invariants:
//   - A stream with no job in flight may always start one, so none starves and each gets at least
//     one CPU.
//   - A job is in flight from its start until the library writes its output.
//   - A stream that has failed or ended has no job in flight.
type CPULimiter struct {
	pushes     func() uint64 // returns the total number of pushes so far
	processors func() int    // returns the number of usable CPUs

	mu       sync.Mutex
	jobDone  sync.Cond // signaled when a job or a stream ends
	inFlight int       // jobs of all streams
}

// NewCPULimiter returns a limiter to be shared by the whole process. pushes returns the total
// number of pushes so far, and processors the number of usable CPUs. Both are called often and
// concurrently.
func NewCPULimiter(pushes func() uint64, processors func() int) *CPULimiter {
	l := &CPULimiter{pushes: pushes, processors: processors}
	l.jobDone.L = &l.mu
	return l
}

// maxJobs returns how many jobs may run at once while there are pushes.
func (l *CPULimiter) maxJobs() int { return max(1, l.processors()-1) }

// Readers returns a function that, called before each object, returns how many goroutines may read
// and format its rows. That is limit, capped at the number of concurrent jobs if there were pushes
// since the previous object. A nil CPULimiter applies no cap.
func (l *CPULimiter) Readers(limit int) func() int {
	if l == nil {
		return func() int { return limit }
	}
	seen := l.pushes()
	return func() int {
		before := seen
		if seen = l.pushes(); seen != before {
			return min(limit, l.maxJobs())
		}
		return limit
	}
}

// throttleJobs is the number of jobs for which a stream stays throttled after a push: about 100 ms.
const throttleJobs = 16

// limitedWriter compresses one object under a CPULimiter. It relies on the compressor splitting its
// input into jobs of equal size, and writing once for the header and then once per job, in order.
// TestZstdWritesOncePerJob verifies this for the pinned library version.
type limitedWriter struct {
	Writer
	limiter  *CPULimiter
	w        io.Writer
	jobBytes int // input bytes per job
	buffered int // input bytes of the next job so far

	lastPushes uint64 // the push count at the last check
	throttled  int    // jobs left until throttling ends

	// Guarded by limiter.mu.
	inFlight int // jobs
	writes   int // made by the compressor so far
	closed   bool
}

// writer starts an object with the compressor that newWriter returns.
func (l *CPULimiter) writer(w io.Writer, jobBytes int, newWriter func(w io.Writer) (Writer, error)) (Writer, error) {
	s := &limitedWriter{limiter: l, w: w, jobBytes: jobBytes, lastPushes: l.pushes()}
	var err error
	s.Writer, err = newWriter(jobOutput{s: s})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Write feeds the compressor. It blocks only before the write that completes, and so starts, a job;
// earlier input is buffered while the previous job runs.
func (s *limitedWriter) Write(b []byte) (n int, err error) {
	for len(b) > 0 && err == nil {
		part := b[:min(len(b), s.jobBytes-s.buffered)]
		completesJob := s.buffered+len(part) == s.jobBytes
		if completesJob {
			s.startJob()
		}
		var m int
		m, err = s.Writer.Write(part)
		n += m
		b = b[len(part):]
		if s.buffered += len(part); completesJob {
			s.buffered = 0
		}
	}
	return n, err
}

// startJob waits until a job may start, and counts it as in flight.
func (s *limitedWriter) startJob() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.updateThrottle()
	for !s.closed && s.throttled > 0 && s.inFlight > 0 && s.limiter.inFlight >= s.limiter.maxJobs() {
		s.limiter.jobDone.Wait()
	}
	if !s.closed {
		s.inFlight++
		s.limiter.inFlight++
	}
}

// updateThrottle checks for new pushes. Pushes that are still waiting for a CPU are not counted
// yet, so throttling continues for a while after the last one.
func (s *limitedWriter) updateThrottle() {
	if now := s.limiter.pushes(); now != s.lastPushes {
		s.lastPushes = now
		s.throttled = throttleJobs
	} else if s.throttled > 0 {
		s.throttled--
	}
}

// jobOutput receives the compressor's output and detects the end of each job.
type jobOutput struct{ s *limitedWriter }

func (o jobOutput) Write(b []byte) (int, error) {
	o.s.finishJob()
	n, err := o.s.w.Write(b)
	if err != nil {
		o.s.releaseJobs()
	}
	return n, err
}

// finishJob marks the job that produced the current write as done.
func (s *limitedWriter) finishJob() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	if s.writes++; s.writes > 1 && s.inFlight > 0 { // the last job, which Close begins, is not counted
		s.inFlight--
		s.limiter.inFlight--
		s.limiter.jobDone.Broadcast()
	}
}

// releaseJobs ends the stream and removes its jobs from the limiter's count.
func (s *limitedWriter) releaseJobs() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.closed = true
	s.limiter.inFlight -= s.inFlight
	s.inFlight = 0
	s.limiter.jobDone.Broadcast()
}

func (s *limitedWriter) Close() error {
	defer s.releaseJobs()
	return s.Writer.Close()
}

func (s *limitedWriter) Abort() {
	s.releaseJobs()
	s.Writer.Abort()
}
