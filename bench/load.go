package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
)

const (
	pushBatch       = 100 // messages
	pushConnections = 16
	maxPushBytes    = 2 << 20 // larger payloads get smaller batches
)

// shape says how records are spread over queues and partitions.
type shape struct {
	queues     int
	partitions int // per queue
	perAppend  int // consecutive records that go to the same partition
	records    int // 0 means as many as -mb takes
}

var oneQueue = shape{queues: 1, partitions: 10, perAppend: pushBatch}

// producer pushes numbered records.
type producer struct {
	url    string
	header http.Header
	name   string // the queues are name-0, name-1 and so on
	shape  shape
	source payloads
	seed   uint64       // of the transaction ids
	bytes  atomic.Int64 // of the payloads so far
}

// producerSeeds keeps the transaction ids of all producers apart.
var producerSeeds atomic.Uint64

func newProducer(url, name string, s shape, source payloads) *producer {
	return &producer{url: url, name: name, shape: s, source: source, seed: producerSeeds.Add(1)}
}

// push sends the n records from number first on in one request.
func (p *producer) push(ctx context.Context, first, n int) error {
	mean, _ := p.source.sizes()
	body := append(make([]byte, 0, n*(mean+160)), `{"items":[`...)
	ids := rand.NewPCG(p.seed, uint64(first))
	for i := first; i < first+n; i++ {
		var id uuid.UUID
		binary.LittleEndian.PutUint64(id[:8], ids.Uint64())
		binary.LittleEndian.PutUint64(id[8:], ids.Uint64())
		group := i / p.shape.perAppend
		body = append(body, `{"queue":"`+p.name+"-"+strconv.Itoa(group%p.shape.queues)+
			`","partition":"customer-`+strconv.Itoa(group/p.shape.queues%p.shape.partitions)+
			`","transactionId":"`+id.String()+`","payload":`...)
		before := len(body)
		body = p.source.appendPayload(body, i)
		p.bytes.Add(int64(len(body) - before))
		body = append(body, "},"...)
	}
	body = append(body[:len(body)-1], "]}"...)
	resp, err := request(ctx, http.MethodPost, p.url+"/api/v1/push", p.header, body)
	if err != nil {
		return err
	}
	if stored := bytes.Count(resp, []byte(`"queued"`)); stored != n {
		return fmt.Errorf("a push stored %d of %d records: %.300s", stored, n, resp)
	}
	return nil
}

// pushAll pushes n records as fast as they are acknowledged.
func (p *producer) pushAll(ctx context.Context, n int) error {
	_, largest := p.source.sizes()
	batch := min(pushBatch, max(1, maxPushBytes/largest))
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(pushConnections)
	for first := 0; first < n && groupCtx.Err() == nil; first += batch {
		group.Go(func() error { return p.push(groupCtx, first, min(batch, n-first)) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// pushAtRate pushes rate messages per second until ctx ends, and returns the 99th percentile of the
// latency in milliseconds. A push counts from when it was due, so a stall counts for every push
// that it delays.
func (p *producer) pushAtRate(ctx context.Context, rate int) (float64, error) {
	var (
		mu        sync.Mutex
		latencies []float64
		group     errgroup.Group
	)
	group.SetLimit(pushConnections)
	inFlight := context.WithoutCancel(ctx)
	interval := pushBatch * time.Second / time.Duration(rate)
	begin := time.Now()
	for i := 0; ; i++ {
		due := begin.Add(time.Duration(i) * interval)
		if ctx.Err() != nil || sleep(ctx, time.Until(due)) != nil {
			break
		}
		group.Go(func() error {
			err := p.push(inFlight, i*pushBatch, pushBatch)
			mu.Lock()
			defer mu.Unlock()
			latencies = append(latencies, time.Since(due).Seconds()*1000)
			return err
		})
	}
	err := group.Wait()
	return percentile(latencies, 99), err
}

// dataset is a filled data directory for each build.
type dataset struct {
	records int
	mb      float64            // of payload
	dirs    map[string]string  // by build
	offMiB  map[string]float64 // by build: the peak memory with the sink off
}

// backlogName is the producer name of a dataset's queues.
const backlogName = "backlog"

// dataset returns the dataset of a shape, and fills it at the first call. The baseline does the
// filling, because a newer build opens the directory of an older one, but not the reverse.
func (b *bench) dataset(ctx context.Context, s shape) (*dataset, error) {
	if d := b.datasets[s]; d != nil {
		return d, nil
	}
	d := &dataset{records: s.records, dirs: map[string]string{}, offMiB: map[string]float64{}}
	source := payloads(events{})
	if s.records == 0 {
		source = b.source
		mean, _ := source.sizes()
		d.records = max(1, b.SizeMB*1e6/mean)
	}
	for _, bin := range b.builds {
		d.dirs[bin.name] = filepath.Join(b.work, fmt.Sprintf("data-%d-%s", len(b.datasets), bin.name))
	}
	b.logf("pushing %d records (queues: %d, partitions: %d)", d.records, s.queues, s.partitions)
	oldest := b.builds[len(b.builds)-1]
	p, err := start(ctx, oldest, d.dirs[oldest.name], nil)
	if err != nil {
		return nil, err
	}
	defer p.kill()
	producer := newProducer(p.url, backlogName, s, source)
	if err := producer.pushAll(ctx, d.records); err != nil {
		return nil, err
	}
	d.mb = float64(producer.bytes.Load()) / 1e6
	if err := p.stop(); err != nil {
		return nil, err
	}
	if oldest.name != measuredBuild {
		if err := os.CopyFS(d.dirs[measuredBuild], os.DirFS(d.dirs[oldest.name])); err != nil {
			return nil, err
		}
	}
	syscall.Sync() // or else the kernel writes the files during a measurement
	for _, bin := range b.builds {
		// The first start may have work left from the pushes, or upgrade the directory.
		for range 2 {
			if d.offMiB[bin.name], err = memoryWithoutSink(ctx, bin, d.dirs[bin.name]); err != nil {
				return nil, err
			}
		}
	}
	b.datasets[s] = d
	return d, nil
}

func memoryWithoutSink(ctx context.Context, bin build, dir string) (float64, error) {
	p, err := start(ctx, bin, dir, nil)
	if err != nil {
		return 0, err
	}
	defer p.kill()
	if err := sleep(ctx, time.Second); err != nil {
		return 0, err
	}
	return p.observed().peakMiB, p.stop()
}
