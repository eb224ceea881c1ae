package state_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// legacyDir is a directory written by an older build, which kept each transaction ID in an entry of
// its own (docs/reference/formats.md section 5, table D). It has these records:
//   - At 7201 s, partition p got the IDs a and b, and a record without an ID. Partition o got a.
//   - At 7202 s, partition p got c.
const legacyDir = "../testdata/ids-1"

// openLegacy opens a copy of legacyDir.
func openLegacy(t *testing.T) *node {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(legacyDir)); err != nil {
		t.Fatal(err)
	}
	segments, err := segment.Open(segment.Options{FS: vfs.Default, Dir: filepath.Join(dir, "segments"), Generation: 2})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{Dir: filepath.Join(dir, "state"), Segments: segments,
		Fatal: func(err error) {
			t.Error(err)
		}})
	if err != nil {
		t.Fatal(err)
	}
	return &node{t: t, segments: segments, State: s}
}

// TestLegacyIDsAreDeduplicated checks that IDs stored by an older build count as duplicates until
// the dedup window ends. That must still hold after this build has stored IDs of its own.
func TestLegacyIDsAreDeduplicated(t *testing.T) {
	const second, hour = record.Micros(1_000_000), record.Micros(3_600_000_000)
	n, next := openLegacy(t), uint32(100)
	defer n.close()
	before, err := n.Dump()
	if err != nil {
		t.Fatal(err)
	}
	tail := before[strings.Index(before, "\nT ")+len("\nT "):][:16+len(" = 01")+24]
	if !strings.Contains(before, "\nU "+tail+strings.Repeat("0", 16)+"\n") {
		t.Errorf("dedup marker of a legacy queue is not at its tail; entries:\n%s", before)
	}
	push := func(at record.Micros, partition string, messages ...string) string {
		return formatPush(n.apply(at, pushCmd(&next, 1, item{"q", partition, 0, messages}))[0].(*state.PushResult))
	}
	want := func(got, want string) {
		t.Helper()
		if !strings.HasSuffix(got, want+"\n") {
			t.Errorf("%s, want %s", got, want)
		}
	}
	at := 2*hour + 10*second
	want(push(at, "p", "a=x", "new=x", "c=x", "b=x"),
		"0 base=4 [0 is a duplicate of offset 0, message 1] [2 is a duplicate of offset 3, "+
			"message 6] [3 is a duplicate of offset 1, message 2]")
	want(push(at, "o", "a=x", "b=x"), "0 base=1 [0 is a duplicate of offset 0, message 4]")
	for i := range 3 * maxRecent { // enough new IDs to move some to pebble, in the same hour as the legacy IDs
		n.SetMaxRecent(maxRecent, maxRecentBytes)
		push(at, "p", fmt.Sprintf("t%d=x", i))
	}
	want(push(at, "p", "a=x", "new=x"),
		"0 base=-1 [0 is a duplicate of offset 0, message 1] [1 is a duplicate of offset 4, message 102]")
	want(push(3*hour+second, "p", "a=x", "c=x"), "0 base=65 [1 is a duplicate of offset 3, message 6]")
	stored, err := n.Dump()
	if err != nil || strings.Count("\n"+stored, "\nD ") != 5 || !strings.Contains(stored, "\nU ") {
		t.Errorf("%v, entries\n%s", err, stored)
	}
	push(9*hour, "p", "z=x")
	if stored, err := n.Dump(); err != nil || strings.Contains(stored, "\nD ") || strings.Count(stored, "\nI ") != 1 {
		t.Errorf("%v, entries\n%s", err, stored)
	}
}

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
