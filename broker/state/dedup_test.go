package state_test

import (
	"strings"
	"testing"

	"queen/stages/record"
)

// TestIDsAreStoredAtNewBucketOrLimit checks when transaction IDs move from memory to pebble. They
// move with a queue's first record in a new hour (a bucket). They also move when memory holds too
// many IDs, or when startup would have to read too many bytes to restore them.
func TestIDsAreStoredAtNewBucketOrLimit(t *testing.T) {
	n, next := newNode(t), uint32(0)
	n.SetMaxRecent(10, 2000)
	for i, tc := range []struct {
		queue    string
		messages []string
		stored   int // expected number of IDs in pebble, for all queues together
	}{
		{"q", []string{"a=1"}, 1},
		{"q", []string{"b=1", "c=1", "d=1", "e=1", "f=1"}, 1},
		{"r", []string{"a=1"}, 2},
		{"r", []string{"b=1", "c=1", "d=1", "e=1", "f=1"}, 2},
		{"q", []string{"a=1"}, 2},
		{"q", []string{"=1"}, 13},
		{"r", []string{"=1"}, 13},
		{"q", []string{"=" + strings.Repeat("x", 2000)}, 15},
		{"q", []string{"=1"}, 15},
	} {
		n.apply(record.Micros(i), pushCmd(&next, 0, item{tc.queue, "p", 0, tc.messages}))
		stored, err := n.Dump()
		if err != nil {
			t.Fatal(err)
		}

		bytes := 0
		for line := range strings.Lines(stored) {
			if strings.HasPrefix(line, "I ") {
				bytes += len(line[strings.Index(line, "= ")+2:]) / 2
			}
		}
		if bytes != 57*tc.stored {
			t.Errorf("push %d: entries of %d bytes, want %d records", i, bytes, tc.stored)
		}
	}
}
