package raftnode

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/raftnode/peer"
)

// The steps introduce a key, and then replace it, one node at a time.
func TestKeyNeedsAMajorityOfTheVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys := map[string]string{}
		c := newClusterWith(t, 3, func(id string, _ *peer.Options, o *Options) { o.Key = keys[id] })
		defer c.stopAll()
		c.waitForLeader(c.ids()...)

		restart := func(id, key string) {
			c.stop(id)
			keys[id] = key
			c.start(id, false)
			time.Sleep(keyCheckLifetime)
		}
		accepts := func(ids ...string) {
			t.Helper()
			start := time.Now()
			for _, id := range ids {
				if err := c.nodes[id].CheckKey(t.Context()); err != nil || time.Since(start) > 0 {
					t.Fatalf("node %s, after %s: %v", id, time.Since(start), err)
				}
			}
		}
		refuses := func(id string, temporary bool, text string) {
			t.Helper()
			err := c.nodes[id].CheckKey(t.Context())
			keyErr, ok := errors.AsType[*KeyError](err)
			if !ok || keyErr.Temporary != temporary || !strings.Contains(err.Error(), text) {
				t.Fatalf("node %s: got %#v, want a refusal with %q", id, err, text)
			}
		}

		accepts("1", "2", "3")

		restart("1", "a")
		accepts("2", "3")
		refuses("1", false, "(node 2 has no key, node 3 has no key): restart the others with")

		restart("2", "a")
		accepts("1", "2")
		refuses("3", false, "this node (3) has no key")

		restart("3", "b")
		refuses("3", false, "(node 1 has key a, node 2 has key a): restart node 3 with")
		c.partition("3", c.others("3"), true)
		accepts("1", "2")
		c.partition("3", c.others("3"), false)

		c.stop("2")
		time.Sleep(keyCheckLifetime)
		refuses("1", true, "node 2 does not respond, node 3 has key b")
		refuses("3", true, "try again")

		keys["2"] = "b"
		c.start("2", false)
		accepts("2", "3")
		refuses("1", false, "restart node 1 with")
	})
}
