package raftnode

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
)

// TestRoutineRaftMessagesAreDemoted checks that an ordinary start, stop or removal of a node logs
// nothing that looks like an error.
func TestRoutineRaftMessagesAreDemoted(t *testing.T) {
	var b bytes.Buffer
	l := newRaftLogger(zerolog.New(&b).Level(zerolog.InfoLevel), time.Now)
	l.Error("failed to accept connection", "error", fmt.Errorf("accept: %w", net.ErrClosed))
	l.Warn("Election timeout reached, restarting election")
	l.Error("failed to make requestVote RPC", "target", raft.Server{ID: "2"}, "error",
		errors.New(errCannotVote.Error()))
	if b.Len() > 0 {
		t.Errorf("routine messages were logged: %s", &b)
	}
	l.Error("failed to accept connection", "error", io.ErrUnexpectedEOF)
	l.Warn(nonVoterMessage)
	lines := strings.Split(b.String(), "\n")
	if len(lines) != 3 || !strings.Contains(lines[0], `"level":"error"`) ||
		!strings.Contains(lines[1], "if it was removed from the cluster, stop it") {
		t.Errorf("%q", lines)
	}
}
