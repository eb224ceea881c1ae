package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/cli/bench"
)

// linkCase is a backlog of one uncompressed window per queue, behind a link of rate bytes per second.
type linkCase struct{ queues, windowMB, rate int }

var linkCases = []linkCase{
	{queues: 50, windowMB: 3, rate: 500_000},
	{queues: 1, windowMB: 20, rate: 125_000},
	{queues: 8, windowMB: 34, rate: 500_000},
}

const (
	// lineBytes is roughly the size of an event in a JSONL object.
	lineBytes = 430
	// linkTimeout is about twice as long as the longest case needs.
	linkTimeout  = 20 * time.Minute
	storeAddress = "10.0.0.2:9000"
)

// link measures backfills over real TCP connections on slow links. The cases need little CPU time, so
// they run at once.
func (b *suite) link(ctx context.Context, bin bench.Build) ([]row, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("-only link creates network namespaces: run it as root")
	}
	var datasets []*bench.Dataset
	for _, c := range linkCases {
		perQueue := c.windowMB * 1e6 / lineBytes / bench.PushBatch * bench.PushBatch
		shape := bench.Shape{Queues: c.queues, Partitions: 1, PerAppend: bench.PushBatch, Records: c.queues * perQueue}
		d, err := b.Dataset(ctx, shape)
		if err != nil {
			return nil, err
		}
		datasets = append(datasets, d)
	}
	ctx, cancel := context.WithTimeout(ctx, linkTimeout)
	defer cancel()
	var group errgroup.Group
	rows := make([][]row, len(linkCases))
	for i, c := range linkCases {
		sink := b.NewSink(bench.StoreSettings("http://"+storeAddress), "*")
		link := shapedLink(fmt.Sprintf("queen-bench-%d-%d", os.Getpid(), i))
		group.Go(func() (err error) {
			rows[i], err = c.measure(ctx, link, bin, datasets[i], sink)
			return err
		})
	}
	err := group.Wait()
	return slices.Concat(rows...), err
}

func (c linkCase) measure(
	ctx context.Context, link shapedLink, bin bench.Build, d *bench.Dataset, sink bench.Settings,
) ([]row, error) {
	defer link.remove()
	if err := link.create(c.rate); err != nil {
		return nil, err
	}
	listener, err := listenIn(link.storeSide(), storeAddress)
	if err != nil {
		return nil, err
	}
	store := &http.Server{Handler: &bench.FakeStore{}}
	var serving errgroup.Group
	serving.Go(func() error { return store.Serve(listener) })
	defer serving.Wait() //nolint:errcheck // a failure shows as an error of the sink
	defer store.Close()

	// Only the broker's log is read, because its port is in the namespace.
	dir := d.Dirs[bin.Name]
	bin.Args = []string{"netns", "exec", link.brokerSide(), bin.Path}
	bin.Path = "ip"
	p, err := bench.Launch(bin, dir, sink.With(bench.Settings{
		"QUEEN_S3_FORMAT":        "jsonl",
		"QUEEN_S3_COMPRESSION":   "none",
		"QUEEN_S3_ALIGN":         "none",
		"QUEEN_S3_MAX_WINDOW_MS": "30000",
	}))
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	name := fmt.Sprintf("%d × %d MB at %g MB/s", c.queues, c.windowMB, float64(c.rate)/1e6)
	var busy time.Time // when the first upload began
	for len(p.Observed().Commits) < c.queues {
		if sent, _ := link.sent(); sent < float64(c.rate) {
			busy = time.Now().Add(-time.Second)
		}
		if err := bench.Sleep(ctx, time.Second/4); err != nil {
			return nil, p.Errorf("%s: %d windows are committed: %v", name, len(p.Observed().Commits), err)
		}
	}
	seconds := time.Since(busy).Seconds()
	var stored float64
	for _, commit := range p.Observed().Commits {
		stored += float64(commit.Bytes)
	}
	sent, err := link.sent()
	return []row{
		row{Name: name + ", sent", Value: sent / 1e6, Unit: "MB"}.atMost(1.2, stored/1e6, "the objects"),
		row{Name: name + ", stored", Value: stored / seconds / 1e3, Unit: "KB/s"}.
			atLeast(0.8, float64(c.rate)/1e3, "the link"),
	}, err
}

// shapedLink names two network namespaces that are joined by a link with a limited rate.
type shapedLink string

func (l shapedLink) brokerSide() string { return string(l) + "-broker" }
func (l shapedLink) storeSide() string  { return string(l) + "-store" }

// create limits what the broker's side sends to rate bytes per second, including the headers of packets.
func (l shapedLink) create(rate int) error {
	names := strings.NewReplacer("BROKER", l.brokerSide(), "STORE", l.storeSide())
	for _, command := range []string{
		"ip netns add BROKER",
		"ip netns add STORE",
		"ip -n BROKER link add up0 type veth peer name up1 netns STORE",
		"ip -n BROKER address add 10.0.0.1/24 dev up0",
		"ip -n STORE address add 10.0.0.2/24 dev up1",
		"ip -n BROKER link set lo up",
		"ip -n BROKER link set up0 up",
		"ip -n STORE link set up1 up",
		fmt.Sprintf("tc -n BROKER qdisc add dev up0 root tbf rate %dbps burst 32k latency 200ms", rate),
	} {
		args := strings.Fields(names.Replace(command))
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, out)
		}
	}
	return nil
}

func (l shapedLink) remove() {
	for _, name := range []string{l.brokerSide(), l.storeSide()} {
		_ = exec.Command("ip", "netns", "delete", name).Run() // create may have failed before
	}
}

// sent returns the bytes that have crossed the link.
func (l shapedLink) sent() (float64, error) {
	out, err := exec.Command("tc", "-n", l.brokerSide(), "-s", "-j", "qdisc", "show", "dev", "up0").Output()
	var qdiscs [1]struct{ Bytes float64 }
	if err == nil {
		err = json.Unmarshal(out, &qdiscs)
	}
	return qdiscs[0].Bytes, err
}
