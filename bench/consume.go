package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/cli/bench"
)

// consumers is how many pops run at once: one for each partition of bench.OneQueue.
const consumers = 10

// liveQueue is the first queue that the producer named "live" pushes to.
const liveQueue = "live-0"

// popURL returns the URL of a pop for a group that starts at the first record. path is "QUEUE" or
// "QUEUE/partition/NAME".
func popURL(p *bench.Process, path, group, query string) string {
	return p.URL + "/api/v1/pop/queue/" + path + "?subscriptionMode=all&consumerGroup=" + group + "&" + query
}

// pop returns a response with exactly n messages of liveQueue.
func pop(ctx context.Context, p *bench.Process, group string, n int, query string) ([]byte, error) {
	url := popURL(p, liveQueue, group, fmt.Sprintf("wait=true&batch=%d&%s", n, query))
	resp, err := bench.Request(ctx, http.MethodGet, url, nil, nil)
	if got := bytes.Count(resp, []byte(`"transactionId"`)); err == nil && got != n {
		err = fmt.Errorf("a pop returned %d of %d messages: %.300s", got, n, resp)
	}
	return resp, err
}

// ack completes the messages of a pop from one partition. It searches the response instead of
// decoding it, because decoding would take CPU time away from the broker.
func ack(ctx context.Context, p *bench.Process, popped []byte) error {
	member := func(text []byte, name string) (value, rest []byte) {
		_, text, _ = bytes.Cut(text, []byte(`"`+name+`":"`))
		value, rest, _ = bytes.Cut(text, []byte(`"`))
		return value, rest
	}
	group, _ := member(popped, "consumerGroup")
	partition, _ := member(popped, "partitionId")
	lease, _ := member(popped, "leaseId")
	body := fmt.Appendf(nil, `{"consumerGroup":"%s","acknowledgments":[`, group)
	n := 0
	for id, rest := member(popped, "transactionId"); len(id) > 0; id, rest = member(rest, "transactionId") {
		body = fmt.Appendf(body, `{"transactionId":"%s","partitionId":"%s","leaseId":"%s","status":"completed"},`,
			id, partition, lease)
		n++
	}
	body = append(body[:len(body)-1], "]}"...)
	resp, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/ack/batch", nil, body)
	if got := bytes.Count(resp, []byte(`"success":true`)); err == nil && got != n {
		err = fmt.Errorf("an ack completed %d of %d messages: %.300s", got, n, resp)
	}
	return err
}

// cpuPerCall calls fn n times, at most atOnce concurrently, and returns the broker's CPU time per
// call in µs.
func cpuPerCall(
	ctx context.Context, p *bench.Process, n, atOnce int, fn func(context.Context, int) error,
) (float64, error) {
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(atOnce)
	before := cpuNow(p.PID())
	for i := 0; i < n && groupCtx.Err() == nil; i++ {
		group.Go(func() error { return fn(groupCtx, i) })
	}
	err := errors.Join(group.Wait(), ctx.Err())
	return float64((cpuNow(p.PID()).cpu - before.cpu).Microseconds()) / float64(n), err
}

// withBroker runs fn on a new broker with the settings s, and then deletes its data.
func (b *suite) withBroker(
	ctx context.Context, bin bench.Build, s bench.Settings, fn func(*bench.Process) error,
) error {
	dir, err := os.MkdirTemp(b.Work, "consume-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	p, err := bench.Start(ctx, bin, dir, s)
	if err != nil {
		return err
	}
	defer p.Kill()
	return fn(p)
}

// costs holds the broker's CPU time in µs for one push of bench.PushBatch records, and for one pop
// with its ack.
type costs struct{ push, pop float64 }

// pushAndPop pushes all records of a shape, and then pops and acks the oldest records. Each pop
// takes s.PerAppend records.
func pushAndPop(ctx context.Context, p *bench.Process, s bench.Shape, pops int) (c costs, err error) {
	producer := bench.NewProducer(p.URL, "live", s, bench.Events{})
	c.push, err = cpuPerCall(ctx, p, s.Records/bench.PushBatch, consumers, func(ctx context.Context, i int) error {
		return producer.Push(ctx, i*bench.PushBatch, bench.PushBatch)
	})
	if err != nil {
		return c, err
	}
	syscall.Sync() // flush now, so that the kernel does not write the files during the pops
	c.pop, err = cpuPerCall(ctx, p, pops, consumers, func(ctx context.Context, _ int) error {
		popped, err := pop(ctx, p, "workers", s.PerAppend, "")
		if err != nil {
			return err
		}
		return ack(ctx, p, popped)
	})
	return c, err
}

// costsOf is pushAndPop on a new broker.
func (b *suite) costsOf(ctx context.Context, bin bench.Build, s bench.Shape, pops int) (c costs, err error) {
	err = b.withBroker(ctx, bin, nil, func(p *bench.Process) error {
		c, err = pushAndPop(ctx, p, s, pops)
		return err
	})
	return c, err
}

// batchesOf returns the shape bench.OneQueue with about mb MB of events, in whole batches.
func batchesOf(mb float64) (s bench.Shape, batches int) {
	s = bench.OneQueue
	batches = max(1, int(mb*1e6)/bench.EventBytes/bench.PushBatch)
	s.Records = batches * bench.PushBatch
	return s, batches
}

func cpuRow(name string, micros float64) row { return row{Name: name, Value: micros, Unit: "µs CPU"} }

// popCosts runs the consumer measurements that need little time and disk space.
func (b *suite) popCosts(ctx context.Context, bin bench.Build) ([]row, error) {
	s, batches := batchesOf(0.3 * float64(b.SizeMB))
	c, err := b.costsOf(ctx, bin, s, batches)
	if err != nil {
		return nil, err
	}
	rows := []row{cpuRow("pop + ack of 100", c.pop).atMost(1.5, c.push, "their push")}
	measures := []func(context.Context, bench.Build) ([]row, error){b.popPartitions, b.idlePolls, b.delivery}
	for _, measure := range measures {
		more, err := measure(ctx, bin)
		if err != nil {
			return nil, err
		}
		rows = append(rows, more...)
	}
	return rows, nil
}

// popBacklog compares pops of the oldest records in a small and in a large backlog.
func (b *suite) popBacklog(ctx context.Context, bin bench.Build) ([]row, error) {
	smallMB, largeMB := float64(b.SizeMB)/10, float64(b.SizeMB)*5
	s, pops := batchesOf(smallMB)
	small, err := b.costsOf(ctx, bin, s, pops)
	if err != nil {
		return nil, err
	}
	s, _ = batchesOf(largeMB)
	large, err := b.costsOf(ctx, bin, s, pops)
	r := cpuRow(fmt.Sprintf("pop + ack of 100, backlog of %g MB", largeMB), large.pop)
	return []row{r.atMost(2, small.pop, fmt.Sprintf("%g MB", smallMB))}, err
}

// popPartitions compares pops of the same records in few and in many partitions, and measures the
// memory of a cursor.
func (b *suite) popPartitions(ctx context.Context, bin bench.Build) ([]row, error) {
	const perAppend = 10
	partitions := 100 * min(b.SizeMB, 1000)
	pops := partitions / 10
	s := bench.Shape{Queues: 1, Partitions: 10, PerAppend: perAppend, Records: partitions * perAppend}
	few, err := b.costsOf(ctx, bin, s, pops)
	if err != nil {
		return nil, err
	}
	pprof, err := freeAddresses(1)
	if err != nil {
		return nil, err
	}
	s.Partitions = partitions
	var many costs
	var perCursor float64
	err = b.withBroker(ctx, bin, bench.Settings{"QUEEN_PPROF_ADDR": pprof[0]}, func(p *bench.Process) (err error) {
		if many, err = pushAndPop(ctx, p, s, pops); err == nil {
			perCursor, err = cursorBytes(ctx, p, pprof[0], s)
		}
		return err
	})
	return []row{
		cpuRow(fmt.Sprintf("pop + ack of 10, %d partitions", partitions), many.pop).atMost(2, few.pop, "10 partitions"),
		{Name: "memory per cursor", Value: perCursor, Unit: "bytes"},
	}, err
}

// cursorBytes returns how much the live heap grows per partition when a new group reads every
// partition. That is an upper bound, because pebble's cache and memtables may grow at the same time.
func cursorBytes(ctx context.Context, p *bench.Process, pprof string, s bench.Shape) (float64, error) {
	const perPop = 50 // partitions
	liveHeap := func() (heap float64, err error) {
		for range 2 { // a sync.Pool is empty only after the second garbage collection
			if heap, err = scrape(ctx, "http://"+pprof+"/debug/pprof/heap?gc=1&debug=1", "# HeapAlloc ="); err != nil {
				break
			}
		}
		return heap, err
	}
	before, err := liveHeap()
	if err != nil {
		return 0, err
	}
	for range s.Partitions / perPop {
		query := fmt.Sprint("autoAck=true&partitions=", perPop)
		if _, err := pop(ctx, p, "cursors", perPop*s.PerAppend, query); err != nil {
			return 0, err
		}
	}
	after, err := liveHeap()
	return (after - before) / float64(s.Partitions), err
}

// scrape fetches url, finds the line that begins with prefix, and returns the number on that line.
func scrape(ctx context.Context, url, prefix string) (float64, error) {
	page, err := bench.Request(ctx, http.MethodGet, url, nil, nil)
	if err != nil {
		return 0, err
	}
	_, rest, _ := bytes.Cut(page, []byte("\n"+prefix+" "))
	value, _, _ := bytes.Cut(rest, []byte("\n"))
	return strconv.ParseFloat(string(value), 64)
}

const (
	idlePollCount = 1000
	idlePollsName = "1000 idle polls, "
	// idlePollGap staggers the starts of the polls. If polls did write to the raft log,
	// simultaneous polls could be batched into a few entries, which would hide their cost.
	idlePollGap = time.Millisecond
)

// idlePolls measures what waiting pops add to single pushes, and to the raft log.
func (b *suite) idlePolls(ctx context.Context, bin bench.Build) (rows []row, err error) {
	const rounds, pushes = 3, 2000
	err = b.withBroker(ctx, bin, nil, func(p *bench.Process) error {
		if err := pollIdly(ctx, p, "wait=false"); err != nil { // creates the queues and groups
			return err
		}
		logRow, err := idleLogRow(ctx, p)
		if err != nil {
			return err
		}
		pushCost := func() (float64, error) {
			// Wait until the polls have begun or ended.
			if err := bench.Sleep(ctx, idlePollCount*idlePollGap*3/2); err != nil {
				return 0, err
			}
			producer := b.LiveProducer(p)
			push := func(ctx context.Context, i int) error { return producer.Push(ctx, i, 1) }
			return cpuPerCall(ctx, p, pushes, 1, push)
		}
		var without, with float64
		for range rounds {
			alone, err := pushCost()
			if err != nil {
				return err
			}
			pollCtx, cancel := context.WithCancel(ctx)
			var polls errgroup.Group
			polls.Go(func() error { return pollIdly(pollCtx, p, "wait=true&timeout=60000") })
			polled, err := pushCost()
			cancel()
			if pollErr := polls.Wait(); !errors.Is(pollErr, context.Canceled) {
				return errors.Join(err, errors.New("the polls ended before the pushes"), pollErr)
			}
			if err != nil {
				return err
			}
			without += alone / rounds
			with += polled / rounds
		}
		rows = []row{cpuRow(idlePollsName+"push of 1", with).atMost(1.1, without, "no polls"), logRow}
		return nil
	})
	return rows, err
}

// idleLogRow checks that idle polls add nothing to the raft log. It counts the entries while polls
// begin, wait and time out, and again for the same duration without polls. An idle broker writes
// ticks, so the two counts may differ by 1.
func idleLogRow(ctx context.Context, p *bench.Process) (row, error) {
	entriesDuring := func(fn func() error) (float64, error) {
		const metric = `queen_raft_index{kind="log"}`
		before, beforeErr := scrape(ctx, p.URL+"/metrics/prometheus", metric)
		err := fn()
		after, afterErr := scrape(ctx, p.URL+"/metrics/prometheus", metric)
		return after - before, errors.Join(beforeErr, err, afterErr)
	}
	begin := time.Now()
	with, err := entriesDuring(func() error { return pollIdly(ctx, p, "wait=true&timeout=1000") })
	if err != nil {
		return row{}, err
	}
	elapsed := time.Since(begin)
	ticks, err := entriesDuring(func() error { return bench.Sleep(ctx, elapsed) })
	r := row{Name: idlePollsName + "raft log", Value: with, Unit: "entries"}
	return r.atMost(1, ticks+1, "ticks without polls + 1"), err
}

// pollIdly runs idlePollCount concurrent pops that find nothing. Half of the pops each use a
// separate queue, and the other half each use an empty partition of liveQueue.
func pollIdly(ctx context.Context, p *bench.Process, query string) error {
	var group errgroup.Group
	for i := range idlePollCount {
		path := fmt.Sprint("idle-", i)
		if i%2 == 0 {
			path = liveQueue + "/partition/" + path
		}
		group.Go(func() error {
			time.Sleep(time.Duration(i) * idlePollGap)
			resp, err := bench.Request(ctx, http.MethodGet, popURL(p, path, "idle", query), nil, nil)
			if len(resp) > 0 && err == nil {
				err = fmt.Errorf("an idle poll returned %.300s", resp)
			}
			return err
		})
	}
	return group.Wait()
}

// delivery measures the time from sending a push until a waiting pop has returned its message.
func (b *suite) delivery(ctx context.Context, bin bench.Build) ([]row, error) {
	var millis []float64
	err := b.withBroker(ctx, bin, nil, func(p *bench.Process) error {
		producer := b.LiveProducer(p)
		for i := range 1000 {
			var sent time.Time
			group, groupCtx := errgroup.WithContext(ctx)
			group.Go(func() error {
				time.Sleep(time.Millisecond) // give the pop time to start waiting
				sent = time.Now()
				return producer.Push(ctx, i, 1)
			})
			popped, err := pop(groupCtx, p, "workers", 1, "")
			received := time.Now()
			if err := errors.Join(group.Wait(), err); err != nil {
				return err
			}
			millis = append(millis, received.Sub(sent).Seconds()*1000)
			if err := ack(ctx, p, popped); err != nil {
				return err
			}
		}
		return nil
	})
	return []row{
		{Name: "push to delivery, p50", Value: bench.Percentile(millis, 50), Unit: "ms"},
		{Name: "push to delivery, p99", Value: bench.Percentile(millis, 99), Unit: "ms"},
	}, err
}
