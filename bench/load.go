package bench

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"queen/internal/adminclient"
	"queen/internal/base/retry"
)

// How a producer pushes.
const (
	PushBatch       = 100 // records per push
	pushConnections = 16
	maxPushBytes    = 2 << 20 // larger payloads get smaller batches
)

// Shape says how records are spread over queues and partitions.
type Shape struct {
	Queues     int
	Partitions int // per queue
	PerAppend  int // consecutive records that go to the same partition
	Records    int // 0 means enough records for a payload of Options.SizeMB

	Name    string // tells the datasets of otherwise equal shapes apart
	Columns string // if set, the option `columns` of the first queue, as JSON
}

// OneQueue is the shape of most backfills.
var OneQueue = Shape{Queues: 1, Partitions: 10, PerAppend: PushBatch}

// producer pushes numbered records.
type producer struct {
	broker *adminclient.Client
	name   string // the queues are name-0, name-1 and so on
	shape  Shape
	source Payloads
	seed   uint64       // seeds the random transaction ids
	bytes  atomic.Int64 // total size of the payloads so far
}

// producerSeeds gives each producer its own seed, so that their transaction ids differ.
var producerSeeds atomic.Uint64

func newProducer(broker *adminclient.Client, name string, s Shape, source Payloads) *producer {
	return &producer{broker: broker, name: name, shape: s, source: source, seed: producerSeeds.Add(1)}
}

// Push sends n records in one request. Their numbers start at first.
func (p *producer) Push(ctx context.Context, first, n int) error {
	mean, _ := p.source.Sizes()
	body := append(make([]byte, 0, n*(mean+160)), `{"items":[`...)
	ids := rand.NewPCG(p.seed, uint64(first))
	for i := first; i < first+n; i++ {
		group := i / p.shape.PerAppend
		body = append(body, `{"queue":"`+p.name+"-"+strconv.Itoa(group%p.shape.Queues)+
			`","partition":"customer-`+strconv.Itoa(group/p.shape.Queues%p.shape.Partitions)...)

		var id uuid.UUID
		binary.LittleEndian.PutUint64(id[:8], ids.Uint64())
		binary.LittleEndian.PutUint64(id[8:], ids.Uint64())
		body = append(body, `","transactionId":"`+id.String()...)

		body = append(body, `","payload":`...)
		before := len(body)
		body = p.source.AppendPayload(body, i)
		p.bytes.Add(int64(len(body) - before))
		body = append(body, "},"...)
	}
	body = append(body[:len(body)-1], "]}"...)

	_, duplicates, err := p.broker.PushEncoded(ctx, body, n)
	if err == nil && duplicates > 0 {
		return fmt.Errorf("a push stored %d of %d records", n-duplicates, n)
	}
	return err
}

// fitting returns n, or fewer if so many records might exceed maxPushBytes.
func (p *producer) fitting(n int) int {
	_, largest := p.source.Sizes()
	return min(n, max(1, maxPushBytes/largest))
}

// pushRange pushes the records with numbers in [from, n), as fast as they are acknowledged.
func (p *producer) pushRange(ctx context.Context, from, n int) error {
	// To save time, a push has several small appends. Two for one partition would become one.
	appends := max(1, min(PushBatch/p.shape.PerAppend, p.shape.Queues*p.shape.Partitions))
	batch := p.fitting(appends * p.shape.PerAppend)
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(pushConnections)
	for first := from; first < n && groupCtx.Err() == nil; first += batch {
		group.Go(func() error { return p.Push(groupCtx, first, min(batch, n-first)) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// pushAtRate tries to push rate records per second until ctx ends, and sends at least one push. It
// returns the 99th percentile of the latency, and the records per second that were acknowledged.
// Latency is measured from the time at which a push was due, so a stall adds to the latency of
// every push that it delays.
func (p *producer) pushAtRate(ctx context.Context, rate int) (p99Ms, ackedRate float64, err error) {
	var (
		mu        sync.Mutex
		latencies []float64
		group     errgroup.Group
	)
	group.SetLimit(pushConnections)
	inFlight := context.WithoutCancel(ctx)
	batch := p.fitting(p.shape.PerAppend)
	interval := time.Duration(batch) * time.Second / time.Duration(rate)

	begin := time.Now()
	for i := 0; ; i++ {
		due := begin.Add(time.Duration(i) * interval)
		if i > 0 && (ctx.Err() != nil || retry.Sleep(ctx, time.Until(due)) != nil) {
			break
		}

		group.Go(func() error {
			err := p.Push(inFlight, i*batch, batch)
			mu.Lock()
			defer mu.Unlock()
			latencies = append(latencies, time.Since(due).Seconds()*1000)
			return err
		})
	}
	err = group.Wait()

	// Each push stands for a whole interval, even if ctx ended early in the last interval.
	pushes := len(latencies)
	elapsed := max(time.Since(begin), time.Duration(pushes)*interval)
	return Percentile(latencies, 99), Ratio(float64(pushes*batch), elapsed.Seconds()), err
}

// Dataset is a backlog of records. Each build has its own data directory with these records.
type Dataset struct {
	Records int
	MB      float64             // total size of the payloads
	Dirs    map[string]string   // by build
	idle    map[string]idleCost // by build

	shape       Shape
	source      Payloads
	fillSeconds float64 // how long all records take to push, at the speed of the latest pushes
}

// idleCost is what a broker needs to start and stop on a dataset with the sink off.
type idleCost struct {
	cpu     time.Duration
	PeakMiB float64
}

// backlogName is the name of the producer that fills a dataset. The queues are backlog-0, backlog-1
// and so on.
const backlogName = "backlog"

// Dataset returns the dataset of a shape, and fills it at the first call.
func (r *Runner) Dataset(ctx context.Context, s Shape) (*Dataset, error) {
	if r.datasets[s] != nil {
		return r.datasets[s], nil
	}
	d := r.newDataset(s)
	return d, r.fill(ctx, d, cmp.Or(s.Records, r.recordsIn(r.opts.SizeMB)))
}

func (r *Runner) newDataset(s Shape) *Dataset {
	d := &Dataset{Dirs: map[string]string{}, idle: map[string]idleCost{}, shape: s, source: r.Source}
	if s.Records > 0 {
		d.source = Events{}
	}
	for _, bin := range r.opts.Builds {
		d.Dirs[bin.Name] = filepath.Join(r.Work, fmt.Sprintf("data-%d-%s", len(r.datasets), bin.Name))
	}
	r.datasets[s] = d
	return d
}

// recordsIn returns the number of records whose payloads add up to mb MB.
func (r *Runner) recordsIn(mb int) int {
	mean, _ := r.Source.Sizes()
	return max(1, mb*1e6/mean)
}

// fill pushes until d has this many records. A newer build can open the data directory of an older
// build, but not the reverse. So the oldest build receives the pushes, and the other builds get a
// copy of its directory.
func (r *Runner) fill(ctx context.Context, d *Dataset, records int) error {
	r.logDetail("pushing %d records (queues: %d, partitions: %d)",
		records-d.Records, d.shape.Queues, d.shape.Partitions)

	begin := time.Now()
	builds := r.opts.Builds
	oldest := builds[len(builds)-1]
	p, err := Start(ctx, oldest, d.Dirs[oldest.Name], nil)
	if err != nil {
		return err
	}
	defer p.Kill()

	producer := newProducer(p.broker, backlogName, d.shape, d.source)
	if err := producer.pushRange(ctx, d.Records, records); err != nil {
		return err
	}
	columns := cmp.Or(d.shape.Columns, r.opts.Columns)
	if columns != "" {
		if err := p.Configure(ctx, backlogName+"-0", `{"columns":`+columns+"}"); err != nil {
			return err
		}
	}

	d.fillSeconds = time.Since(begin).Seconds() * float64(records) / float64(records-d.Records)
	d.Records = records
	d.MB += float64(producer.bytes.Load()) / 1e6
	if err := p.Stop(); err != nil {
		return err
	}

	for _, bin := range builds[:len(builds)-1] {
		if err := os.CopyFS(d.Dirs[bin.Name], os.DirFS(d.Dirs[oldest.Name])); err != nil {
			return err
		}
		syscall.Sync() // flush now, so that the kernel does not write the files during a measurement
	}

	for _, bin := range builds {
		// Measure twice and keep the second result. The first start may do extra work that is left
		// from the pushes, or upgrade the directory.
		for range 2 {
			if d.idle[bin.Name], err = measureIdle(ctx, bin, d.Dirs[bin.Name]); err != nil {
				return err
			}
		}
	}
	return nil
}

// measureIdle starts and stops a broker with the sink off.
func measureIdle(ctx context.Context, bin Build, dir string) (idleCost, error) {
	p, err := Start(ctx, bin, dir, nil)
	if err != nil {
		return idleCost{}, err
	}
	defer p.Kill()
	if bin.MemoryMiB != nil { // the memory takes a moment to settle
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return idleCost{}, err
		}
	}
	peakMiB := p.Observed().PeakMiB
	err = p.Stop()
	return idleCost{cpu: p.usedCPU(), PeakMiB: peakMiB}, err
}
