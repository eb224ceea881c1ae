package state_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/state"
	"queen/broker/state/consume"
)

// pushSizes pushes one append, with a message for each size in KB.
func (n *node) pushSizes(next *uint32, partition string, sizes ...int) {
	var messages []string
	for i, size := range sizes {
		messages = append(messages, fmt.Sprintf("%d-%d=%s", *next, i, strings.Repeat("1", size*1000)))
	}
	n.apply(1e15, pushCmd(next, 0, item{queue: "q", partition: partition, messages: messages}))
}

// popClaims applies a pop, and returns the delivered ranges (claims) as text. For example,
// "a:0-3#1" means offsets 0 to 2 of partition a, in their first delivery.
func (n *node) popClaims(pop consume.Pop) string {
	var claims []string
	for _, c := range n.apply(1e15, popCmd("q", pop))[0].(*state.PopResult).Claims {
		claims = append(claims, fmt.Sprintf("%s:%d-%d#%d", c.Partition.Name, c.From, c.End, c.Attempt))
	}
	return strings.Join(claims, " ")
}

func TestPopEndsWithTheMessageThatReachesItsByteLimit(t *testing.T) {
	type push struct {
		partition string
		sizes     []int
	}

	for name, c := range map[string]struct {
		pushes     []push
		conflation bool
		want       []string
	}{
		"several appends": {
			pushes: []push{{"a", []int{4}}, {"a", []int{4}}, {"a", []int{4}}, {"a", []int{4}}},
			want:   []string{"a:0-3#1", "a:3-4#1"},
		},
		"one append": {
			pushes: []push{{"a", []int{4, 4, 4, 4, 4, 4, 4}}},
			want:   []string{"a:0-3#1", "a:3-6#1", "a:6-7#1"},
		},
		"messages above the limit": {
			pushes: []push{{"a", []int{50, 50}}},
			want:   []string{"a:0-1#1", "a:1-2#1"},
		},
		"several partitions": {
			pushes: []push{{"a", []int{6}}, {"b", []int{6, 6}}, {"c", []int{1}}},
			want:   []string{"a:0-1#1 b:0-1#1", "c:0-1#1 b:1-2#1"},
		},
		"conflation": {
			pushes:     []push{{"a", []int{50}}, {"a", []int{6}}, {"b", []int{6}}, {"c", []int{6}}},
			conflation: true,
			want:       []string{"a:1-2#1 b:0-1#1", "c:0-1#1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			var next uint32
			for _, p := range c.pushes {
				n.pushSizes(&next, p.partition, p.sizes...)
			}

			pop := consume.Pop{Group: "g", Conflation: c.conflation, Batch: 100, Partitions: 8, MaxBytes: 10_000}
			for _, want := range append(c.want, "") {
				if got := n.popClaims(pop); got != want {
					t.Fatalf("claims %q, want %q", got, want)
				}
			}
		})
	}
}

// A restarted node must know that the queue has large appends. Otherwise its pops would deliver
// more messages than the same pops on other nodes.
func TestByteLimitOfPopsHoldsAfterRestart(t *testing.T) {
	for _, size := range []int{1, 20} { // 1 KB stays in the open segment, while 20 KB fills and seals segments
		n := newNode(t)
		var next uint32
		n.pushSizes(&next, "a", size)
		n.pushSizes(&next, "a", size)
		n.close()
		restarted := openNode(t, n.fs, 2)
		t.Cleanup(restarted.close)
		pop := consume.Pop{Group: "g", Batch: 2, MaxBytes: 1000, Lease: consume.LeaseID{1}}
		for range 2 { // the second pop is a retry of the first
			if got := restarted.popClaims(pop); got != "a:0-1#1" {
				t.Errorf("messages of %d KB: claims %q", size, got)
			}
		}
	}
}
