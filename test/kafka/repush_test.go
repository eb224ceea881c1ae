package kafka

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// This file runs the guide that uses "queen push --records".

// newKafkaTerminal returns a terminal that has kcat and Kafka's tools, and the address of its Kafka port.
func newKafkaTerminal(t *testing.T) (*harness.Terminal, string) {
	term := harness.NewTerminal(t)
	addr, env := listener(t, term.Env)
	term.Env = env

	dir, err := os.Getwd() // the clients' paths are relative
	check(t, err)
	for name, c := range map[string]client{
		"kcat": kcat, "kafka-topics.sh": kafkaTopics, "kafka-configs.sh": kafkaConfigs,
	} {
		term.Install(name, fmt.Sprintf("cd '%s' && PATH='%s' exec '%s'", dir, os.Getenv("PATH"),
			strings.Join(c.command, "' '")))
	}
	return term, addr
}

// consumeAll returns the partition, key, headers, timestamp and value of each record of a topic.
func consumeAll(term *harness.Terminal, addr, topic string) []string {
	out := term.Run("kcat -b " + addr + " -C -e -Z -f '%p %k %h %T %s\\n' -t " + topic + " | sort -s -n -k 1,1")
	return strings.Split(strings.TrimSpace(out), "\n")
}

func TestClusterStartsOverAfterEarlyPushes(t *testing.T) {
	t.Parallel()
	store := harness.StartGateway(t, t.TempDir(), "lake")
	term, addr := newKafkaTerminal(t)
	for name, value := range harness.SinkEnv(store.URL, "lake").With(
		"QUEEN_S3_QUEUES", "*", "QUEEN_S3_MAX_WINDOW_MS", "1000", "QUEEN_S3_SAFE_GUARD_MS", "0",
		"QUEEN_ENCRYPTION_KEY", strings.Repeat("ab", 32), "QUEEN_S3_WAIT_FOR_ROSTER", "false",
		"QUEEN_RAFT_DIR", filepath.Join(term.Dir, "data"), "QUEEN_BIND_ADDR", "127.0.0.1",
	) {
		term.Env[name] = value
	}
	serve := func(script string) *harness.Broker {
		script = strings.Replace(script, "queen serve", "exec queen serve", 1)
		b := &harness.Broker{Process: harness.Start(t, term.Command("set -a\n"+script)), URL: term.URL}
		b.WaitHealthy(t)
		return b
	}

	// The original cluster mirrors two queues with a history, and loses its disk.
	b := serve("queen serve")
	term.Run(`for queue in orders idle; do queen queue create $queue sinkHistoryDays=1; queen push $queue '"old"'; done
		queen sink flush`)
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		roster := readRoster(t, store.Lake("lake"))
		return strings.Count(roster, `"Default"`) >= 2, roster
	})
	history := term.Records("queen tail orders --from start --json")
	b.Kill()

	// Its successor gets records while the bucket does not answer.
	store.Signal(syscall.SIGSTOP)
	b = serve(`rm -r "$QUEEN_RAFT_DIR"; queen serve`)
	steps := harness.ReadSteps(t, "docs/recovery.md", "Continue from the lake")
	local := strings.NewReplacer("127.0.0.1:9092", addr)
	term.WriteReviews("reviews.jsonl")
	term.Run(local.Replace(steps[3].Commands + `
		queen push orders reviews.jsonl --partition-field shop
		queen push payments '{"card":9007199254740993}'
		printf 'ada:home\nbob:{"page":"cart"}\neve:\n' | kcat -b 127.0.0.1:9092 -P -t visits -K : -Z`))
	const all = "for queue in orders payments visits; do queen tail $queue --from start --json; done"
	early := term.Records(all)
	visits := consumeAll(term, addr, "visits")
	store.Signal(syscall.SIGCONT)

	var since []string
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		status := strings.Join(strings.Fields(term.Repeat("queen status")), " ")
		since = regexp.MustCompile(`came back from the lake, which has records until (\S+Z)`).FindStringSubmatch(status)
		return since != nil && strings.Contains(status, "got records before the roster could be read"), status
	})

	save := regexp.MustCompile(`since=\S+`).ReplaceAllString(steps[0].Commands, "since="+since[1]) + steps[1].Commands
	term.Run(save)
	term.Run(save)
	b.Kill()
	serve(steps[2].Commands)
	term.Run(save) // too late: the broker no longer has the records
	for _, step := range steps[3:] {
		term.Run(local.Replace(step.Commands))
		term.Repeat(local.Replace(step.Commands))
	}

	want := slices.Sorted(slices.Values(slices.Concat(history, early)))
	inBroker := term.Records(all)
	if len(early) != 2004 || !slices.Equal(slices.Sorted(slices.Values(inBroker)), want) {
		t.Errorf("the broker has %d records, which differ from the %d pushed", len(inBroker), len(want))
	}
	if got := term.Records("queen lake cat --queue orders | grep shop-"); !slices.Equal(got, early[4:]) {
		t.Errorf("the lake has %d reviews, which differ from those pushed", len(got))
	}
	mustMatch(t, "the consumer read", consumeAll(term, addr, "visits"), visits)
}
