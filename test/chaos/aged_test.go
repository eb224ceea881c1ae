package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/sinkstate"
	"queen/internal/testutil/tabletest"
	lakerecord "queen/stages/record"
	"queen/test/harness"
)

// An aged queue has small windows from the days before the run. During the faults it gets one round: a push,
// which makes its last day ready for compaction, a new column, a fill, and a step that interferes with that fill.
const (
	agedPrefix    = "aged-"
	agedDays      = 2 // the log clock takes a minute to follow each jump of a day
	windowsPerDay = 3
	agedBatch     = 50 // the records of a window
	agedColumn    = "late"

	// erasedAgedPrefix selects the queues that get their round from the operators of erasures_test.go.
	erasedAgedPrefix = agedPrefix + "2-"
)

// These steps interfere with a fill. A queue's name ends with its step.
const (
	stepNone     = "none"
	stepDrop     = "drop"
	stepRemirror = "remirror"
	stepDelete   = "delete"
)

func agedQueues() (names []string) {
	for n := range 3 {
		for _, step := range []string{stepNone, stepDrop, stepRemirror, stepDelete} {
			names = append(names, fmt.Sprint(agedPrefix, n, "-", step))
		}
	}
	return names
}

func stepOf(queue string) string { return queue[strings.LastIndex(queue, "-")+1:] }

// aged runs the rounds of the aged queues.
type aged struct {
	c        *cluster
	firstDay string // the first day that stays after a drop

	mu          sync.Mutex
	directories []string // that the remirrors want emptied
	isEmptied   bool
}

// newAged pushes the records of the past days. The clocks must be agedDays behind, and are right afterwards.
func newAged(c *cluster) (*aged, error) {
	a := &aged{c: c}
	if err := c.configure(`{"dedupWindowSeconds":604800}`, agedQueues()...); err != nil {
		return nil, err
	}

	for day := -agedDays; day < 0; day++ {
		for window := range windowsPerDay {
			if err := a.push(fmt.Sprint(day, "/", window), agedQueues()...); err != nil {
				return nil, err
			}
			if err := a.waitMirrored(time.Time{}, agedQueues()...); err != nil {
				return nil, err
			}
		}

		offset := time.Duration(day+1) * 24 * time.Hour
		for _, n := range c.nodes {
			if err := n.setClock(int(offset.Seconds())); err != nil {
				return nil, err
			}
		}
		if err := a.waitMirrored(time.Now().Add(offset), agedQueues()...); err != nil {
			return nil, err
		}
	}
	a.firstDay = time.Now().UTC().AddDate(0, 0, 1-agedDays).Format(time.DateOnly)
	return a, nil
}

func (a *aged) push(batch string, queues ...string) error {
	var items []harness.Item
	for _, queue := range queues {
		for n := range agedBatch {
			items = append(items, harness.Item{
				Queue: queue, Partition: fmt.Sprint("p", n%partitions), TxID: fmt.Sprint(batch, "/", n),
				Payload: fmt.Sprintf(`{"total":%d.25}`, n),
			})
		}
	}
	return a.c.call(http.MethodPost, "/api/v1/push", harness.PushBody(items))
}

// waitMirrored waits until the log clock has reached notBefore, and the lake has all records of the queues.
func (a *aged) waitMirrored(notBefore time.Time, queues ...string) error {
	var since lakerecord.Micros
	// A remirror waits 120 s for late requests, and twice as long while the log clock is ahead.
	return poll(3*drainLimit, func() error {
		var resp protocol.CompletenessResponse
		if _, err := a.c.nodes[0].get(a.c.clients.slow, protocol.CompletenessPath, &resp); err != nil {
			return err
		}
		if int64(resp.Now) < notBefore.UnixMicro() {
			return fmt.Errorf("the log clock is at %s", resp.Now.ISO())
		}
		since = cmp.Or(since, resp.Now)
		for _, queue := range queues {
			i := slices.IndexFunc(resp.Queues, func(c sinkstate.Completeness) bool { return c.Queue == queue })
			if i < 0 || resp.Queues[i].Through < since {
				return fmt.Errorf("the lake lacks records of %s: %+v\n%s", queue, resp.Queues, a.c.describeSinks())
			}
		}
		return nil
	})
}

// run gives one queue after another its round. Once ctx has ended, it no longer pauses between them.
func (a *aged) run(ctx context.Context, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 400))
	for _, queue := range slices.DeleteFunc(agedQueues(), isErased) {
		wait(ctx, between(r, 2*time.Second, 25*time.Second))
		if err := a.round(queue, r); err != nil {
			a.c.t.Errorf("%s: %v", queue, err)
		}
	}
}

func (a *aged) round(queue string, r *rand.Rand) error {
	a.c.operators.RLock()
	defer a.c.operators.RUnlock()

	column := fmt.Sprintf(`{"queue":%q,"options":{"columns":[{"name":%q,"type":"decimal(9,2)","path":["total"]}]}}`,
		queue, agedColumn)
	err := errors.Join(a.push("today", queue), a.c.call(http.MethodPost, "/api/v1/configure", []byte(column)))
	if err != nil {
		return err
	}
	fill := protocol.FillRequest{Queue: queue}
	if err := poll(drainLimit, func() error { return a.c.postToAny(protocol.FillPath, fill, new(any)) }); err != nil {
		return err
	}

	<-time.After(between(r, 0, 5*time.Second))
	return poll(drainLimit, func() error { return a.interfere(queue) }) // a drop and a delete wait for the sink
}

func (a *aged) interfere(queue string) error {
	switch stepOf(queue) {
	case stepDrop:
		var resp protocol.DropResponse
		err := a.c.postToAny(protocol.DropPath, protocol.DropRequest{Queue: queue, Before: a.firstDay}, &resp)
		if err == nil && (len(resp.Tables) != 1 || resp.Tables[0].Error != "") {
			err = fmt.Errorf("the drop has ended as %+v", resp)
		}
		return err
	case stepRemirror:
		var resp protocol.RemirrorResponse
		err := a.c.postToAny(protocol.RemirrorPath, protocol.RemirrorRequest{Queue: queue}, &resp)
		a.mu.Lock()
		defer a.mu.Unlock()
		a.directories = append(a.directories, resp.Directories...)
		return err
	case stepDelete:
		return a.c.call(http.MethodDelete, "/api/v1/resources/queues/"+queue, nil)
	}
	return nil
}

// audit finishes the remirrors, and checks that the table of every remaining queue is filled and has the right
// days. The cluster's audit then checks the records of all snapshots, also those of the deleted queues.
func (a *aged) audit(t testing.TB) {
	t.Helper()
	remaining := slices.DeleteFunc(agedQueues(), func(queue string) bool { return stepOf(queue) == stepDelete })
	for _, url := range a.directories {
		dir := strings.TrimPrefix(url, "s3://lake/")
		a.c.bucket.forget("/lake/" + dir)
		if err := os.RemoveAll(filepath.Join(a.c.lake, dir)); err != nil {
			t.Fatal(err)
		}
	}
	a.isEmptied = true
	if err := a.waitMirrored(time.Time{}, remaining...); err != nil {
		t.Fatal(err)
	}

	var compacted int
	for _, queue := range remaining {
		var snapshots [][]tabletest.File
		harness.Eventually(t, drainLimit, func() (bool, string) {
			err := a.checkTable(queue, &snapshots)
			return err == nil, fmt.Sprintf("the table of %s: %v\n%s", queue, err, a.c.describeSinks())
		})
		if slices.ContainsFunc(slices.Concat(snapshots...), func(f tabletest.File) bool {
			return path.Ext(f.Key) == ".pq" && !slices.Contains(f.Columns, agedColumn)
		}) {
			compacted++
		}
	}

	t.Logf("%d aged queues had their round, and %d were compacted before their fill", len(agedQueues()), compacted)
	if compacted == 0 {
		t.Error("no table was compacted before its fill: the run proves nothing")
	}
}

// wasEmptied reports whether the lake has only those records of a queue that its log had at a remirror.
func (a *aged) wasEmptied(queue string) bool { return a.isEmptied && stepOf(queue) == stepRemirror }

// checkTable returns nil if the queue's fill is done, and its table has all days that were not dropped.
func (a *aged) checkTable(queue string, snapshots *[][]tabletest.File) (err error) {
	var resp protocol.FillResponse
	if _, err := a.c.nodes[0].get(a.c.clients.slow, protocol.FillPath+"?queue="+queue, &resp); err != nil {
		return err
	}
	if resp.Fill == nil || resp.Fill.State != sinkstate.FillDone || resp.Fill.SkippedFiles > 0 {
		return fmt.Errorf("the fill is %+v", resp.Fill)
	}

	bucket := tabletest.Dir(a.c.lake)
	metadata := currentMetadata(bucket, queue)
	if *snapshots, err = tabletest.Snapshots(bucket, metadata); err != nil {
		return err
	}
	current := (*snapshots)[len(*snapshots)-1]
	hasOldDay := slices.ContainsFunc(current, func(f tabletest.File) bool { return f.Day < a.firstDay })
	if len(current) == 0 || hasOldDay == (stepOf(queue) == stepDrop) {
		return fmt.Errorf("its files are %+v, and a drop keeps the days from %s on", current, a.firstDay)
	}
	return tabletest.CheckFilled(bucket, metadata, "", []string{agedColumn})
}
