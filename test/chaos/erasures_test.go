package chaos

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	lakerecord "queen/stages/record"
	"queen/test/harness"
	"queen/test/sim/erasetest"
)

// An owner that has taken a queue over waits 120 s before it overwrites a file, and the faults seldom leave it that
// long. So most erasures of old queues finish after the faults. The first owner of a new queue need not wait.
const (
	newErasedPrefix = "erased-"
	// busyErasedQueue has pushers, fills and gc.
	busyErasedQueue = "payments"
	// erasureLimit is the time for the remaining erasures of a queue after the last fault.
	erasureLimit = 6 * time.Minute
)

// isErased reports whether records of a queue are erased, so that its log may be trimmed.
func isErased(queue string) bool {
	return queue == busyErasedQueue || strings.HasPrefix(queue, newErasedPrefix) ||
		strings.HasPrefix(queue, erasedAgedPrefix)
}

// erasures has the operators who run `queen queue erase`, twice for each of their queues.
type erasures struct {
	c       *cluster
	aged    *aged
	seed    uint64
	ctx     context.Context // ends erasureLimit after the faults
	cancel  context.CancelFunc
	running sync.WaitGroup
	files   erasetest.Reader

	newQueues, done, repeated atomic.Int64

	mu     sync.Mutex
	queues []*erasedQueue
}

// erasedQueue is what an operator knows about a queue. Only that operator uses it before the audit.
type erasedQueue struct {
	*erasures
	name string
	r    *rand.Rand

	records map[lakerecord.Run]lake.Row // all that the log was seen to have
	erased  lakerecord.Runs
	named   lakerecord.Runs // also those of an erasure that was refused
}

func newErasures(c *cluster, old *aged, seed uint64) *erasures {
	e := &erasures{c: c, aged: old, seed: seed}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	return e
}

// start starts the operators. Once ctx has ended, they no longer pause.
func (e *erasures) start(ctx context.Context) {
	e.operate(busyErasedQueue, func(q *erasedQueue) error {
		wait(ctx, between(q.r, 5*time.Second, 20*time.Second))
		return q.eraseTwice(ctx)
	})
	for _, queue := range slices.DeleteFunc(agedQueues(), func(queue string) bool { return !isErased(queue) }) {
		e.operate(queue, func(q *erasedQueue) error { return q.eraseAged(ctx) })
	}
	for range 3 {
		e.operate(e.nameNewQueue(), func(q *erasedQueue) error {
			wait(ctx, between(q.r, 10*time.Second, 3*time.Minute))
			if err := q.create(); err != nil {
				return err
			}
			return q.eraseTwice(ctx)
		})
	}
}

func (e *erasures) nameNewQueue() string { return fmt.Sprint(newErasedPrefix, e.newQueues.Add(1)) }

// operate starts the operator of a queue.
func (e *erasures) operate(name string, work func(*erasedQueue) error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	r := rand.New(rand.NewPCG(e.seed, 500+uint64(len(e.queues))))
	q := &erasedQueue{erasures: e, name: name, r: r, records: map[lakerecord.Run]lake.Row{}}
	e.queues = append(e.queues, q)

	e.running.Go(func() {
		if err := work(q); err != nil {
			e.c.t.Errorf("erase records of %s: %v", name, err)
		}
	})
}

// finish waits for the operators. The faults must have ended.
func (e *erasures) finish() {
	defer time.AfterFunc(erasureLimit, e.cancel).Stop()
	e.running.Wait()
}

// create gives a new queue two windows.
func (q *erasedQueue) create() error {
	configure := fmt.Appendf(nil, `{"queue":%q,"options":{"dedupWindowSeconds":604800}}`, q.name)
	err := q.c.call("POST", "/api/v1/configure", configure)
	for window := 0; window < 2 && err == nil; window++ {
		if err = q.aged.push(fmt.Sprint(window), q.name); err == nil {
			err = q.aged.waitMirrored(time.Time{}, q.name)
		}
	}
	return err
}

func (q *erasedQueue) eraseTwice(ctx context.Context) error {
	if err := q.erase(); err != nil {
		return err
	}
	wait(ctx, between(q.r, 0, 30*time.Second))
	return q.erase()
}

// eraseAged gives an aged queue its round during the second erasure. A remirror is refused then, so it comes last.
func (q *erasedQueue) eraseAged(ctx context.Context) error {
	if stepOf(q.name) == stepRemirror {
		return errors.Join(q.erase(), q.erase(), q.aged.round(q.name, q.r))
	}
	if err := q.erase(); err != nil {
		return err
	}

	wait(ctx, between(q.r, 0, time.Minute))
	r := rand.New(rand.NewPCG(q.r.Uint64(), 0))
	var round sync.WaitGroup
	var roundErr error
	round.Go(func() {
		<-time.After(between(r, 0, 2*time.Second))
		roundErr = q.aged.round(q.name, r)
	})
	err := q.erase()
	round.Wait()
	return errors.Join(err, roundErr)
}

// erase chooses records and erases them. It then checks the lake.
func (q *erasedQueue) erase() error {
	var committed []lake.Row
	err := poll(2*drainLimit, func() (err error) {
		committed, err = q.readCommitted()
		return err
	})
	if err != nil {
		return err
	}

	rows := q.choose(committed)
	named := erasetest.Names(rows)
	q.named = q.named.Union(named)
	input := filepath.Join(q.c.t.TempDir(), "records.json")
	if err := os.WriteFile(input, formatNames(rows), 0o644); err != nil {
		return err
	}

	start := time.Now()
	erasure, err := q.runUntilEnded(input, named)
	if err != nil {
		return err
	}
	q.c.t.Logf("  the erasure of %d records of %s is %s after %.0f s: %+v",
		erasure.Named, q.name, erasure.State, time.Since(start).Seconds(), erasure.Found)
	if erasure.State == sinkstate.ErasureDone {
		q.erased = q.erased.Union(named)
		q.done.Add(1)
	}
	return q.checkLake()
}

// readCommitted notes the records of the queue's log, and returns the known committed ones, oldest first.
func (q *erasedQueue) readCommitted() ([]lake.Row, error) {
	if stepOf(q.name) == stepDelete && len(q.erased) > 0 { // the queue may be gone, and its old days are known
		return q.recordsBefore(math.MaxInt64), nil
	}

	n := q.c.nodes[rand.IntN(nodes)]
	pointers, err := q.c.commitPointers(n, q.name)
	if err != nil {
		return nil, err
	}
	end, err := lakerecord.ParseISO(pointers[0].TEnd)
	if err != nil {
		return nil, err
	}

	for p := range partitions {
		at := partitionKey{q.name, fmt.Sprint("p", p)}
		log, err := q.c.readPartition(n, at)
		if err != nil {
			return nil, err
		}
		for _, r := range log {
			row := r.row(at.partition)
			q.records[erasetest.Name(row)] = row
		}
	}

	rows := q.recordsBefore(end)
	if len(rows) == 0 {
		return nil, errors.New("no record is committed")
	}
	return rows, nil
}

func (r fetchedRecord) row(partition string) lake.Row {
	ts, _ := lakerecord.ParseISO(r.TS) // no erasure finds a record with the timestamp 0
	return lake.Row{Partition: partition, Offset: r.Offset, TxID: r.TransactionID, TS: ts, Payload: r.Payload}
}

// recordsBefore returns the known records before a timestamp, oldest first.
func (q *erasedQueue) recordsBefore(end lakerecord.Micros) []lake.Row {
	rows := slices.DeleteFunc(slices.Collect(maps.Values(q.records)), func(row lake.Row) bool { return row.TS >= end })
	slices.SortFunc(rows, func(a, b lake.Row) int {
		return cmp.Or(cmp.Compare(a.TS, b.TS), strings.Compare(a.Partition, b.Partition),
			cmp.Compare(a.Offset, b.Offset))
	})
	return rows
}

// choose returns a few records and a whole push. The second time, it adds a record that is erased, and a neighbour.
func (q *erasedQueue) choose(committed []lake.Row) (rows []lake.Row) {
	if stepOf(q.name) == stepRemirror { // the log keeps a window of the first day
		committed = committed[:(windowsPerDay-1)*agedBatch]
	}

	for range 1 + q.r.IntN(10) {
		rows = append(rows, committed[q.r.IntN(len(committed))])
	}
	push := committed[q.r.IntN(len(committed))].TS
	isOther := func(row lake.Row) bool { return row.TS != push }
	rows = append(rows, slices.DeleteFunc(slices.Clone(committed), isOther)...)

	isErased := func(row lake.Row) bool { return q.erased.Has(row.Partition, row.TS, row.Offset) }
	if i := slices.IndexFunc(committed, isErased); i >= 0 {
		rows = append(rows, committed[max(0, i-1):min(i+2, len(committed))]...)
	}
	return rows
}

func formatNames(rows []lake.Row) (text []byte) {
	for _, row := range rows {
		text = fmt.Appendf(text, `{"partition":%q,"offset":%d,"ts":%q}`+"\n", row.Partition, row.Offset, row.TS.ISO())
	}
	return text
}

// runUntilEnded repeats the command until it prints a receipt. A queue that was deleted gives no receipt, so the broker
// is then asked what has become of the erasure.
func (q *erasedQueue) runUntilEnded(input string, named lakerecord.Runs) (none sinkstate.ErasureProgress, _ error) {
	for ; ; q.repeated.Add(1) {
		erasure, err := q.runCommand(input)
		switch {
		case err == nil && erasure.State != sinkstate.ErasureDone:
			return none, fmt.Errorf("the command has printed a receipt for %+v", erasure)
		case err == nil:
			return erasure, nil
		case q.ctx.Err() != nil:
			return none, fmt.Errorf("it has not ended %s after the faults: %w\n%s",
				erasureLimit, err, q.c.describeSinks())
		case strings.Contains(err.Error(), "has no record"), strings.Contains(err.Error(), "cannot change"):
			return none, err
		case stepOf(q.name) == stepDelete && strings.Contains(err.Error(), "does not exist"):
			return q.findOutcome(named)
		}

		q.c.t.Logf("  repeating the erasure of %s: %.300s", q.name, lastLines(err.Error(), 2))
		wait(q.ctx, 2*time.Second)
	}
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], " ")
}

// runCommand runs the command against a random node, and returns the erasure of its receipt.
func (q *erasedQueue) runCommand(input string) (sinkstate.ErasureProgress, error) {
	var receipt struct{ Erasure sinkstate.ErasureProgress }
	b, err := harness.Build()
	if err != nil {
		return receipt.Erasure, err
	}

	cmd := exec.CommandContext(q.ctx, b.Queen, "queue", "erase", q.name, input, "--trim-log", "--yes", "--json",
		"--broker", q.c.nodes[rand.IntN(nodes)].url)
	cmd.Env = harness.Inherited()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return receipt.Erasure, fmt.Errorf("%w: %s", err, &stderr)
	}
	err = json.Unmarshal(out, &receipt)
	return receipt.Erasure, err
}

// findOutcome returns the erasure of some records of a deleted queue if it is done, and else a refused one.
func (q *erasedQueue) findOutcome(named lakerecord.Runs) (sinkstate.ErasureProgress, error) {
	var entry sinkstate.Erasure
	err := poll(drainLimit, func() error {
		var resp struct {
			Results []struct{ Value json.RawMessage }
		}
		get := []map[string]string{{"op": "get", "ns": "queen-s3", "key": sinkstate.ErasureKey(q.name)}}
		err := q.c.postToAny("/api/v1/kv", get, &resp) // unlike protocol.ErasePath, it is never outdated
		if err == nil {
			entry, err = sinkstate.ParseErasure(resp.Results[0].Value)
		}
		return err
	})

	isOurs := entry.Named == named.Records() && entry.First == named[0].TS && entry.Last == named[len(named)-1].TS
	if !isOurs || entry.State != sinkstate.ErasureDone {
		entry.ErasureProgress = sinkstate.ErasureProgress{State: sinkstate.ErasureRefused, Named: named.Records()}
	}
	return entry.ErasureProgress, err
}
