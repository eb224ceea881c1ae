package kafka

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/IBM/sarama"

	"queen/test/groupaudit"
	"queen/test/harness"
)

const groupPartitions = 12

// billing is the group of that name, which reads the topic "orders" of a cluster.
type billing struct {
	*cluster
	audit   *groupaudit.Audit
	members []*member
	rounds  atomic.Int64 // how many records each partition was sent
}

type member struct {
	*process
	client   client
	assigned atomic.Int64 // the number of its partitions
	commits  atomic.Int64
}

// orderAt returns the record that belongs at an offset.
func orderAt(partition, offset int) string {
	return record(partition, offset, nil, []byte(order(offset*groupPartitions+partition)))
}

// nextRound returns the next record of each partition.
func (g *billing) nextRound() (records []string) {
	offset := int(g.rounds.Add(1) - 1)
	for p := range groupPartitions {
		records = append(records, orderAt(p, offset))
	}
	return records
}

// startProducer sends 600 records per second until stop is called.
func (g *billing) startProducer(t *testing.T) (stop func()) {
	p := librdkafka.start(t, "produce", "orders", bootstrap(g.addr), "enable.idempotence=true",
		"socket.timeout.ms=5000", "reconnect.backoff.max.ms=1000", "topic.metadata.refresh.interval.ms=1000")
	ctx, cancel := context.WithCancel(t.Context())
	var sender sync.WaitGroup
	t.Cleanup(sender.Wait)
	sender.Go(func() {
		for ctx.Err() == nil {
			p.send(g.nextRound())
			<-time.After(20 * time.Millisecond)
		}
	})
	return func() {
		cancel()
		sender.Wait()
		p.finish(t)
	}
}

func (g *billing) startMember(t *testing.T, c client) *member {
	m := &member{client: c}
	onLine := func(line string) {
		var partition int32
		var n int64
		scan := func(format string, into ...any) bool {
			_, err := fmt.Sscanf(line, format, into...)
			return err == nil
		}

		switch {
		case scan("assigned %d", &n):
			m.assigned.Store(n)
		case scan("committed %d %d", &partition, &n):
			g.audit.Committed(partition, n)
			m.commits.Add(1)
		case scan("%d %d", &partition, &n) && line == orderAt(int(partition), int(n)):
			g.audit.Delivered(partition, n)
		default:
			t.Errorf("%s printed %q", c.name, line)
		}
	}

	// With the default timeouts, each fault would take about a minute.
	timeout := map[string]string{java.name: "request.timeout.ms=5000", librdkafka.name: "socket.timeout.ms=5000"}
	m.process = c.follow(t, onLine, "member", "orders", bootstrap(g.addr), "group.id=billing", "client.id="+c.name,
		"enable.auto.commit=false", "auto.offset.reset=earliest", "session.timeout.ms=6000",
		"heartbeat.interval.ms=500", "reconnect.backoff.max.ms=1000", timeout[c.name])
	return m
}

// waitForProgress waits until the members have equal shares, each member has committed again, and
// the group has committed a new record of each partition.
func (g *billing) waitForProgress(t *testing.T, after string, members []*member) {
	t.Helper()
	begin := time.Now()
	sent := g.rounds.Load()
	for _, m := range members {
		m.commits.Store(0)
	}
	harness.Eventually(t, 90*time.Second, func() (bool, string) {
		for _, m := range members {
			if int(m.assigned.Load()) != groupPartitions/len(members) || m.commits.Load() == 0 {
				return false, fmt.Sprintf("after %s, %s has %d partitions and %d commits",
					after, m.client.name, m.assigned.Load(), m.commits.Load())
			}
		}
		offsets := g.audit.Offsets()
		return slices.Min(offsets) > sent, fmt.Sprintf("after %s, the offsets are %v of %d", after, offsets, sent)
	})
	t.Logf("%4.1f s to recover from %s", time.Since(begin).Seconds(), after)
}

// injectFaults kills and pauses a member of each kind, and the leader. Each fault lasts until the
// group works without its victim.
func (g *billing) injectFaults(t *testing.T) {
	for i, m := range g.members[:2] {
		others := slices.Delete(slices.Clone(g.members), i, i+1)
		m.signal(t, syscall.SIGSTOP)
		g.waitForProgress(t, "a pause of "+m.client.name, others)
		m.assigned.Store(0)
		m.signal(t, syscall.SIGCONT)
		g.waitForProgress(t, "its return", g.members)

		m.signal(t, syscall.SIGKILL)
		g.waitForProgress(t, "kill -9 of "+m.client.name, others)
		g.members[i] = g.startMember(t, m.client)
		g.waitForProgress(t, "its restart", g.members)
	}
	leader := g.leader(t)
	g.Nodes[leader].Kill()
	g.waitForProgress(t, "kill -9 of the leader", g.members)
	g.Launch(leader, g.settings[leader]...).WaitHealthy(t)

	// The paused leader wakes up with old commits in its sockets.
	paused := g.Nodes[g.leader(t)]
	paused.Signal(syscall.SIGSTOP)
	g.waitForProgress(t, "a pause of the leader", g.members)
	paused.Signal(syscall.SIGCONT)
	paused.WaitHealthy(t)
	g.waitForProgress(t, "its return", g.members)
}

func TestGroupSkipsNothingWhileMembersAndLeadersFail(t *testing.T) {
	g := &billing{cluster: startCluster(t, nil)}
	librdkafka.run(t, nil, "create", "orders", fmt.Sprint(groupPartitions), bootstrap(g.addr))
	g.audit = groupaudit.Start(t, g.nodes, "billing", "orders", groupPartitions)
	stopProducer := g.startProducer(t)
	for _, c := range []client{java, librdkafka, java} {
		g.members = append(g.members, g.startMember(t, c))
	}
	g.waitForProgress(t, "the start", g.members)
	g.injectFaults(t)
	stopProducer()
	end := g.rounds.Load()
	harness.Eventually(t, time.Minute, func() (bool, string) {
		return g.audit.Reached(slices.Repeat([]int64{end}, groupPartitions))
	})

	g.mustPrint(t, 1, `billing Stable`, "--list", "--state")
	g.mustPrint(t, groupPartitions, fmt.Sprintf(`billing orders \d+ %d %[1]d 0 \S+ /127.0.0.1 (java|librdkafka)`, end),
		"--describe", "--group", "billing")
	g.mustPrint(t, 1, `.*GroupNotEmptyException.*`, "--delete", "--group", "billing")
	for _, m := range g.members {
		m.finish(t)
	}
	g.audit.Report(t)

	librdkafka.produce(t, g.addr, "orders", slices.Concat(g.nextRound(), g.nextRound()))
	g.checkLag(t, 2)
	g.mustPrint(t, groupPartitions, fmt.Sprint(`billing orders \d+ `, end-5),
		"--reset-offsets", "--group", "billing", "--topic", "orders", "--shift-by", "-5", "--execute")
	g.checkLag(t, 7)
	g.mustPrint(t, 1, `billing`, "--list")
	g.mustPrint(t, 1, `Deletion .* was successful.`, "--delete", "--group", "billing")
	g.mustPrint(t, 0, `.*billing.*`, "--list")
}

func (g *billing) mustPrint(t *testing.T, want int, pattern string, args ...string) {
	t.Helper()
	consumerGroups.mustPrint(t, g.addr, want, pattern, args...)
}

// checkLag checks that the group, which has no members, is shown lag records behind in each partition.
func (g *billing) checkLag(t *testing.T, lag int64) {
	t.Helper()
	end := g.rounds.Load()
	g.mustPrint(t, groupPartitions, fmt.Sprintf(`billing orders \d+ %d %d %d - - -`, end-lag, end, lag),
		"--describe", "--group", "billing")

	total := lag * groupPartitions
	series := regexp.MustCompile(fmt.Sprintf(
		`(?m)^queen_consumer_lag_messages\{group="billing",protocol="kafka",queue="orders".*\} %d$`, total))
	type group struct {
		Name  string
		Kafka bool
		Lag   int64
	}

	for _, node := range g.Nodes {
		harness.Eventually(t, time.Minute, func() (bool, string) {
			var queue struct{ Groups []group }
			_, body, err := node.Do("GET", "/api/v1/console/queue?queue=orders", nil)
			err = errors.Join(err, json.Unmarshal(body, &queue))
			return slices.Equal(queue.Groups, []group{{Name: "billing", Kafka: true, Lag: total}}),
				fmt.Sprintf("the console shows %+v, want a lag of %d: %v", queue.Groups, total, err)
		})
		harness.Eventually(t, time.Minute, func() (bool, string) {
			_, body, err := node.Do("GET", "/metrics/prometheus", nil)
			return series.Match(body), fmt.Sprintf("no metric matches %s: %v\n%s", series, err, body)
		})
	}
}

// groupReaders returns a function for each client that joins a group, reads count values, commits and
// leaves. The group and the topic have the same name.
func groupReaders() map[string]func(t *testing.T, addr, name string, count int) []string {
	return map[string]func(t *testing.T, addr, name string, count int) []string{
		"kcat":         readWithKcat,
		"kafka-python": readWithKafkaPython,
		"sarama":       readWithSarama,
		"connect":      readWithConnect,
	}
}

func TestFourClientsResumeFromTheirCommits(t *testing.T) {
	const count = 100
	addr, env := listener(t, nil)
	harness.StartBroker(t, t.TempDir(), env)
	for name, read := range groupReaders() {
		t.Run(name, func(t *testing.T) {
			for run := range 2 {
				var values []string
				for n := range count {
					values = append(values, order(run*count+n))
				}
				kcat.run(t, values, "-P", "-b", addr, "-t", name)
				mustMatch(t, fmt.Sprint("run ", run+1, " read"), read(t, addr, name, count), values)
			}
		})
	}
}

func readWithKcat(t *testing.T, addr, name string, _ int) []string {
	return kcat.run(t, nil, "-b", addr, "-X", "auto.offset.reset=earliest", "-e", "-G", name, name)
}

func readWithKafkaPython(t *testing.T, addr, name string, count int) []string {
	return kafkaPython.run(t, nil, "subscribe", name, fmt.Sprint(count), bootstrap(addr), "group.id="+name,
		"auto.offset.reset=earliest")
}

func readWithSarama(t *testing.T, addr, name string, count int) []string {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	group, err := sarama.NewConsumerGroup([]string{addr}, name, config)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeLimit)
	defer cancel()
	handler := &saramaHandler{count: count}
	if err := errors.Join(group.Consume(ctx, []string{name}, handler), group.Close()); err != nil {
		t.Fatal(err)
	}
	return handler.values
}

// saramaHandler reads count values of one partition.
type saramaHandler struct {
	count  int
	values []string
}

func (*saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h *saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		session.MarkMessage(m, "")
		h.values = append(h.values, string(m.Value))
		if len(h.values) == h.count {
			break
		}
	}
	return nil
}

func readWithConnect(t *testing.T, addr, name string, count int) []string {
	path := filepath.Join(t.TempDir(), "sink")
	p := startConnect(t, addr, "name=file", "connector.class=FileStreamSink", "topics="+name, "file="+path)
	var values []string
	harness.Eventually(t, timeLimit, func() (bool, string) {
		text, err := os.ReadFile(path)
		values = strings.Fields(string(text))
		return strings.Count(string(text), "\n") >= count, fmt.Sprint(len(values), " lines in the file; ", err)
	})
	p.signal(t, syscall.SIGTERM) // the worker commits before it exits
	<-p.done
	return values
}

// A client has to pass the last records of a partition too, or it never sees the end.
func TestClientsPassOverGivenUpRecords(t *testing.T) {
	addr, env := listener(t, nil)
	b := harness.StartBroker(t, t.TempDir(), env.With("QUEEN_SCRUB_INTERVAL_SECONDS", "1"))
	for name, read := range groupReaders() {
		t.Run(name, func(t *testing.T) {
			for run := range 2 {
				values := []string{order(run)}
				kcat.run(t, values, "-P", "-b", addr, "-t", name)

				damaged := fmt.Sprint("damaged-", name, run)
				kcat.run(t, []string{damaged}, "-P", "-b", addr, "-t", name)
				b.DamagePayload(t, damaged)
				harness.Eventually(t, time.Minute, func() (bool, string) {
					_, out := harness.RunCommand(t, "queue", "give-up", name, "--force", "--yes", "--broker", b.URL)
					return strings.Contains(out, "gave up 1 record"), out
				})
				mustMatch(t, fmt.Sprint("run ", run+1, " read"), read(t, addr, name, 1), values)
			}
		})
	}
}
