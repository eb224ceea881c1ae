package raftnode

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/stages/record"
)

// capturingApplier captures the submitted entry and never commits it.
type capturingApplier struct{ got chan []byte }

func (l capturingApplier) Apply(entry []byte, _ time.Duration) raft.ApplyFuture {
	l.got <- entry
	return failedFuture{}
}

// failedFuture always returns an error.
type failedFuture struct{ raft.ApplyFuture }

func (failedFuture) Error() error { return errors.New("over") }

// TestBodyIsReusableAfterPropose checks that the caller may reuse the body once Propose has
// returned, even if the caller gave up while the command was being packed into an entry. The entry
// holds what was proposed. (With -race the test fails even if the bytes happen to be right.)
func TestBodyIsReusableAfterPropose(t *testing.T) {
	packing := make(chan struct{})
	log := capturingApplier{got: make(chan []byte, 1)}
	returned := make(chan struct{})
	now := func() record.Micros { // called between taking a command and encoding it
		close(packing)
		select {
		case <-returned: // must not happen: the body has not been read yet
		case <-time.After(50 * time.Millisecond):
		}
		return 1
	}

	p := newProposer(log, now, func() bool { return true })
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { p.packLoop(ctx); close(done) }()

	caller, giveUp := context.WithCancel(t.Context())
	go func() { <-packing; giveUp() }()
	body := []byte("what was proposed")
	_, err := p.propose(caller, &proposal{kind: command.KindPush, body: body})
	copy(body, "something else...")
	close(returned)
	if !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("a command that was packed: %v", err)
	}

	commands, err := command.Decode(<-log.got)
	if err != nil || len(commands) != 1 || string(commands[0].Body) != "what was proposed" {
		t.Errorf("the entry holds %v, %v", commands, err)
	}

	stop()
	<-done
	p.respondLoop()
}
