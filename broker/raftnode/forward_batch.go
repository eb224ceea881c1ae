package raftnode

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode/raftlog"
	"queen/broker/wire"
	"queen/stages/sinkapi"
)

// A follower forwards its commands to the leader in batches, over HTTP on a separate stream. The
// leader proposes each command like a local one, and responds with one outcome per command as soon as
// that command is applied. So a command that has to wait for its tenant's turn delays no other.
//
// An outcome has no result. The follower recognizes the command by its request ID, and takes the
// result from its own state machine when it applies the command. So clients of a follower read their
// own writes, and results need no encoding.
const (
	proposePath      = "/propose"
	maxBatchCommands = 256
	maxCopiedBody    = 16 << 10 // a larger command is sent alone, and is not copied
	// gatherTime is the longest that a batch waits for more commands. It waits only while the previous
	// batch has no outcome yet.
	gatherTime = time.Millisecond
)

// outcome is the leader's response to one command of a batch.
type outcome struct {
	Command int    // position in the batch
	Failure string `json:",omitempty"` // empty if the command was applied
	Detail  string `json:",omitempty"` // the error, or with failedDiskFull the node that is short of space
}

// The values of outcome.Failure. Any other value means that the outcome is unknown.
const (
	failedNoLeader       = "no_leader"
	failedDiskFull       = "disk_full"
	failedTooLarge       = "too_large"
	failedUnknownCommand = "unknown_command"
)

func outcomeOf(position int, err error) outcome {
	if err == nil {
		return outcome{Command: position}
	}

	o := outcome{Command: position, Failure: failedNoLeader, Detail: err.Error()} // the command did not happen
	switch {
	case errors.Is(err, sinkapi.ErrOutcomeUnknown):
		o.Failure = "unknown"
	case errors.Is(err, raftlog.ErrDiskFull):
		o.Failure = failedDiskFull
		o.Detail = ""
		if full, ok := errors.AsType[*DiskFullError](err); ok {
			o.Detail = full.Node
		}
	case errors.Is(err, ErrTooLarge):
		o.Failure = failedTooLarge
	case errors.Is(err, ErrUnknownCommand), errors.Is(err, errInvalidCommand):
		o.Failure = failedUnknownCommand
	}
	return o
}

// err returns the error that Propose would return on the leader.
func (o outcome) err(leader string) error {
	kind := ErrOutcomeUnknown
	switch o.Failure {
	case "":
		return nil
	case failedDiskFull:
		return &DiskFullError{Node: cmp.Or(o.Detail, leader)}
	case failedTooLarge:
		return ErrTooLarge
	case failedNoLeader:
		kind = ErrNoLeader
	case failedUnknownCommand:
		kind = ErrUnknownCommand
	}
	return fmt.Errorf("%w (node %s: %s)", kind, leader, o.Detail)
}

// appendForwardHeader appends what precedes a command's body in a batch.
func appendForwardHeader(dst []byte, kind command.Kind, request [16]byte, bodyLen int) []byte {
	return binary.AppendUvarint(append(append(dst, byte(kind)), request[:]...), uint64(bodyLen))
}

// readBatch reads the commands of a request.
func readBatch(w http.ResponseWriter, r *http.Request) (commands []command.Command, _ error) {
	var body bytes.Buffer
	// Allocating once avoids copies while a large push is received.
	body.Grow(int(min(max(r.ContentLength, 0), command.MaxEntry)) + bytes.MinRead)
	if _, err := body.ReadFrom(http.MaxBytesReader(w, r.Body, command.MaxEntry)); err != nil {
		return nil, err
	}
	in := wire.NewReader(body.Bytes())
	for in.Len() > 0 && in.Err() == nil && len(commands) < maxBatchCommands {
		commands = append(commands, command.Command{Kind: command.Kind(in.U8()), RequestID: in.ID(), Body: in.Bytes()})
	}
	return commands, in.End()
}

// handlePropose runs on the leader.
func (f *forwarder) handlePropose(w http.ResponseWriter, r *http.Request) {
	f.received.Add(1)
	commands, err := readBatch(w, r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	outcomes := make(chan outcome, len(commands))
	for i, c := range commands {
		go func() { outcomes <- outcomeOf(i, f.propose(r.Context(), c)) }()
	}

	out := json.NewEncoder(w)
	applied := false
	for left := len(commands) - 1; left >= 0; left-- {
		o := <-outcomes
		applied = applied || o.Failure == ""
		_ = out.Encode(o) // the follower may be gone
		if len(outcomes) > 0 {
			continue
		}

		if applied {
			if request, err := f.node.newRequestID(); err == nil { // or else raft's timer announces it
				f.node.proposer.announceCommit(request)
			}
			applied = false
		}
		if left > 0 {
			_ = http.NewResponseController(w).Flush()
		}
	}
}

func (f *forwarder) propose(ctx context.Context, c command.Command) (err error) {
	defer func() { // as net/http would for the handler's own goroutine
		if p := recover(); p != nil {
			f.node.opts.Log.Error().Any("panic", p).Bytes("stack", debug.Stack()).Msg("panic in a forwarded command")
			err = fmt.Errorf("%w (panic: %v)", ErrOutcomeUnknown, p)
		}
	}()

	if f.node.opts.Admit != nil {
		release, err := f.node.opts.Admit(ctx, c.Kind, c.Body)
		if err != nil {
			return err
		}
		defer release()
	}
	_, err = f.node.proposeLocal(ctx, c.Kind, c.RequestID, c.Body)
	return err
}

// batch is one request with forwarded commands. forwarder.mu guards its fields until it is sent, and
// waiting afterwards too.
type batch struct {
	leader   string
	data     []byte
	borrowed []byte       // follows data; the body of a large command
	outcomes []chan error // one per command; each holds one error
	waiting  int          // callers that have not returned
	gaveUp   bool         // some caller has returned without an outcome
	sent     bool         // no more commands may be added

	cancel   context.CancelFunc
	answered chan struct{} // closed at the first outcome
	bodyRead chan struct{} // closed once borrowed is no longer read
}

// send forwards a command to the leader. It returns the same errors as Propose; nil means that the
// leader has applied the command.
func (f *forwarder) send(ctx context.Context, leader string, kind command.Kind, request [16]byte, body []byte) error {
	done := make(chan error, 1)
	large := len(body) > maxCopiedBody

	f.mu.Lock()
	b := f.latest
	if large || b == nil || b.sent || b.leader != leader || len(b.outcomes) == maxBatchCommands {
		b = f.startBatchLocked(leader, large)
	}
	b.data = appendForwardHeader(b.data, kind, request, len(body))
	if large {
		b.borrowed = body
		defer func() { <-b.bodyRead }()
	} else {
		b.data = append(b.data, body...)
	}
	b.outcomes = append(b.outcomes, done)
	b.waiting++
	f.mu.Unlock()

	select {
	case err := <-done:
		f.leave(b, false)
		return err
	case <-ctx.Done():
		f.leave(b, true)
		return fmt.Errorf("%w (forwarded to node %s: %w)", ErrOutcomeUnknown, leader, context.Cause(ctx))
	}
}

// leave cancels a batch if nobody waits for the outcomes that it lacks. The leader then withdraws the
// commands that it has not proposed yet.
func (f *forwarder) leave(b *batch, gaveUp bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	b.waiting--
	b.gaveUp = b.gaveUp || gaveUp
	if b.waiting == 0 && b.gaveUp {
		b.sent = true
		b.cancel()
	}
}

// startBatchLocked returns a new batch, which is sent in the background. A batch that is alone gets no
// second command.
func (f *forwarder) startBatchLocked(leader string, alone bool) *batch {
	// The callers give up earlier. This limit only ends a response that hangs after its last outcome.
	ctx, cancel := context.WithTimeout(f.node.lifetime, 2*proposeTimeout)
	b := &batch{leader: leader, cancel: cancel, answered: make(chan struct{}), bodyRead: make(chan struct{})}
	var previous chan struct{}
	if !alone {
		if f.latest != nil {
			previous = f.latest.answered
		}
		f.latest = b
	}

	go func() {
		defer cancel()
		if previous != nil {
			select {
			case <-previous:
			case <-time.After(gatherTime):
			}
		}

		f.mu.Lock()
		b.sent = true
		f.mu.Unlock()
		f.post(ctx, b)
	}()
	return b
}

// post sends a batch, and gives each of its commands an outcome.
func (f *forwarder) post(ctx context.Context, b *batch) {
	answered := sync.OnceFunc(func() { close(b.answered) })
	defer answered()
	pending := b.outcomes
	err := f.exchange(ctx, b, func(o outcome) {
		answered()
		if o.Command >= 0 && o.Command < len(pending) && pending[o.Command] != nil {
			pending[o.Command] <- o.err(b.leader)
			pending[o.Command] = nil
		}
	})

	if errors.Is(err, errNotSent) {
		err = fmt.Errorf("%w: %w", ErrNoLeader, err)
	} else {
		err = fmt.Errorf("%w (forwarded to node %s: %w)", ErrOutcomeUnknown, b.leader, err)
	}
	for _, done := range pending {
		if done != nil {
			done <- err
		}
	}
}

// exchange sends a batch, and calls deliver for each outcome in the response. It returns why there are
// no more outcomes, which is io.EOF after a complete response.
func (f *forwarder) exchange(ctx context.Context, b *batch, deliver func(outcome)) error {
	var body io.Reader = bytes.NewReader(b.data)
	closeBody := sync.OnceFunc(func() { close(b.bodyRead) })
	if b.borrowed != nil {
		body = borrowedBody{Reader: io.MultiReader(body, bytes.NewReader(b.borrowed)), close: closeBody}
	}

	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+hostPrefix+b.leader+proposePath, body)
	if err != nil {
		closeBody()
		return fmt.Errorf("%w: %w", errNotSent, err)
	}
	r.ContentLength = int64(len(b.data) + len(b.borrowed))
	r.GetBody = nil // net/http must not send the commands twice

	resp, err := f.client.Do(r)
	if err != nil {
		return err
	}
	defer drain(resp.Body)
	if resp.StatusCode != http.StatusOK {
		text, _ := bufio.NewReader(io.LimitReader(resp.Body, maxErrorBytes)).ReadString('\n')
		return fmt.Errorf("%s: %s", resp.Status, strings.TrimSpace(text))
	}

	for in := json.NewDecoder(resp.Body); ; {
		var o outcome
		if err := in.Decode(&o); err != nil {
			return err
		}
		deliver(o)
	}
}

// borrowedBody is a request body whose bytes the caller may reuse once it is closed.
type borrowedBody struct {
	io.Reader
	close func()
}

// Close returns the bytes to the caller.
func (b borrowedBody) Close() error {
	b.close()
	return nil
}
