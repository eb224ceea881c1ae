package raftnode

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/internal/testutil/pipenet"
	"queen/internal/testutil/rounds"
)

// pipeLayer is a StreamLayer on pipes.
type pipeLayer struct {
	net.Listener
	net *pipenet.Net
}

func (l pipeLayer) Dial(to raft.ServerAddress, limit time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return l.net.Dialer("a")(ctx, string(to))
}

// TestPipelineSendsWithoutConsumer checks that the sender of a pipeline does not block when raft no
// longer reads the responses. raft stops reading at a response that reveals a gap or a newer term,
// but may still be sending. If the sender blocked, the follower would get nothing more, and the
// node could not stop.
func TestPipelineSendsWithoutConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n pipenet.Net
		ends := map[string]*raft.NetworkTransport{}
		for _, address := range []string{"a", "b"} {
			l, err := n.Listen(address)
			if err != nil {
				t.Fatal(err)
			}
			ends[address] = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
				Stream:  pipeLayer{Listener: l, net: &n},
				MaxPool: 1,
				Timeout: rpcTimeout,
			})
		}

		ctx, stop := context.WithCancel(t.Context())
		go func() {
			for {
				select {
				case rpc := <-ends["b"].Consumer():
					rpc.Respond(&raft.AppendEntriesResponse{Term: 1}, nil)
				case <-ctx.Done():
					return
				}
			}
		}()

		inner, err := ends["a"].AppendEntriesPipeline("b", "b")
		if err != nil {
			t.Fatal(err)
		}
		observed := 0
		p := newPipeline(inner, nil, func(raft.AppendFuture) { observed++ })

		const calls = 20
		sent := make(chan error, 1)
		go func() {
			for i := range uint64(calls) {
				if _, err := p.AppendEntries(&raft.AppendEntriesRequest{Term: 1, PrevLogEntry: i},
					&raft.AppendEntriesResponse{}); err != nil {
					sent <- err
					return
				}
			}
			sent <- nil
		}()
		select {
		case err := <-sent:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(time.Hour):
			t.Error("sender is blocked on unread responses")
		}

		synctest.Wait()
		for i := range uint64(observed) { // a late reader still gets the responses in order
			if got := (<-p.Consumer()).Request().PrevLogEntry; got != i {
				t.Errorf("response %d belongs to request %d", i, got)
			}
		}
		if observed != calls {
			t.Errorf("%d of %d requests got a response", observed, calls)
		}

		stop()
		if err := errors.Join(p.Close(), ends["a"].Close(), ends["b"].Close()); err != nil {
			t.Error(err)
		}
	})
}

// countingPipeline counts requests, and never responds.
type countingPipeline struct {
	raft.AppendPipeline
	sent int
}

func (p *countingPipeline) AppendEntries(
	*raft.AppendEntriesRequest, *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	p.sent++
	return nil, nil
}

func (p *countingPipeline) Consumer() <-chan raft.AppendFuture { return nil }
func (p *countingPipeline) Close() error                       { return nil }

func TestPipelineSendsNewsAtOnceAndEveryFifthRepeat(t *testing.T) {
	inner := &countingPipeline{}
	p := newPipeline(inner, nil, nil)
	defer p.Close()

	for _, step := range []struct {
		name         string
		prev, commit uint64
		entries      []*raft.Log
		calls, want  int
	}{
		{name: "the first request", prev: 7, commit: 6, calls: 1, want: 1},
		{name: "four repeats", prev: 7, commit: 6, calls: 4, want: 0},
		{name: "the fifth repeat", prev: 7, commit: 6, calls: 1, want: 1},
		{name: "ten more repeats", prev: 7, commit: 6, calls: 10, want: 2},
		{name: "a new commit index", prev: 7, commit: 7, calls: 1, want: 1},
		{name: "a new entry", prev: 7, commit: 7, entries: []*raft.Log{{Index: 8}}, calls: 1, want: 1},
	} {
		inner.sent = 0
		for range step.calls {
			req := &raft.AppendEntriesRequest{
				PrevLogEntry: step.prev, LeaderCommitIndex: step.commit, Entries: step.entries,
			}
			if _, err := p.AppendEntries(req, &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
		}
		if inner.sent != step.want {
			t.Errorf("%s: %d requests were sent, want %d", step.name, inner.sent, step.want)
		}
	}
}

// TestAppendEntriesSizeIsBounded checks that one RPC carries at most 8 MiB of entries, or a single
// larger entry, and that the follower gets all entries.
func TestAppendEntriesSizeIsBounded(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		offline := c.others(leader)[0]
		time.Sleep(time.Second)

		c.stop(offline)
		const mib = 1 << 20
		for i, size := range []int{3 * mib, 3 * mib, 3 * mib, 3 * mib, 9 * mib, 3 * mib, 1, 2} {
			if err := c.push(leader, strings.Repeat(string(rune('a'+i)), size)); err != nil {
				t.Fatal(err)
			}
		}

		c.stores[offline].maxWriteBytes.Store(0)
		c.start(offline, false)
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got, want := c.states[offline].pushed(), c.states[leader].pushed(); !slices.Equal(got, want) ||
			len(want) != 8 {
			t.Errorf("the follower has %d commands, the leader %d", len(got), len(want))
		}
		if maxBytes := c.stores[offline].maxWriteBytes.Load(); maxBytes < 9*mib || maxBytes > 9*mib+1000 {
			t.Errorf("one RPC carried %d bytes of entries", maxBytes)
		}

		c.stop(offline)
		for i := range 6 {
			if err := c.push(leader, strings.Repeat(fmt.Sprint(i), 3*mib)); err != nil {
				t.Fatal(err)
			}
		}

		c.stores[offline].maxWriteBytes.Store(0)
		c.start(offline, false)
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if maxBytes := c.stores[offline].maxWriteBytes.Load(); maxBytes < 3*mib || maxBytes > maxAppendBytes {
			t.Errorf("one RPC carried %d bytes of entries", maxBytes)
		}
		if got := len(c.states[offline].pushed()); got != 14 {
			t.Errorf("the follower has %d commands of 14", got)
		}
	})
}
