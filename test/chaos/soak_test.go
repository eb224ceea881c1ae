package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

const (
	soakVar = "SOAK" // the length of the soak, as a Go duration; default 1h
	// minWarmUp is the time that retention needs to remove its first segments.
	minWarmUp = 4 * time.Minute
	// handover is the time that the survivor gets to win an election, which may take several attempts.
	handover  = 2 * time.Minute
	minSoak   = minWarmUp + handover + 2*3*minPeriod // three periods in each role
	pprofPort = 6060
)

// TestSoak runs a cluster for a long time with a light, steady load, and fails if the use of a
// resource keeps growing. It then audits the lake.
//
// A restart hides a leak of memory, goroutines or descriptors. So one node, the survivor, is never
// killed. A change of its role can hide a leak too, and a leader needs more than a follower. So the
// survivor follows in the first half of the run and leads in the second, and each half is judged by
// itself. A restart does not empty a disk, so the disks of all nodes are judged over the whole run.
func TestSoak(t *testing.T) {
	duration := durationOf(t, soakVar, time.Hour)
	if os.Getenv(workVar) == "" {
		runInNamespaces(t, duration+duration/4+setupAndAuditTime)
		return
	}

	seed := seedOf(t)
	run := withFailureSummary(t, fmt.Sprintf("%s=%d %s=%s", seedVar, seed, soakVar, duration))
	c := newCluster(run, setUpMounts(t), soakProfile())
	defer c.saveLogs(run)

	const options = `{"retentionEnabled":true,"retentionSeconds":%d,"dedupWindowSeconds":120}`
	err := errors.Join(
		c.createQueues(fmt.Sprintf(options, 120)),
		// Retention does not wait for the Kafka group, which may fall behind on a busy machine.
		c.configure(fmt.Sprintf(options, 600), kafkaTopic),
		c.createVisitorQueues())
	if err != nil {
		run.Fatal(err)
	}

	s := newSoak(c, duration)
	load := startLoad(c, seed)
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	var faults, others sync.WaitGroup
	others.Go(func() { c.monitor.run(ctx) })
	others.Go(func() { c.runVisitors(ctx) })
	others.Go(func() { s.measure(ctx) })
	faults.Go(func() { c.runBucketFaults(ctx, rand.New(rand.NewPCG(seed, 2))) })
	c.runNodeFaults(ctx, rand.New(rand.NewPCG(seed, 1)), []fault{{soakKill, s.kill}})

	cancel()
	faults.Wait()
	c.heal()
	others.Wait()
	s.judge()

	// The audits compare the logs of the nodes, which must stand still for that.
	err = c.configure(`{"retentionEnabled":false}`, append(queues(), kafkaTopic)...)
	load.stop()
	if err := errors.Join(err, c.waitHealthy()); err != nil {
		run.Fatal(err)
	}
	s.audit(load)
}

func soakProfile() profile {
	return profile{
		settings: []string{
			"QUEEN_S3_QUEUES", strings.Join(append(mirroredQueues(), mirroredVisit+"*"), ","),
			"QUEEN_S3_MAX_WINDOW_MS", "5000",
			"QUEEN_S3_DISCOVERY_INTERVAL_MS", "1000",
			"QUEEN_S3_ICEBERG_INTERVAL_MS", "30000",
			"QUEEN_S3_ICEBERG_SNAPSHOT_HOURS", "0",
			"QUEEN_SCRUB_INTERVAL_SECONDS", "120",
			"QUEEN_PPROF_ADDR", fmt.Sprint("0.0.0.0:", pprofPort),
			// This deadline takes a snapshot and truncates the raft log every 30 s. Otherwise the log
			// and its cache would still be filling up to their limits at the end of the run.
			"QUEEN_ERASE_DEADLINE_SECONDS", "120",
		},
		retention:     true,
		pushers:       2,
		pushEvery:     400 * time.Millisecond,
		consumerPause: time.Second,
		watchEvery:    time.Second,
		nodeGap:       span{10 * time.Second, 30 * time.Second},
		bucketFault:   span{5 * time.Second, 45 * time.Second},
		bucketGap:     span{30 * time.Second, 90 * time.Second},
	}
}

// soak has the schedule and the measurements of a run. Its times count from start.
type soak struct {
	*cluster
	survivor                *node
	start                   time.Time
	warmedUp, halfTime, end time.Duration

	series map[string]*series // by name; others may read it only after measure has returned
}

// series has the samples of one resource, and the time in which they are judged.
type series struct {
	samples   []sample
	from, to  time.Duration
	allowance float64
}

func newSoak(c *cluster, duration time.Duration) *soak {
	warmUp := min(max(minWarmUp, duration/10), duration/4)
	return &soak{
		cluster:  c,
		survivor: c.nodes[0],
		start:    time.Now(),
		warmedUp: warmUp,
		halfTime: (warmUp + duration - handover) / 2,
		end:      duration,
		series:   map[string]*series{},
	}
}

const soakKill = "kill -9 of a node"

// kill kills a node other than the survivor. It then forces elections until the survivor has the role
// that it should have now.
func (s *soak) kill(ctx context.Context, c *cluster, r *rand.Rand) error {
	pick := func(n *node) nodePicker { return func(*cluster, *rand.Rand) (*node, error) { return n, nil } }
	inject := killNode(pick(c.others(s.survivor)[r.IntN(nodes-1)]))
	for ctx.Err() == nil {
		if err := errors.Join(inject(ctx, c, r), c.waitHealthy()); err != nil {
			return err
		}

		leader, err := c.leader()
		shouldLead := time.Since(s.start) >= s.halfTime
		switch {
		case err != nil || (leader == s.survivor) == shouldLead:
			return err
		case shouldLead:
			inject = killNode(pick(leader))
		default:
			inject = pauseNode(pick(leader))
		}
	}
	return nil
}

// measure takes samples until ctx ends. judgeGrowth notices if too many samples fail.
func (s *soak) measure(ctx context.Context) {
	for ; ctx.Err() == nil; wait(ctx, sampleEvery) {
		if err := s.measureSurvivor(); err != nil {
			s.t.Logf("no sample of node %d: %v", s.survivor.id, err)
		}
		for _, n := range s.nodes {
			s.measureDisk(n)
		}
	}
}

func (s *soak) add(name string, from, to time.Duration, value, allowance float64) {
	if s.series[name] == nil {
		s.series[name] = &series{from: from, to: to, allowance: allowance}
	}
	s.series[name].samples = append(s.series[name].samples, sample{time.Since(s.start), value})
}

func (s *soak) measureSurvivor() error {
	n := s.survivor
	h, err := n.health(s.clients.slow)
	if err != nil {
		return err
	}
	role, from, to := "follower", s.warmedUp, s.halfTime
	if h.isLeader() {
		role, from, to = "leader", s.halfTime+handover, s.end
	}

	live, heap, err := measureHeap(s.clients.slow, fmt.Sprintf("http://%s:%d", nodeAddr(n.id), pprofPort))
	if err != nil {
		return err
	}
	metrics, err := download(s.clients.slow, n.url+"/metrics/prometheus")
	if err != nil {
		return err
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.process().Pid()))
	if err != nil {
		return err
	}

	prefix := fmt.Sprintf("node %d as %s: ", n.id, role)
	s.add(prefix+"live heap in MiB", from, to, live/(1<<20), 4)
	for _, m := range []struct {
		name            string
		text            []byte
		field           string
		unit, allowance float64
	}{
		// This includes pebble's memtables and cache, which grow slowly up to their limits.
		{"anonymous memory in MiB", status, "RssAnon:", 1 << 10, 32},
		{"goroutines", metrics, "go_goroutines", 1, 24},
		{"descriptors", metrics, "process_open_fds", 1, 16},
	} {
		value, err := numberAfter(m.field, m.text)
		if err != nil {
			return err
		}
		s.add(prefix+m.name, from, to, value/m.unit, m.allowance)
	}

	// `go tool pprof -diff_base` with two of these files shows what has leaked.
	if dir := os.Getenv(keepVar); dir != "" {
		name := fmt.Sprintf("heap-minute-%03d.pprof", time.Since(s.start)/time.Minute)
		return errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, name), heap, 0o644))
	}
	return nil
}

// numberAfter returns the number on the line that begins with field.
func numberAfter(field string, text []byte) (float64, error) {
	match := regexp.MustCompile(`(?m)^` + field + `\s+(\S+)`).FindSubmatch(text)
	if match == nil {
		return 0, fmt.Errorf("%s is missing", field)
	}
	return strconv.ParseFloat(string(match[1]), 64)
}

func download(c *http.Client, url string) ([]byte, error) {
	resp, err := c.Get(url)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", url, resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// measureDisk measures the data directory in three parts, so that the large files of the raft log
// hide no growth elsewhere. A file with several hard links counts once.
func (s *soak) measureDisk(n *node) {
	counted := map[uint64]bool{} // by inode
	for _, part := range []struct {
		name, dir string
		allowance float64
	}{
		{"segments", "segments", 16},
		// Transaction ids and Kafka producers stay for up to two hours, so they pile up during a run.
		{"state", "state", 48},
		{"raft log and other files", ".", 96}, // a file of the log has 64 MiB
	} {
		var size int64
		// The node removes files meanwhile, so errors are expected.
		_ = filepath.WalkDir(filepath.Join(n.dir, part.dir), func(path string, _ fs.DirEntry, _ error) error {
			var file syscall.Stat_t
			if syscall.Lstat(path, &file) == nil && !counted[file.Ino] {
				counted[file.Ino] = true
				size += file.Blocks * 512
			}
			return nil
		})
		if size > 0 { // a directory that has been renamed must not pass as flat
			name := fmt.Sprintf("node %d: %s in MiB", n.id, part.name)
			s.add(name, s.warmedUp, s.end, float64(size)/(1<<20), part.allowance)
		}
	}
}

// soakSeries is how many series a run has: four for each role of the survivor, and three for each disk.
const soakSeries = 2*4 + nodes*3

// judge prints the levels of each series, and fails the test if a series keeps growing.
func (s *soak) judge() {
	if s.end < minSoak {
		s.t.Errorf("%v in %s: set %s to at least %s", errCannotJudge, s.end, soakVar, minSoak)
		return
	}
	if len(s.survivor.processes()) > 1 {
		s.t.Errorf("%v, because node %d has restarted", errCannotJudge, s.survivor.id)
	}
	if len(s.series) != soakSeries {
		s.t.Errorf("%v: only %d of %d values were measured", errCannotJudge, len(s.series), soakSeries)
	}

	for _, name := range slices.Sorted(maps.Keys(s.series)) {
		one := s.series[name]
		levels, err := judgeGrowth(one.samples, one.from, one.to, one.allowance)
		text := fmt.Sprintf("%s: %.1f, %.1f, %.1f (may rise by %.0f)",
			name, levels[0], levels[1], levels[2], one.allowance)
		if err != nil {
			s.t.Errorf("%s: %v", text, err)
		} else {
			s.t.Log(text)
		}
	}
}

// audit is like the audit of TestChaos. But retention has removed most of the logs, so it compares
// the responses that the clients got with the lake.
func (s *soak) audit(l *load) {
	t := s.t
	log := s.auditReplicas(t, append(pushedPartitions(), kafkaPartitions()...))
	for at, records := range log {
		if s.end >= minSoak && len(records) > 0 && records[0].Offset == 0 {
			t.Errorf("retention has removed nothing from %v", at)
		}
	}

	maps.Copy(log, s.auditConsumers(t, l.consumers))
	windows := s.waitMirrored(t, log, drainLimit)
	auditLog(l.pushers, s.readLake(queues()...)).report(t)
	l.kafka.audit(t, s.readLake(kafkaTopic))
	s.auditTables(t, drainLimit)
	harness.MustBeClean(t, s.lake, s.survivor.url)
	if err := poll(drainLimit, s.auditLosses); err != nil {
		t.Error(err)
	}

	problems, _ := s.bucket.audit()
	problems.report(t)
	s.auditLogs(t)

	t.Logf("%d records acknowledged over HTTP, %d windows, %d changes of the leader",
		l.stats.records.Load(), windows, s.monitor.leaderChanges())

	required := append(slices.Sorted(maps.Keys(bucketFaults())), soakKill)
	for _, kind := range visitorKinds() {
		required = append(required, kind.name)
	}
	for _, kind := range required {
		t.Logf("%4d  %s", s.injected[kind], kind)
		if s.injected[kind] == 0 && s.end >= minSoak {
			t.Errorf("no %s: the run proves nothing", kind)
		}
	}
	if l.stats.records.Load() == 0 {
		t.Error("no push was acknowledged: the run proves nothing")
	}
}

// auditLosses checks that no loss is silent. A visitor deletes its queue even
// while the bucket is down, so its record is either mirrored or listed as lost. No other queue may lose one.
func (s *soak) auditLosses() error {
	var stats struct {
		Queues []struct {
			Queue         string
			Records, Lost int
		}
	}
	if err := json.Unmarshal(s.runLakeCommand("stats", "--json"), &stats); err != nil {
		return err
	}

	var mirrored int
	var lost []string
	for _, q := range stats.Queues {
		switch ofVisitor := strings.HasPrefix(q.Queue, mirroredVisit); {
		case ofVisitor && q.Lost > 0:
			lost = append(lost, q.Queue)
		case ofVisitor && q.Records > 0:
			mirrored++
		case q.Lost > 0:
			return fmt.Errorf("%s has lost %d records, although it was not deleted", q.Queue, q.Lost)
		}
	}

	text := fmt.Sprintf("of %d deleted queues, %d are mirrored and %d are listed as lost: %v",
		s.injected[mirroredVisit], mirrored, len(lost), lost)
	if mirrored == 0 || mirrored+len(lost) != s.injected[mirroredVisit] {
		return errors.New(text)
	}
	s.t.Log(text)
	return nil
}

// runLakeCommand returns the output of a subcommand of "queen lake".
func (s *soak) runLakeCommand(name string, flags ...string) []byte {
	bins, err := harness.Build()
	if err != nil {
		s.t.Fatal(err)
	}
	cmd := exec.Command(bins.Queen, append([]string{"lake", name, s.lake}, flags...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", cmd, err, &stderr)
	}
	return out
}

// readLake returns the records that the lake has of some queues. No offset may be missing.
func (s *soak) readLake(queues ...string) map[partitionKey][]fetchedRecord {
	lake := map[partitionKey][]fetchedRecord{}
	for _, queue := range queues {
		for line := range bytes.Lines(s.runLakeCommand("cat", "--queue", queue)) {
			var r struct {
				fetchedRecord
				Partition string
			}
			if err := json.Unmarshal(line, &r); err != nil {
				s.t.Fatalf("the lake of %s: %v: %s", queue, err, line)
			}

			at := partitionKey{queue, r.Partition}
			if r.Offset != int64(len(lake[at])) {
				s.t.Fatalf("the lake of %v has offset %d, want %d", at, r.Offset, len(lake[at]))
			}
			lake[at] = append(lake[at], r.fetchedRecord)
		}
	}
	return lake
}
