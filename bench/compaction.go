package main

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"queen/internal/cli/bench"
)

const (
	clockFile      = "CHAOS_CLOCK_FILE" // see cmd/queen/clock_chaos.go
	day            = 24 * time.Hour
	compactionMB   = 256 // the smallest budget that allows compaction
	compactedQueue = "quiet-0"
)

// history describes the small windows of a queue.
type history struct {
	source  bench.Payloads
	columns string // a JSON list
	days    int
	windows int // per day
	records int // per window
}

// smallLake is a stopped broker that has mirrored a history into an Iceberg table. On the broker's
// clock, all days of the history are finished.
type smallLake struct {
	history
	bin    bench.Build // with the setting clockFile
	dir    string
	store  *memoryStore
	sink   bench.Settings
	offset time.Duration // of the broker's clock
}

// compaction measures what the compaction of a week saves a scan, and what it costs the broker.
func (b *suite) compaction(ctx context.Context, bin bench.Build) ([]row, error) {
	info, err := buildinfo.ReadFile(bin.Path)
	if err != nil || !strings.Contains(info.String(), "chaosclock") {
		return nil, fmt.Errorf("the clock of %s cannot be set: "+
			"run `CGO_ENABLED=0 go build -tags chaosclock -o bin/queen-clock "+
			"./cmd/queen`, and add -queen bin/queen-clock", bin.Path)
	}
	if _, err := b.query(ctx, "", "SELECT 1", icebergExtensions...); err != nil {
		return nil, err
	}
	s := newMemoryStore(everyKey)
	defer s.Close()
	perDay := min(288, max(2, 288*b.SizeMB/1000)) // 288 is a window every five minutes
	week := history{source: checkouts{}, columns: checkoutColumns, days: 7, windows: perDay, records: 160}
	lake, err := b.mirrorHistory(ctx, bin, s, week)
	if err != nil {
		return nil, err
	}
	rows, err := b.scans(ctx, lake)
	if err != nil {
		return rows, err
	}

	worstStore := newMemoryStore(everyKey)
	defer worstStore.Close()
	worst := history{source: wideRecords{}, columns: wideColumns(), days: 1, windows: 24, records: 1}
	if lake, err = b.mirrorHistory(ctx, bin, worstStore, worst); err != nil {
		return rows, err
	}
	cost, err := b.compact(ctx, lake, "compact records of 2 MB with 256 columns")
	return append(rows, cost...), err
}

// mirrorHistory lets a new broker mirror a history. A running broker follows a large jump of its
// clock only after a minute, so the broker is restarted for each day.
func (b *suite) mirrorHistory(ctx context.Context, bin bench.Build, s *memoryStore, h history) (*smallLake, error) {
	dir, err := os.MkdirTemp(b.Work, "compaction-")
	if err != nil {
		return nil, err
	}
	bin.Settings = bin.Settings.With(bench.Settings{clockFile: filepath.Join(dir, "clock")})
	l := &smallLake{history: h, bin: bin, dir: filepath.Join(dir, "data"), store: s}
	l.sink = bench.NoWaits.With(b.NewSink(s.settings(), compactedQueue+",live-0"), parquetZstd, withTables, lakePrefix,
		bench.Settings{"QUEEN_S3_MEMORY_MB": fmt.Sprint(compactionMB)})
	morning := time.Now().Truncate(day).Add(2 * time.Hour) // the previous day is finished by then
	if err := l.setClock(morning); err != nil {
		return nil, err
	}
	if err := addColumns(ctx, bin, l.dir, compactedQueue, h.columns); err != nil {
		return nil, err
	}
	for d := range h.days {
		b.Logf("mirroring %d windows on day %d", h.windows, d+1)
		if err := l.mirrorDay(ctx, d); err != nil {
			return nil, err
		}
		if err := l.setClock(morning.Add(time.Duration(d+1) * day)); err != nil {
			return nil, err
		}
	}
	return l, nil
}

func (l *smallLake) setClock(t time.Time) error { return l.stepClock(time.Until(t) - l.offset) }

func (l *smallLake) stepClock(d time.Duration) error {
	l.offset += d
	return os.WriteFile(l.bin.Settings[clockFile], fmt.Append(nil, int64(l.offset.Seconds())), 0o600)
}

// mirrorDay pushes the windows of day d. A step of the clock closes each window without a wait.
func (l *smallLake) mirrorDay(ctx context.Context, d int) error {
	p, err := bench.Start(ctx, l.bin, l.dir, l.sink.With(bench.Settings{
		"QUEEN_S3_DISCOVERY_INTERVAL_MS": "10",
		"QUEEN_S3_LEASE_TTL_MS":          "3600000", // the steps would let the lease expire
	}))
	if err != nil {
		return err
	}
	defer p.Kill()
	producer := bench.NewProducer(p.URL, "quiet", bench.Shape{Queues: 1, Partitions: 10, PerAppend: 16}, l.source)
	for i := range l.windows {
		if err := producer.Push(ctx, (d*l.windows+i)*l.records, l.records); err != nil {
			return err
		}
		if err := l.stepClock(time.Second); err != nil {
			return err
		}
		time.Sleep(6 * time.Millisecond) // the broker reads the file every 5 ms
		if err := waitWindows(ctx, p, i+1); err != nil {
			return err
		}
	}
	return p.Stop() // publishes the last windows
}

// waitWindows waits until the process has committed n windows. The clock of an idle log advances
// only every 500 ms, which would dominate the wait. So waitWindows pushes to an unmirrored queue.
func waitWindows(ctx context.Context, p *bench.Process, n int) error {
	return p.Wait(ctx, "the window is committed", func() (bool, error) {
		if len(p.Observed().Commits) >= n {
			return true, nil
		}
		return false, bench.NewProducer(p.URL, "ticks", bench.OneQueue, bench.Events{}).Push(ctx, 0, 1)
	})
}

var icebergExtensions = []string{"httpfs", "avro", "iceberg"}

// scans compacts a lake. It compares a scan of the table, before and afterwards, with a scan of one
// object that has the same records.
func (b *suite) scans(ctx context.Context, l *smallLake) ([]row, error) {
	p, err := bench.Start(ctx, l.bin, l.dir, bench.NoWaits.With(b.NewSink(l.store.settings(), compactedQueue),
		parquetZstd, bench.Settings{"QUEEN_S3_PREFIX": "one", "QUEEN_S3_ALIGN": "none", "QUEEN_S3_TARGET_MB": "5120"}))
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	if err := waitWindows(ctx, p, 1); err != nil {
		return nil, err
	}
	if err := p.Stop(); err != nil {
		return nil, err
	}

	secret := fmt.Sprintf("CREATE SECRET (TYPE s3, KEY_ID 'bench', SECRET 'bench', ENDPOINT '%s', "+
		"USE_SSL false, URL_STYLE 'path')", l.store.Listener.Addr())
	var costs []queryCost
	var requests []float64
	scan := func(source string) error {
		before := l.store.requests.Load()
		cost, err := b.query(ctx, secret, `SELECT count(*), bit_xor(hash(partition, "offset", transaction_id,
			epoch_us(ts), payload, epoch_us("at"), customer, gift, total, status)) FROM `+source, icebergExtensions...)
		costs = append(costs, cost)
		requests = append(requests, bench.Ratio(float64(l.store.requests.Load()-before), float64(cost.Runs)))
		return err
	}
	table := fmt.Sprintf("iceberg_scan('%s')",
		strings.TrimSuffix(l.store.find("queen/", "/version-hint.text"), "/metadata/version-hint.text"))
	if err := scan(table); err != nil {
		return nil, err
	}
	rows, err := b.compact(ctx, l, "compact a week")
	if err != nil {
		return rows, err
	}
	for _, source := range []string{table, "read_parquet('" + l.store.find("one/", ".parquet") + "')"} {
		if err := scan(source); err != nil {
			return rows, err
		}
	}
	for i, state := range []string{"uncompacted", "compacted"} {
		name := fmt.Sprintf("scan %d windows, %s", l.days*l.windows, state)
		cpu := row{Name: name, Value: costs[i].CPUMs, Unit: "CPU-ms"}.compare(costs[2].CPUMs, "one file")
		if state == "compacted" {
			cpu.Max = 2
		}
		count := row{Name: name + ", requests", Value: requests[i], Unit: "requests"}
		rows = append(rows, cpu, count.compare(requests[2], "one file"))
	}
	return rows, sameResults(costs)
}

// createLiveQueue creates the other queue, and mirrors its first record. A sink looks for a missing
// queue only every 5 s, and that wait would otherwise count as lag.
func (b *suite) createLiveQueue(ctx context.Context, l *smallLake) error {
	p, err := bench.Start(ctx, l.bin, l.dir, l.sink)
	if err != nil {
		return err
	}
	defer p.Kill()
	if err := b.LiveProducer(p).Push(ctx, 0, 1); err != nil {
		return err
	}
	if err := waitWindows(ctx, p, 1); err != nil {
		return err
	}
	return p.Stop()
}

// compact compacts every day of a lake, while the sink also mirrors another queue. It returns the
// time and the memory of that, and compares the other queue's lag with its lag afterwards.
func (b *suite) compact(ctx context.Context, l *smallLake, name string) ([]row, error) {
	b.Logf("%s", name)
	idle, err := bench.MeasureIdle(ctx, l.bin, l.dir)
	if err != nil {
		return nil, err
	}
	if err := b.createLiveQueue(ctx, l); err != nil {
		return nil, err
	}
	p, err := bench.Start(ctx, l.bin, l.dir, l.sink.With(bench.Settings{"QUEEN_S3_ICEBERG_COMPACT": "true"}))
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	begin := cpuNow(p.PID())
	producer := b.LiveProducer(p)
	var lags []float64 // from a push until the commit of its window, in ms
	mirrorOne := func() error {
		pushed := time.Now()
		if err := producer.Push(ctx, len(lags)+1, 1); err != nil {
			return err
		}
		err := waitWindows(ctx, p, len(lags)+1)
		lags = append(lags, time.Since(pushed).Seconds()*1000)
		return err
	}
	err = p.Wait(ctx, "every day is compacted", func() (bool, error) {
		if err := mirrorOne(); err != nil {
			return false, err
		}
		sinks, err := p.Sinks(ctx)
		if err != nil {
			return false, err
		}
		copies := 0
		for _, q := range sinks[0].Queues {
			if q.Iceberg.CompactionError != "" || q.Iceberg.CompactionSkips > 0 {
				return false, p.Errorf("the table is %+v", q.Iceberg)
			}
			copies += q.Iceberg.Compactions
		}
		return copies >= l.days, nil
	})
	if err != nil {
		return nil, err
	}
	end := cpuNow(p.PID())
	_, largest := l.source.Sizes()
	cost := row{
		Name:      name,
		Value:     end.wall.Sub(begin.wall).Seconds(),
		Unit:      "s",
		Cores:     end.coresSince(begin),
		MemoryMiB: p.Observed().PeakMiB - idle.PeakMiB,
		BoundMiB:  compactionMB + 64 + float64(8*largest)/(1<<20),
	}
	during := len(lags)
	for range during {
		if err := mirrorOne(); err != nil {
			return nil, err
		}
	}
	lag := row{Name: name + ", p90 lag of another queue", Value: bench.Percentile(lags[:during], 90), Unit: "ms"}
	return []row{cost, lag.atMost(1.5, bench.Percentile(lags[during:], 90), "afterwards")}, p.Stop()
}

// wideRecords generates the largest records that a compaction takes. They consist of 256 random
// strings, and each string has a typed column.
type wideRecords struct{}

const wideMembers, wideMemberBytes = 256, 8000

func wideColumns() string {
	var columns []string
	for n := range wideMembers {
		columns = append(columns, fmt.Sprintf(`{"name":"c%d","type":"string"}`, n))
	}
	return "[" + strings.Join(columns, ",") + "]"
}

func (wideRecords) Sizes() (mean, largest int) {
	const size = wideMembers * (wideMemberBytes + len(`"c000":"",`))
	return size, size
}

func (wideRecords) AppendPayload(dst []byte, i int) []byte {
	r := rand.New(rand.NewPCG(uint64(i), 2))
	dst = append(dst, '{')
	for n := range wideMembers {
		dst = fmt.Appendf(dst, `"c%d":"`, n)
		for range wideMemberBytes {
			dst = append(dst, '#'+byte(r.IntN('\\'-'#'))) // characters that need no escape
		}
		dst = append(dst, `",`...)
	}
	return append(dst[:len(dst)-1], '}')
}
