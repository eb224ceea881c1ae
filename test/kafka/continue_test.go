package kafka

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// deliveries lists the records of a group in the order of their first delivery. A group may repeat records after
// the loss of its cluster, because the offsets in the roster are not the latest.
type deliveries struct {
	mu    sync.Mutex
	lines []string
}

func (d *deliveries) add(line string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.Contains(d.lines, line) {
		d.lines = append(d.lines, line)
	}
}

func (d *deliveries) waitFor(t *testing.T, count int) (lines []string) {
	t.Helper()
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		d.mu.Lock()
		defer d.mu.Unlock()
		lines = slices.Clone(d.lines)
		return len(lines) >= count, fmt.Sprintf("%d of %d records", len(lines), count)
	})
	return lines
}

// loseDisks kills all nodes, and starts them with empty disks, as if the outage had lasted for the given time.
func (c *cluster) loseDisks(t *testing.T, outage time.Duration) {
	for id, b := range c.Nodes {
		b.Kill()
		check(t, harness.EmptyDir(c.Dir(id)))
	}

	const program = `import json, pathlib, sys, zstandard
[path] = pathlib.Path(sys.argv[1]).glob("*.json.zst")
roster = json.load(zstandard.open(path))
for field in ["at", "since"]: roster[field] -= int(sys.argv[2])
queue = roster["queues"]["orders"]
for entry in [queue, *queue.get("partitions", [])]: entry["created"] -= int(sys.argv[2])
path.write_bytes(zstandard.compress(json.dumps(roster).encode()))`
	if outage > 0 {
		backdate := client{name: "backdate", command: []string{binaries(t).Python, "-c", program}}
		backdate.run(t, nil, filepath.Join(c.lake, "queen/_queen/roster"), fmt.Sprint(outage.Microseconds()))
	}

	for id, settings := range c.settings {
		c.Launch(id, settings...)
	}
	for _, b := range c.Nodes {
		b.WaitHealthy(t)
	}
}

// waitForTable waits until the Iceberg table of "orders" has count records, and returns its UUID and data files.
func (c *cluster) waitForTable(t *testing.T, count int) (uuid string, files []string) {
	t.Helper()
	var manifestList string
	harness.Eventually(t, time.Minute, func() (bool, string) {
		var table struct {
			Metadata struct {
				UUID      string `json:"table-uuid"`
				Snapshots []struct {
					ManifestList string `json:"manifest-list"`
					Summary      map[string]string
				}
			}
		}
		_, body, err := c.Nodes[1].Do(http.MethodGet, "/iceberg/v1/namespaces/queen/tables/orders", nil)
		if json.Unmarshal(body, &table) != nil || len(table.Metadata.Snapshots) == 0 {
			return false, fmt.Sprintf("%.300s %v", body, err)
		}

		last := table.Metadata.Snapshots[len(table.Metadata.Snapshots)-1]
		uuid = table.Metadata.UUID
		manifestList = last.ManifestList
		return last.Summary["total-records"] == fmt.Sprint(count), fmt.Sprint(last.Summary)
	})

	const program = `import fastavro, sys
DELETED = 2
def local(url): return url.replace("s3://lake", sys.argv[1])
def read(url): return fastavro.reader(open(local(url), "rb"))
for manifest in read(sys.argv[2]):
    for entry in read(manifest["manifest_path"]):
        if entry["status"] != DELETED: print(local(entry["data_file"]["file_path"]))`
	return uuid, client{name: "fastavro", command: []string{python[0], "-c", program}}.run(t, nil, c.lake, manifestList)
}

// Two groups and two idempotent producers run throughout.
func TestClientsContinueAfterAllDisksAreLostTwice(t *testing.T) {
	const perRound = 50 // records of each partition
	c := startCluster(t, nil, "QUEEN_S3_ICEBERG", "true", "QUEEN_S3_ICEBERG_INTERVAL_MS", "1000")
	librdkafka.run(t, nil, "create", "orders", fmt.Sprint(clusterPartitions), bootstrap(c.addr))
	queen(t, "queue", "configure", "orders", "retentionEnabled=true", "retentionSeconds=3600", "sinkHistoryDays=1",
		"--broker", c.Nodes[1].URL)

	clients := []client{java, librdkafka}
	var acknowledged deliveries
	var received [2]deliveries
	var producers, members []*process
	for i, client := range clients {
		members = append(members, startGroup(t, client, c.addr, received[i].add, "heartbeat.interval.ms=500"))
		producers = append(producers, client.follow(t, acknowledged.add, "produce", "orders", bootstrap(c.addr),
			"enable.idempotence=true", "reconnect.backoff.max.ms=1000"))
	}

	var records []string // with the offsets that the producers were told
	produce := func(partitions int) {
		end := len(records) + partitions*perRound
		for n := len(records); n < end; n++ {
			p := n % partitions
			producers[p%len(producers)].send([]string{record(p, n, nil, []byte(order(n)))})
		}
		records = acknowledged.waitFor(t, end)
	}
	checkGroups := func() {
		t.Helper()
		for i, client := range clients {
			mustMatch(t, client.name+" read", received[i].waitFor(t, len(records)), records)
		}
	}
	signalGroups := func(sig syscall.Signal) {
		for _, m := range members {
			m.signal(t, sig)
		}
	}
	confirm := func() { queen(t, "cluster", "confirm", "--original-stopped", "--broker", c.Nodes[1].URL) }

	produce(clusterPartitions)
	checkGroups()
	firstUUID, _ := c.waitForTable(t, len(records))

	// Two hours make the gap larger than 2^32. The last partition gets no more records.
	c.loseDisks(t, 2*time.Hour)
	produce(clusterPartitions - 1)
	checkGroups()
	confirm()

	// This time the groups are behind, and must read from the lake. Their pending fetches get the first round.
	signalGroups(syscall.SIGSTOP)
	produce(clusterPartitions - 1)
	produce(clusterPartitions - 1)
	c.waitForTable(t, len(records))
	c.loseDisks(t, 0)
	produce(clusterPartitions - 1)
	signalGroups(syscall.SIGCONT)
	checkGroups()
	confirm()
	produce(clusterPartitions - 1)
	checkGroups()

	consumerGroups.mustPrint(t, c.addr, len(clients)*clusterPartitions, `\w+ orders \d \d{10,} \d{10,} 0 .*`,
		"--describe", "--all-groups")
	for _, p := range slices.Concat(producers, members) {
		p.finish(t)
	}
	checkGroups()
	for _, client := range clients {
		client.consume(t, c.addr, "orders", clusterPartitions, records)
	}

	uuid, files := c.waitForTable(t, len(records))
	if uuid != firstUUID {
		t.Errorf("the table has the UUID %s, want %s", uuid, firstUUID)
	}
	counts := duckDB(t).run(t, nil, "-c", `SELECT count(*), count(DISTINCT payload->>'$.value.total'),
		count(DISTINCT ("partition", "offset")) FROM read_parquet(['`+strings.Join(files, "', '")+`'])`)
	mustMatch(t, "the table counts", counts, []string{fmt.Sprint(len(records), len(records), len(records))})
	queen(t, "lake", "verify", c.lake)
	queen(t, "lake", "verify", c.lake, "--broker", c.Nodes[1].URL, "--wait", "1m")
}
