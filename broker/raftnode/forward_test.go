package raftnode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/raftnode/peer"
	"queen/internal/testutil/hostile"
	"queen/stages/sinkapi"
)

// TestForwardedBodyIsNotCopied checks that a large forwarded command is not copied while it is
// read. The limit is 2.5 times the body's size. The handler allocates twice that size under the
// race detector, and io.ReadAll would allocate five times that size.
func TestForwardedBodyIsNotCopied(t *testing.T) {
	got := 0
	c := &forwarder{
		node: &Node{
			opts: Options{Admit: func(_ context.Context, _ command.Kind, body []byte) (func(), error) {
				got = len(body)
				return nil, ErrUnknownCommand
			}},
		},
	}

	body := make([]byte, 8<<20)
	request := append(appendForwardHeader(nil, 3, [16]byte{}, len(body)), body...)
	hostile.Bounded(t, 5*len(body)/2, 1, func() {
		r := httptest.NewRequest("POST", proposePath, bytes.NewReader(request))
		w := httptest.NewRecorder()
		c.handlePropose(w, r)
		if !strings.Contains(w.Body.String(), failedUnknownCommand) || got != len(body) {
			t.Errorf("%d %s, %d bytes", w.Code, w.Body, got)
		}
	})
}

// TestForwardToHungLeaderEndsAtElection checks a command that was forwarded to a leader that no
// longer responds. Soon after the next election, and well before the command's deadline, the caller
// must learn that the outcome is unknown. The next command succeeds.
func TestForwardToHungLeaderEndsAtElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		leader := c.waitForLeader(c.ids()...)
		others := c.others(leader)
		for _, id := range c.ids() { // so that the streams are open
			if err := c.push(id, "before, from "+id); err != nil {
				t.Fatal(err)
			}
		}

		c.partition(leader, others, true)
		results := make(chan error, len(others))
		for _, id := range others {
			go func() {
				_, err := c.nodes[id].Propose(t.Context(), command.KindPush, []byte("to a hung leader, from "+id))
				results <- err
			}()
		}

		now := c.waitForLeader(others...)
		start := time.Now()
		for range others {
			if err := <-results; !errors.Is(err, sinkapi.ErrOutcomeUnknown) || time.Since(start) > responseGrace {
				t.Errorf("returned after %s: %v", time.Since(start), err)
			}
		}
		if err := c.push(now, "after"); err != nil {
			t.Error(err)
		}

		c.partition(leader, others, false)
		time.Sleep(2 * rpcTimeout)
		for _, id := range c.ids() {
			if err := c.push(id, "after healing, from "+id); err != nil {
				t.Errorf("node %s: %v", id, err)
			}
		}
	})
}

// The network and the disks take no time here, so any time that passes is a timer's.
func TestWriteThroughAFollowerWaitsForNoTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		defer c.stopAll()
		follower := c.others(c.waitForLeader(c.ids()...))[0]
		time.Sleep(time.Second)
		start := time.Now()
		for i := range 20 {
			if err := c.push(follower, fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("20 writes took %v", took)
		}
	})
}

func TestCommandsOfOneBatchHaveTheirOwnOutcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stoppedCluster(t)
		defer c.stopAll()

		withdrawn := make(chan string, 2)
		c.configure = func(_ string, _ *peer.Options, o *Options) {
			o.Admit = func(ctx context.Context, _ command.Kind, body []byte) (func(), error) {
				switch text := string(body); {
				case text == "full":
					return nil, &DiskFullError{Node: "7"}
				case text == "panics":
					panic("a bug")
				case strings.HasPrefix(text, "waits"):
					<-ctx.Done()
					withdrawn <- text
					return nil, ctx.Err()
				}
				return func() {}, nil
			}
		}

		c.startAll()
		leader := c.waitForLeader(c.ids()...)
		follower := c.others(leader)[0]
		time.Sleep(time.Second)
		before := c.nodes[leader].forwarder.received.Load()
		start := time.Now()

		var callers sync.WaitGroup
		propose := func(text string, timeout time.Duration, want func(error) bool) {
			callers.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				_, err := c.nodes[follower].Propose(ctx, command.KindPush, []byte(text))
				if !want(err) || time.Since(start) > timeout {
					t.Errorf("%s: %v after %v", text, err, time.Since(start))
				}
			})
		}
		isUnknown := func(err error) bool { return errors.Is(err, sinkapi.ErrOutcomeUnknown) }

		propose("waits, in the first batch", time.Second, isUnknown)
		synctest.Wait()
		propose("waits, in the second batch", time.Second, isUnknown)
		propose("panics", 10*gatherTime, isUnknown)
		propose("full", 10*gatherTime, func(err error) bool {
			full, ok := errors.AsType[*DiskFullError](err)
			return ok && full.Node == "7"
		})
		for i := range 50 {
			propose(fmt.Sprint(i), 10*gatherTime, func(err error) bool { return err == nil })
		}

		callers.Wait()
		synctest.Wait()
		if batches := c.nodes[leader].forwarder.received.Load() - before; batches != 2 || len(withdrawn) != 2 {
			t.Errorf("%d batches, and %d commands were withdrawn; want 2 of each", batches, len(withdrawn))
		}
	})
}

func TestInvalidBatchProposesNothing(t *testing.T) {
	one := appendForwardHeader(nil, command.KindTick, [16]byte{}, 0)
	for _, body := range [][]byte{
		one[:5], append(slices.Clone(one), 3), appendForwardHeader(nil, 3, [16]byte{}, 1<<40),
		bytes.Repeat(one, maxBatchCommands+1),
	} {
		w := httptest.NewRecorder()
		new(forwarder).handlePropose(w, httptest.NewRequest("POST", proposePath, bytes.NewReader(body)))
		if w.Code != 400 {
			t.Errorf("%.40x: %d %s", body, w.Code, w.Body)
		}
	}
}
