package kafka

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"queen/test/harness"
)

// waitForRetention waits until the log of partition 0 of "orders" starts at an offset, or later.
func waitForRetention(t *testing.T, b *harness.Broker, offset int) {
	t.Helper()
	harness.Eventually(t, timeLimit, func() (bool, string) {
		const request = `{"entries":[{"queue":"orders","partition":"0","offset":0}]}`
		_, body, err := b.Do(http.MethodPost, "/api/v1/fetch", []byte(request))
		var resp struct {
			Entries []struct{ LogStartOffset int }
		}
		isValid := json.Unmarshal(body, &resp) == nil && len(resp.Entries) == 1
		return isValid && resp.Entries[0].LogStartOffset >= offset, fmt.Sprintf("%.300s %v", body, err)
	})
}

// segmentBytes returns the size of a node's segment files.
func segmentBytes(b *harness.Broker) (size int64) {
	_ = filepath.WalkDir(filepath.Join(b.Dir, "segments"), func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // retention has deleted it
		}
		if info, err := d.Info(); err == nil {
			size += info.Size()
		}
		return nil
	})
	return size
}

// startGroup starts the only member of a group that reads "orders". onRecord gets the line of each record.
func startGroup(t *testing.T, c client, addr string, onRecord func(string), settings ...string) *process {
	onLine := func(line string) {
		if !strings.HasPrefix(line, "assigned") && !strings.HasPrefix(line, "committed") {
			onRecord(line)
		}
	}
	return c.follow(t, onLine, with([]string{"member", "orders", bootstrap(addr), "group.id=" + c.name,
		"enable.auto.commit=false", "auto.offset.reset=earliest", "reconnect.backoff.max.ms=1000"}, settings...)...)
}

// Each of ten rounds produces as much as retention keeps. Together, they fill two and a half segments.
func TestGroupsReadTenTimesWhatRetentionKeeps(t *testing.T) {
	const (
		rounds, perRound = 10, 340 // records of each partition
		valueBytes       = 16 << 10
		retentionBytes   = perRound * clusterPartitions * valueBytes
		total            = rounds * perRound * clusterPartitions
		maxSegmentBytes  = retentionBytes + 72<<20 // only whole segments of about 64 MiB are freed
	)
	var times [rounds]atomic.Int64 // of the records of each round, in milliseconds
	recordAt := func(partition, offset int) string {
		value := make([]byte, valueBytes)
		_, _ = rand.NewChaCha8([32]byte{byte(partition), byte(offset), byte(offset >> 8)}).Read(value) // never fails
		return fmt.Sprintf("%d %d %d x%x x%x x68 -", partition, offset, times[offset/perRound].Load(),
			fmt.Sprint("customer-", offset), value)
	}

	c := startCluster(t, nil)
	librdkafka.run(t, nil, "create", "orders", fmt.Sprint(clusterPartitions), bootstrap(c.addr))
	queen(t, "queue", "configure", "orders", "retentionEnabled=true", fmt.Sprint("retentionBytes=", retentionBytes),
		"sinkHistoryDays=1", "--broker", c.Nodes[1].URL)

	producer := java.follow(t, func(string) {}, "produce", "orders", bootstrap(c.addr))
	produce := func(round int) {
		times[round].Store(time.Now().UnixMilli())
		for n := range perRound * clusterPartitions {
			producer.send([]string{recordAt(n%clusterPartitions, round*perRound+n/clusterPartitions)})
		}
		producer.waitForLines(t, (round+1)*perRound*clusterPartitions)
	}
	checkSegments := func() {
		for id, b := range c.Nodes {
			harness.Eventually(t, timeLimit, func() (bool, string) {
				size := segmentBytes(b)
				return size > 0 && size <= maxSegmentBytes, fmt.Sprintf("node %d has %d MiB of segments", id, size>>20)
			})
		}
	}

	for round := range 6 {
		produce(round)
	}
	waitForRetention(t, c.Nodes[1], 4*perRound)
	checkSegments()

	// The groups stop reading in the second round, which only the lake has, until the leader is dead.
	killed := make(chan struct{})
	var received [2]atomic.Int64
	var members []*process
	for i, client := range []client{java, librdkafka} {
		var next [clusterPartitions]int
		var reportOnce sync.Once
		onRecord := func(line string) {
			p := int(line[0] - '0')
			if next[p] == rounds*perRound || line != recordAt(p, next[p]) {
				reportOnce.Do(func() { t.Errorf("%s got %.80s, want offset %d", client.name, line, next[p]) })
				return
			}
			next[p]++
			if received[i].Add(1) == total/rounds {
				select {
				case <-killed:
				case <-t.Context().Done():
				}
			}
		}
		var settings []string
		if client.name == librdkafka.name { // by default, it fetches 64 MiB ahead
			settings = []string{"queued.max.messages.kbytes=2048", "fetch.queue.backoff.ms=10"}
		}
		members = append(members, startGroup(t, client, c.addr, onRecord, settings...))
	}
	waitForGroups := func(n int64) {
		harness.Eventually(t, timeLimit, func() (bool, string) {
			a, b := received[0].Load(), received[1].Load()
			return min(a, b) >= n || t.Failed(), fmt.Sprintf("the groups have %d and %d of %d records", a, b, n)
		})
	}
	waitForGroups(total / rounds)

	leader := c.leader(t)
	c.Nodes[leader].Kill()
	close(killed)
	produce(6)
	c.Launch(leader, c.settings[leader]...).WaitHealthy(t)
	for round := 7; round < rounds; round++ {
		produce(round)
	}
	producer.finish(t)

	waitForGroups(total)
	for _, m := range members {
		m.finish(t)
	}
	waitForRetention(t, c.Nodes[1], (rounds-2)*perRound)
	checkSegments()

	for start, first := range map[string]int{"beginning": 0, fmt.Sprint("s@", times[3].Load()): 3 * perRound} {
		var want []string
		for offset := first; offset < rounds*perRound; offset++ {
			want = append(want, fmt.Sprintf("1 %d customer-%[1]d %d", offset, valueBytes))
		}
		got := kcat.run(t, nil, "-C", "-e", "-b", c.addr, "-t", "orders", "-p", "1", "-o", start, "-f", `%p %o %k %S\n`)
		mustMatch(t, "kcat -o "+start, got, want)
	}
}

// The records have timestamps of years ago, as after a backfill.
func TestAdviceForADeletedObjectSkipsOnlyItsRecords(t *testing.T) {
	const rounds, perRound = 4, 50
	lake, env := startLake(t)
	addr, env := listener(t, env)
	b := harness.StartBroker(t, t.TempDir(), env)
	librdkafka.run(t, nil, "create", "orders", "1", bootstrap(addr))
	queen(t, "queue", "configure", "orders", "retentionEnabled=true", "retentionBytes=1", "sinkHistoryDays=1",
		"--broker", b.URL)

	records := orders(rounds*perRound, 1)
	for round := range rounds {
		librdkafka.produce(t, addr, "orders", records[round*perRound:][:perRound])
		waitForLake(t, lake, "orders", (round+1)*perRound)
	}
	waitForRetention(t, b, len(records)-perRound) // the newest push stays

	object := strings.Fields(duckDB(t).run(t, nil, "-c", `SELECT filename, min("offset"), max("offset") + 1
		FROM read_parquet('`+lake+`/queen/**/*.parquet', filename = true) GROUP BY 1 ORDER BY 2`)[1])
	from, _ := strconv.Atoi(object[1]) // a wrong number fails the comparisons
	to, _ := strconv.Atoi(object[2])
	check(t, os.Remove(object[0]))

	// read runs the group until it has the last of the records, and then calls whileRunning.
	read := func(want []string, whileRunning func()) {
		var got []string
		var isComplete atomic.Bool
		member := startGroup(t, java, addr, func(line string) {
			got = append(got, line)
			isComplete.Store(slices.Contains(got, want[len(want)-1]))
		})
		harness.Eventually(t, timeLimit, func() (bool, string) { return isComplete.Load(), "records are missing" })
		whileRunning()
		member.finish(t)
		mustMatch(t, "the group read", got, want)
	}

	var advice []string
	read(records[:from], func() {
		harness.Eventually(t, time.Minute, func() (bool, string) {
			_, status := harness.RunCommand(t, "status", "--json", "--broker", b.URL)
			advice = regexp.MustCompile("`(printf [^`]+)`").FindStringSubmatch(status)
			return advice != nil && strings.Contains(status, filepath.Base(object[0])), status
		})
	})

	var command string
	check(t, json.Unmarshal([]byte(`"`+advice[1]+`"`), &command))
	g := &guide{dir: t.TempDir()}
	g.install(t, consumerGroups.name+".sh", consumerGroups)
	command = strings.NewReplacer("BROKER", addr, "GROUP", java.name, "skip.csv", g.dir+"/skip.csv").Replace(command)
	t.Log(command, g.shell().run(t, nil, command))
	read(records[to:], func() {})
}
