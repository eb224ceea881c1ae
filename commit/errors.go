package commit

import (
	"errors"
	"fmt"
	"time"
)

// Kind says how the caller has to react to an error. It is set where the error is made.
type Kind uint8

// The kinds.
const (
	// Retry: nothing is wrong with the queue; start it again from its rows after Wait.
	Retry Kind = iota
	// Fenced: another process holds the queue. Not an error of this node: look again after a TTL.
	Fenced
	// Fatal: only a person, or a node with another binary or setting, can help. The text is a whole
	// sentence.
	Fatal
	// Corrupt: what this node reads from its own log does not fit together; another node may have a
	// good copy.
	Corrupt
)

// String returns the kind's name as used in logs.
func (k Kind) String() string {
	return [...]string{"retry", "fenced", "fatal", "data"}[k]
}

// Error is an error with its kind.
type Error struct {
	Kind         Kind
	Delay        time.Duration // Retry: how long; negative = the caller's own back-off
	Holder       string        // Fenced: who holds the queue now
	SameInstance bool          // Fenced: the holder carries this node's own name in another incarnation
	Err          error
}

func (e *Error) Error() string { return e.Err.Error() }

func (e *Error) Unwrap() error { return e.Err }

// KindOf returns the kind of err; an error without one is Retry.
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return Retry
}

// staleError ends a pass whose rows have changed since it last saw them: the next one starts from the
// rows at once.
func staleError(format string, args ...any) error {
	return &Error{Kind: Retry, Err: fmt.Errorf(format, args...)}
}

// transientError ends one attempt; the caller backs off by its own rule.
func transientError(format string, args ...any) error {
	return &Error{Kind: Retry, Delay: -1, Err: fmt.Errorf(format, args...)}
}

func fatalError(format string, args ...any) error {
	return &Error{Kind: Fatal, Err: fmt.Errorf(format, args...)}
}

func corruptError(format string, args ...any) error {
	return &Error{Kind: Corrupt, Err: fmt.Errorf(format, args...)}
}

func fencedError(key string, doc leaseValue, sameInstance bool) error {
	return &Error{Kind: Fenced, Holder: doc.Instance, SameInstance: sameInstance,
		Err: fmt.Errorf("lease %s: held by %s", key, doc.Instance)}
}
