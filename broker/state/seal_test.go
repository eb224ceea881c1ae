package state_test

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/statetest"
	"queen/stages/record"
)

// openFullSizeNode opens a node that seals by size only at 64 MiB.
func openFullSizeNode(t *testing.T, fs *crashdisk.FS) *node {
	segments, err := segment.Open(segment.Options{FS: fs, Dir: "segments", Generation: 1})
	if err != nil {
		t.Fatal(err)
	}
	s, err := statetest.Open(state.Options{FS: fs, Dir: "state", Segments: segments,
		Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	if err != nil {
		t.Fatal(err)
	}
	n := &node{t: t, fs: fs, segments: segments, State: s}
	t.Cleanup(n.close)
	return n
}

// reclaim drops the segments that are no longer needed, and returns the size of the rest.
func (n *node) reclaim(id record.QueueID) int64 {
	n.t.Helper()
	if err := n.Flush(); err != nil {
		n.t.Fatal(err)
	}
	if _, err := n.Reclaim(); err != nil {
		n.t.Fatal(err)
	}
	return n.segments.View(id).Size()
}

func TestSmallQueueNeitherFillsItsQuotaNorTheDisk(t *testing.T) {
	const limit = 50_000
	fs := crashdisk.New()
	q := &sizedQueue{node: openFullSizeNode(t, fs)}
	q.push(2000)
	q.apply(0, configureCmd(command.Configure{Queue: "q", Options: sizeLimit(limit)}))

	for round := range 12 {
		q.apply(0, limitedRetainCmd(1))
		if stored := q.storage().Records; stored > limit || stored < limit/2 {
			t.Errorf("round %d: the quota counts %d bytes, with a retentionBytes of %d", round, stored, limit)
		}
		if size := q.reclaim(1); round > 0 && size > 3<<19 {
			t.Errorf("round %d: the segments have %d bytes", round, size)
		}
		q.push(200)
	}

	before := q.storage().Records
	q.close()
	if after := openFullSizeNode(t, fs).storage().Records; after != before {
		t.Errorf("a restart has changed the bytes of records from %d to %d", before, after)
	}
}

func TestTrickleOfPushesIsSealedByAge(t *testing.T) {
	const hour = 3600 * sizedSecond
	for _, c := range []struct{ retentionDays, segments int }{{0, 1}, {1, 14}, {32, 4}} {
		q := &sizedQueue{node: openFullSizeNode(t, crashdisk.New())}
		q.apply(hour, configureCmd(command.Configure{Queue: "q", Options: []command.Option{
			{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
			{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: int64(c.retentionDays) * 86400},
		}}))
		for range 96 {
			q.apply(q.Now()+hour, tickCmd())
			q.push(1)
		}
		if got := q.segments.View(1).NumSegments(); got != c.segments {
			t.Errorf("a retention of %d days gives %d segments, want %d", c.retentionDays, got, c.segments)
		}
	}
}

// One node restarts on the way, and must seal the same segments as the other.
func TestOpenSegmentsHaveALimitedNumberOfAppends(t *testing.T) {
	const queues, limit = 4, 2000
	disk := crashdisk.New()
	nodes := []*node{openFullSizeNode(t, crashdisk.New()), openFullSizeNode(t, disk)}
	next := uint32(0)

	for round := range 100 {
		if round == 50 {
			nodes[1].close()
			nodes[1] = openFullSizeNode(t, disk)
		}

		var items []item
		for i := range 100 {
			queue := strings.Repeat("q", 1+i%queues)
			items = append(items, item{queue: queue, partition: fmt.Sprint(i), messages: []string{"=1"}})
		}
		push := pushCmd(&next, 0, items...)
		for _, n := range nodes {
			n.SetMaxOpenAppends(limit)
			n.apply(0, push)
		}

		open := 0
		for id := range record.QueueID(queues) {
			view := nodes[0].segments.View(id + 1)
			appends, _ := view.OpenSegment()
			open += appends
			if other := nodes[1].segments.View(id + 1).Tail(); other != view.Tail() || other.Seg > 5 {
				t.Fatalf("round %d: queue %d ends at %v and at %v", round, id+1, view.Tail(), other)
			}
		}
		if open > limit {
			t.Fatalf("round %d: the open segments have %d appends", round, open)
		}
	}
}
