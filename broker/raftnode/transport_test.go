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

// TestAppendEntriesSizeIsBounded checks that one RPC carries at most 8 MiB of entries, or a single
// larger entry, and that the follower gets all entries.
func TestAppendEntriesSizeIsBounded(t *testing.T) {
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
