package codec

import (
	"io"
	"sync"
)

// CPULimiter keeps compressors from taking every processor while pushes need one. A broker that
// mirrors a backlog takes pushes too, and a push that waits for a processor at each of its steps
// takes five times as long. So while there are pushes, compression leaves one processor free;
// without pushes, it takes what it can get. CPULimiter decides only when a job begins, so it
// changes no byte of an object.
//
// Invariants:
//   - A compressor that has no job in flight may always begin one, so none waits for ever, and each
//     is at least as fast as one processor.
//   - Only a job that is being compressed counts: the library has written nothing of it yet.
//   - A stream that has failed or ended has no job in flight.
type CPULimiter struct {
	pushes     func() uint64 // how many there were so far
	processors func() int    // how many the process may use

	mu     sync.Mutex
	moved  sync.Cond // a job ended, or a stream did
	flying int       // jobs in flight, of all streams
}

// NewPace returns the pace of a process. pushes returns how many pushes there were so far, and
// processors how many processors the process may use. Both are called often, from any goroutine.
func NewPace(pushes func() uint64, processors func() int) *CPULimiter {
	p := &CPULimiter{pushes: pushes, processors: processors}
	p.moved.L = &p.mu
	return p
}

// free returns how many jobs may run at once while there are pushes.
func (p *CPULimiter) free() int { return max(1, p.processors()-1) }

// Readers returns a function to call before each object, which returns how many readers may read
// and format its rows at once. That is most, but if there were pushes since the last object, no
// more than jobs may run at once, since the compressors cannot use more. A nil Pace knows no
// pushes.
func (p *CPULimiter) Readers(most int) func() int {
	if p == nil {
		return func() int { return most }
	}
	seen := p.pushes()
	return func() int {
		before := seen
		if seen = p.pushes(); seen != before {
			return min(most, p.free())
		}
		return most
	}
}

// waryJobs is for how many jobs a stream stays wary after a push: about a tenth of a second.
const waryJobs = 16

// paced is one object that is being compressed. It needs a compressor that cuts its input into jobs
// of equal size, and writes once when it begins the object and once for each job, in order. (The
// library does, at the pinned version: TestJobsAreSeen.)
type paced struct {
	Writer
	p   *CPULimiter
	w   io.Writer
	job int // bytes of input of a job
	fed int // bytes of the job that is being filled

	seen uint64 // pushes
	wary int    // jobs for which those count

	// Under p.mu.
	flying int // jobs in flight
	writes int // of the compressor
	over   bool
}

// writer starts an object with a compressor that fresh makes.
func (p *CPULimiter) writer(w io.Writer, job int, fresh func(w io.Writer) (Writer, error)) (Writer, error) {
	s := &paced{p: p, w: w, job: job, seen: p.pushes()}
	var err error
	s.Writer, err = fresh(output{s: s})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Write feeds the compressor, and waits before the byte that fills a job and so begins it. The
// bytes before that are taken while the last job is compressed.
func (s *paced) Write(b []byte) (n int, err error) {
	for len(b) > 0 && err == nil {
		part := b[:min(len(b), s.job-s.fed)]
		whole := s.fed+len(part) == s.job
		if whole {
			s.begin()
		}
		var m int
		m, err = s.Writer.Write(part)
		n = n + m
		b = b[len(part):]
		if s.fed += len(part); whole {
			s.fed = 0
		}
	}
	return n, err
}

// begin waits until a job may begin, and counts it.
func (s *paced) begin() {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	s.listen()
	for !s.over && s.wary > 0 && s.flying > 0 && s.p.flying >= s.p.free() {
		s.p.moved.Wait()
	}
	if !s.over {
		s.flying++
		s.p.flying++
	}
}

// listen checks for new pushes. Pushes that are waiting for a processor do not show, so a stream
// stays wary for a while.
func (s *paced) listen() {
	if now := s.p.pushes(); now != s.seen {
		s.seen = now
		s.wary = waryJobs
	} else if s.wary > 0 {
		s.wary--
	}
}

// output is what the compressor writes to.
type output struct{ s *paced }

func (o output) Write(b []byte) (int, error) {
	o.s.wrote()
	n, err := o.s.w.Write(b)
	if err != nil {
		o.s.end()
	}
	return n, err
}

// wrote ends the job that this write belongs to.
func (s *paced) wrote() {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	if s.writes++; s.writes > 1 && s.flying > 0 { // the last job, which Close begins, is not counted
		s.flying--
		s.p.flying--
		s.p.moved.Broadcast()
	}
}

// end takes back what the stream has in flight.
func (s *paced) end() {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	s.over = true
	s.p.flying -= s.flying
	s.flying = 0
	s.p.moved.Broadcast()
}

func (s *paced) Close() error {
	defer s.end()
	return s.Writer.Close()
}

func (s *paced) Abort() {
	s.end()
	s.Writer.Abort()
}
