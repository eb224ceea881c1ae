package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/internal/testutil/tabletest"
	lakerecord "queen/stages/record"
	"queen/stages/typed"
	"queen/test/harness"
)

// filledQueues get columns, fills and gc. The other tables keep every version for the audit.
func filledQueues() []string { return queues()[:3] }

// filler is an operator who adds columns, requests and cancels fills, and runs gc.
type filler struct {
	c       *cluster
	r       *rand.Rand
	columns map[string][]typed.Column // by queue
	// mayCancel has the queues with a cancel that got no response. A paused node may apply it at any time.
	mayCancel map[string]bool

	requested, cancelled, collected int
}

func newFiller(c *cluster, seed uint64) *filler {
	r := rand.New(rand.NewPCG(seed, 4))
	return &filler{c: c, r: r, columns: map[string][]typed.Column{}, mayCancel: map[string]bool{}}
}

// run works until ctx ends, and finishes the round that it has begun. So each table's last request is for
// a fill of all its columns.
func (f *filler) run(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		queue := filledQueues()[n%len(filledQueues())]
		wait(ctx, between(f.r, 2*time.Second, 10*time.Second))
		if err := f.addColumnAndFill(queue, n%2 == 1); err != nil {
			f.c.t.Errorf("fill %s: %v", queue, err)
			return
		}

		// A paused node may set the hint back to a version that is gone. gc then leaves the table alone.
		if err := f.gc(queue, time.Minute); err != nil {
			f.c.t.Logf("  %v", err)
		}
	}
}

func (f *filler) addColumnAndFill(queue string, cancelFirst bool) error {
	f.c.operators.RLock()
	defer f.c.operators.RUnlock()

	n := len(f.columns[queue])
	if n < 40 { // the audit reads every cell
		unusedType := typed.Decimal(9+n%10, n/10)
		column := typed.Column{Name: fmt.Sprint("late_", n), Type: unusedType, Path: []string{"total"}}
		f.columns[queue] = append(f.columns[queue], column)
	}
	body, _ := json.Marshal(map[string]any{"queue": queue, "options": map[string]any{"columns": f.columns[queue]}})
	if err := f.c.call(http.MethodPost, "/api/v1/configure", body); err != nil {
		return err
	}

	if _, err := f.send(protocol.FillRequest{Queue: queue}); err != nil || !cancelFirst {
		return err
	}
	<-time.After(between(f.r, 0, 2*time.Second))
	fill, err := f.send(protocol.FillRequest{Queue: queue, Cancel: true})
	if err != nil {
		return err
	}
	if fill != nil && fill.State == sinkstate.FillCancelled {
		f.cancelled++
	}

	<-time.After(between(f.r, 0, 2*time.Second))
	_, err = f.send(protocol.FillRequest{Queue: queue})
	return err
}

// send repeats a request until a node accepts it.
func (f *filler) send(req protocol.FillRequest) (*sinkstate.FillProgress, error) {
	var resp protocol.FillResponse
	err := poll(drainLimit, func() error {
		err := f.c.postToAny(protocol.FillPath, req, &resp)
		if err != nil && req.Cancel {
			f.mayCancel[req.Queue] = true
		}
		return err
	})
	if !req.Cancel {
		f.requested++
	}
	return resp.Fill, err
}

func (f *filler) gc(queue string, minAge time.Duration) error {
	b, err := harness.Build()
	if err == nil && isErased(queue) {
		err = f.c.keepCompactedFiles(queue)
	}
	if err != nil {
		return err
	}
	cmd := exec.Command(b.Queen, "lake", "gc", f.c.lake, "--queue", queue, "--min-age", minAge.String(),
		"--delete", "--json")
	cmd.Env = harness.Inherited()
	out, err := cmd.Output()

	var result struct{ Tables []lake.Garbage }
	if err := errors.Join(err, json.Unmarshal(out, &result)); err != nil {
		return fmt.Errorf("gc of %s: %w: %s", queue, err, out)
	}
	f.collected += result.Tables[0].Files
	return nil
}

// audit waits until the fills are done, without another request, and checks that no file lacks a column. It
// then runs gc, so that the other audits see what gc leaves.
func (f *filler) audit(t testing.TB) {
	t.Helper()
	var files int
	for queue, columns := range f.columns {
		var resp protocol.FillResponse
		harness.Eventually(t, drainLimit, func() (bool, string) {
			_, err := f.c.nodes[0].get(f.c.clients.slow, protocol.FillPath+"?queue="+queue, &resp)
			if err == nil && resp.Fill != nil && resp.Fill.State == sinkstate.FillCancelled && f.mayCancel[queue] {
				resp.Fill, err = f.send(protocol.FillRequest{Queue: queue})
			}
			return err == nil && resp.Fill != nil && resp.Fill.State != sinkstate.FillRunning,
				fmt.Sprintf("the fill of %s is %+v: %v\n%s", queue, resp.Fill, err, f.c.describeSinks())
		})
		if resp.Fill.State != sinkstate.FillDone || resp.Fill.SkippedFiles > 0 {
			t.Errorf("the fill of %s has ended as %+v", queue, resp.Fill)
		}
		if err := f.gc(queue, 0); err != nil {
			t.Error(err)
		}

		var names []string
		for _, c := range columns {
			names = append(names, c.Name)
		}
		bucket := tabletest.Dir(f.c.lake)
		if err := tabletest.CheckFilled(bucket, currentMetadata(bucket, queue), "", names); err != nil {
			t.Errorf("the fill of %s is done, but %v", queue, err)
		}
		filled, _ := filepath.Glob(filepath.Join(f.c.lake, tableRoot(queue), "data", "*.pq")) // the pattern is valid
		files += len(filled)
	}

	t.Logf("%d fills requested, %d cancelled, %d filled files left; gc has removed %d files",
		f.requested, f.cancelled, files, f.collected)
	if f.cancelled == 0 || files == 0 || f.collected == 0 {
		t.Error("no fill was cancelled, no file was filled, or gc has removed nothing: the run proves nothing")
	}
}

func tableRoot(queue string) string {
	return sinkstate.TableRoot("queen", lakerecord.DefaultTenant, queue)
}

// currentMetadata returns the key of the metadata file that the table's hint names.
func currentMetadata(bucket tabletest.Bucket, queue string) string {
	version, _ := bucket.Object(tableRoot(queue) + "/metadata/" + lake.HintName)
	return fmt.Sprintf("%s/metadata/v%s.metadata.json", tableRoot(queue), version)
}
