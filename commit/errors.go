package commit

import (
	"errors"
	"fmt"
	"time"
)

// Kind tells the caller how to handle an error.
type Kind uint8

// Error kinds.
const (
	// Retry means that the caller should wait for Error.Delay, call Ledger.Recover and try again.
	Retry Kind = iota
	// Fenced means that another process holds the lease. The caller may try again after a TTL.
	Fenced
	// Fatal means that an operator must intervene, or that a node with another version or
	// configuration must take over.
	Fatal
	// Corrupt means that this node's log is inconsistent. Another node may have a good copy.
	Corrupt
)

// String returns the kind's name as used in logs.
func (k Kind) String() string {
	return [...]string{"retry", "fenced", "fatal", "data"}[k]
}

// Error is an error with its kind.
type Error struct {
	Kind         Kind
	Delay        time.Duration // for Retry; if negative, the caller uses its own backoff
	Holder       string        // for Fenced: the node that holds the sink lease now
	SameInstance bool          // for Fenced: the holder is another process with this node's name
	Err          error
}

func (e *Error) Error() string { return e.Err.Error() }

func (e *Error) Unwrap() error { return e.Err }

// KindOf returns the kind of err; the default is Retry.
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return Retry
}

// staleError means that the cached entries are outdated. The pipeline run ends, and the next run
// recovers without a delay.
func staleError(format string, args ...any) error {
	return &Error{Kind: Retry, Err: fmt.Errorf(format, args...)}
}

// transientError fails one attempt, which the caller retries with backoff.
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
