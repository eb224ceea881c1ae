package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/state"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// errorClass says what a client can do about an error.
type errorClass uint8

const (
	rejected  errorClass = iota // the same request would fail again
	tooLarge                    // a smaller request may succeed
	transient                   // the same request may succeed in a second
	nodeFault                   // the same request may succeed on another node, or after a repair
)

// errorSpec is one entry of the error table.
type errorSpec struct {
	code  protocol.Code
	class errorClass
	text  string // used if the error has no text of its own
}

// errorTable is the complete list of codes.
func errorTable() []errorSpec {
	return []errorSpec{
		{protocol.CodeBadBody, rejected, "bad body"},
		{protocol.CodeBadRequest, rejected, "bad request"},
		{protocol.CodeNameTooLong, tooLarge, "name too long"},
		{protocol.CodeTooLarge, tooLarge, "request too large"},
		{protocol.CodeBodyTooLarge, tooLarge, "request body too large"},
		{protocol.CodeBodyTimeout, rejected, "the request body stalled or arrived too slowly: send it again"},
		{protocol.CodeEncoding, rejected, "unsupported Content-Encoding"},
		{protocol.CodeOverloaded, transient, "this node is overloaded: try again"},
		{protocol.CodeLimit, rejected, "too many queues or partitions"},
		{protocol.CodeUnauthorized, rejected, "Authentication required"},
		{protocol.CodeForbidden, rejected, "Insufficient permissions"},
		{protocol.CodeReservedTenant, rejected, "this tenant is reserved for internal use"},
		{protocol.CodePushBlocked, rejected, "pushes and KV writes to this cluster are blocked"},
		{protocol.CodeStorageQuota, rejected, "storage quota exceeded, nothing was stored"},
		{protocol.CodeRateLimited, transient, "a quota is used up: try again"},
		{protocol.CodeNoRoute, rejected, "not found"},
		{protocol.CodeNotFound, rejected, "not found"},
		{protocol.CodeMethod, rejected, "method not allowed"},
		{protocol.CodeReadOnly, rejected, "this namespace is written by Queen and is read-only over HTTP"},
		{protocol.CodeKVBadRequest, rejected, "bad request"},
		{protocol.CodeKVUnavailable, transient, "try again"},
		{protocol.CodeKVError, nodeFault, "internal error"},
		{protocol.CodeNoLeader, transient, "no leader is known: try again"},
		{protocol.CodeTimeout, transient, "request timed out: try again"},
		{protocol.CodeOutcomeUnknown, transient, "the outcome is unknown, it may have been stored: try again"},
		{protocol.CodeClusterVersion, transient, "not all nodes support this yet: upgrade them"},
		{protocol.CodeNotLoaded, transient, "the queue is not loaded from the lake yet: try again"},
		{protocol.CodeStorageFull, nodeFault,
			"disk full, nothing was stored: `queen status` shows how to free space, then try again"},
		{protocol.CodeEncryption, rejected,
			"this node does not have the queue's encryption key: set QUEEN_ENCRYPTION_KEY to that key"},
		{protocol.CodeBackupRunning, rejected, "this node is already sending a backup: wait until it is done"},
		{protocol.CodeNoGroup, rejected, "the queue does not have the consumer group of the dead letter"},
		{protocol.CodeNotMirrored, rejected, "the queue was not deleted, because a sink has not mirrored it"},
		{protocol.CodeBucket, nodeFault, "the bucket cannot be read"},
		{protocol.CodeInternal, nodeFault, "internal error"},
	}
}

// Codes returns all codes. Docs and tests read it.
func Codes() (codes []protocol.Code) {
	for _, spec := range errorTable() {
		codes = append(codes, spec.code)
	}
	return codes
}

func specOf(code protocol.Code) errorSpec {
	for _, spec := range errorTable() {
		if spec.code == code {
			return spec
		}
	}
	panic("service: code " + string(code) + " is not in the table of errors")
}

// Error is an error that is sent to the client. Each listener translates the code: broker/api to an
// HTTP status, and broker/kafka to one of Kafka's error codes.
type Error struct {
	Code       protocol.Code
	Text       string // human-readable message
	RetryAfter int    // seconds after which to try again; 0: no advice
	Reason     string // more specific code, for the routes of KV, timers and the catalog
	Detail     string // only for the log, because it may reveal settings
}

func (e *Error) Error() string { return string(e.Code) + ": " + e.Text }

// LogText returns the text, followed by the detail if there is one.
func (e *Error) LogText() string {
	if e.Detail == "" {
		return e.Text
	}
	return e.Text + ": " + e.Detail
}

// OutcomeUnknown reports whether the request may have changed something although it failed.
func (e *Error) OutcomeUnknown() bool {
	return e.Code == protocol.CodeOutcomeUnknown || e.Code == protocol.CodeInternal
}

// Denied reports whether the caller lacks an access level.
func (e *Error) Denied() bool { return e.Code == protocol.CodeForbidden }

// NoLeader reports whether the client should try another node.
func (e *Error) NoLeader() bool {
	return e.Code == protocol.CodeNoLeader || e.Code == protocol.CodeTimeout
}

// TooLarge reports whether the request, or a name in it, exceeds a size limit.
func (e *Error) TooLarge() bool { return specOf(e.Code).class == tooLarge }

// Retriable reports whether the same request may succeed later, or on another node.
func (e *Error) Retriable() bool {
	class := specOf(e.Code).class
	return class == transient || class == nodeFault
}

// NewError returns an Error with the table's values for code. An empty text is replaced by the
// table's text.
func NewError(code protocol.Code, text string) *Error {
	spec := specOf(code)
	e := &Error{Code: code, Text: cmp.Or(text, spec.text)}
	if spec.class == transient {
		e.RetryAfter = 1
	}
	return e
}

// Errorf is like NewError, with a formatted text.
func Errorf(code protocol.Code, format string, args ...any) *Error {
	return NewError(code, fmt.Sprintf(format, args...))
}

// StartingError returns the error for a request to a node that is not ready yet.
func StartingError() error {
	return NewError(protocol.CodeNoLeader, "this node is still starting: try again, and see its log if this lasts")
}

// AsError returns the Error in err, or converts an error of the broker. The code is outcome_unknown
// only if the command may really have been applied.
func AsError(err error) *Error {
	var e *Error
	var version *state.VersionError
	switch {
	case errors.As(err, &e):
		return e
	case errors.As(err, &version):
		return NewError(protocol.CodeClusterVersion, version.Error())
	case errors.Is(err, raftlog.ErrDiskFull): // may also match ErrOutcomeUnknown, so check it first
		if full, ok := errors.AsType[*raftnode.DiskFullError](err); ok {
			return NewError(protocol.CodeStorageFull, "disk full, nothing was stored: "+
				"`queen status` shows how to free space on node "+full.Node+", then try again")
		}
		return NewError(protocol.CodeStorageFull, "")
	case errors.Is(err, sinkapi.ErrOutcomeUnknown), errors.Is(err, state.ErrFailed):
		// The client can retry on another node, or on this one after a restart.
		return NewError(protocol.CodeOutcomeUnknown, "")
	case errors.Is(err, raftnode.ErrNoLeader):
		return NewError(protocol.CodeNoLeader, "")
	case errors.Is(err, raftnode.ErrUnknownCommand):
		return NewError(protocol.CodeClusterVersion, err.Error())
	case errors.Is(err, raftnode.ErrTooLarge):
		return NewError(protocol.CodeTooLarge, err.Error())
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return NewError(protocol.CodeTimeout, "")
	case errors.Is(err, record.ErrCorrupt):
		return NewError(protocol.CodeInternal,
			"stored data is damaged on this node: try another node, and see `queen status`")
	}
	return NewError(protocol.CodeInternal, "")
}

func badRequestf(format string, args ...any) error {
	return Errorf(protocol.CodeBadRequest, format, args...)
}
