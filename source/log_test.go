package source_test

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// memLog is an in-memory log with only the methods that source needs.
type memLog struct {
	sinkapi.Log // left nil, so that a call of any other method panics

	mu      sync.Mutex
	safe    record.Micros
	appends map[record.QueueID][]record.Header
	err     error           // returned by ChangedQueues and Headers if set
	since   []record.Micros // arguments of ChangedQueues
	reads   int             // number of calls of Headers
}

func newLog() *memLog { return &memLog{appends: map[record.QueueID][]record.Header{}} }

// push adds an append and moves the safe time to its timestamp.
func (l *memLog) push(q record.QueueID, ts record.Micros, weight int32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.appends[q] = append(l.appends[q], record.Header{TS: ts, Count: 1, Weight: weight})
	l.safe = ts
}

// tick moves the safe time.
func (l *memLog) tick(ts record.Micros) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.safe = max(l.safe, ts)
}

func (l *memLog) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
}

func (l *memLog) SafeTime() record.Micros {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.safe
}

func (l *memLog) ChangedQueues(_ context.Context, since record.Micros) ([]record.QueueID, record.Micros, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.since = append(l.since, since)
	if l.err != nil {
		return nil, 0, l.err
	}
	var changed []record.QueueID
	for q, hs := range l.appends {
		if hs[len(hs)-1].TS >= since {
			changed = append(changed, q)
		}
	}
	return changed, l.safe, nil
}

func (l *memLog) Headers(
	_ context.Context, q record.QueueID, from, before record.Micros,
) iter.Seq2[record.Header, error] {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.reads++
	hs, injected := l.appends[q], l.err
	at := func(ts record.Micros) int {
		i, _ := slices.BinarySearchFunc(hs, ts, func(h record.Header, ts record.Micros) int {
			return cmp.Compare(h.TS, ts)
		})
		return i
	}
	part := slices.Clone(hs[at(from):max(at(from), at(before))])

	return func(yield func(record.Header, error) bool) {
		if injected != nil {
			yield(record.Header{}, injected)
			return
		}
		for _, h := range part {
			if !yield(h, nil) {
				return
			}
		}
	}
}
