package broker

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/state"
)

func TestDefaultRetentionInANewCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logs lockedBuffer
		c := newCluster(t, 3)
		defer c.stopAll()
		c.configure = func(_ int, opts *Options) {
			opts.Log = zerolog.New(&logs)
		}
		c.start(1, false)
		c.start(2, false)
		c.start(3, false)
		c.waitReady(1, 2, 3)

		synctest.Wait()
		applied := c.nodes[1].State().Applied()
		must(t, c.nodes[1].SetDefaultRetention(t.Context(), state.DefaultRetention{}))
		if c.nodes[1].State().Applied() != applied {
			t.Error("a node without a default has proposed a command")
		}

		day := state.DefaultRetention{Seconds: 86400}
		must(t, c.nodes[1].SetDefaultRetention(t.Context(), day))
		mustPush(t, c.nodes[1], "first", "p", 0, 1)
		must(t, c.nodes[3].SetDefaultRetention(t.Context(), day))
		must(t, c.nodes[2].SetDefaultRetention(t.Context(), state.DefaultRetention{}))
		mustPush(t, c.nodes[1], "second", "p", 0, 1)

		c.requireSameState("two queues", 1, 2, 3)
		must(t, c.nodes[3].State().Read(func(r *state.Reader) error {
			first, _ := r.QueueByID(1)
			second, _ := r.QueueByID(2)
			if first.Int(command.OptRetentionSeconds) != day.Seconds || second.Bool(command.OptRetentionEnabled) {
				t.Errorf("options %v and %v, want the default only for the first queue", first.Options, second.Options)
			}
			return nil
		}))
		if n := strings.Count(logs.String(), "changing the default retention"); n != 2 {
			t.Errorf("%d changes were logged, want 2", n)
		}
	})
}
