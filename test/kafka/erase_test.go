package kafka

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/test/harness"
)

// received has the values that a group has read, in their order.
type received struct {
	mu     sync.Mutex
	values []string
}

func (r *received) add(line string) {
	var value []byte
	_, _ = fmt.Sscanf(strings.Fields(line)[4], "x%x", &value) // a wrong value fails the comparison
	r.mu.Lock()
	defer r.mu.Unlock()
	r.values = append(r.values, string(value))
}

// waitFor waits until the group has each of the values, and returns all that it has.
func (r *received) waitFor(t *testing.T, values ...string) (all []string) {
	t.Helper()
	harness.Eventually(t, timeLimit, func() (bool, string) {
		r.mu.Lock()
		defer r.mu.Unlock()
		all = slices.Clone(r.values)
		isMissing := func(value string) bool { return !slices.Contains(all, value) }
		return !slices.ContainsFunc(values, isMissing), fmt.Sprintf("the group has %d records", len(all))
	})
	return all
}

// This test runs "Undo a wrong import" in docs/erase.md. One group reads all the time. Another has stopped before the
// import, so the history has to serve it the good records that leave the log.
func TestWrongImportIsErasedWhileClientsRun(t *testing.T) {
	t.Parallel()
	term, addr := newKafkaTerminal(t)
	b := term.StartDev("queen dev")
	librdkafka.run(t, nil, "create", "orders", "2", bootstrap(addr))

	var running, stopped received
	member := startGroup(t, librdkafka, addr, running.add)
	producer := librdkafka.start(t, "produce", "orders", bootstrap(addr), "enable.idempotence=true")
	var good []string
	ctx, stopProducer := context.WithCancel(t.Context())
	var producing sync.WaitGroup
	t.Cleanup(producing.Wait)
	defer stopProducer()
	producing.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			producer.send([]string{record(n%2, n/2, nil, []byte(order(n)))})
			good = append(good, order(n))
			<-time.After(20 * time.Millisecond)
		}
	})

	late := startGroup(t, librdkafka, addr, stopped.add, "group.id=late")
	stopped.waitFor(t, order(10), order(11))
	late.finish(t)
	running.waitFor(t, order(len(stopped.waitFor(t))+50))

	term.Run(`seq 200 | sed 's/.*/{"salary":&}/' > wrong.jsonl
		echo '"right"' > right.jsonl
		queen push orders wrong.jsonl --id mistake`)
	running.waitFor(t, `{"salary":200}`)

	var out string
	for _, step := range harness.ReadSteps(t, "docs/erase.md", "Undo a wrong import") {
		out += term.Run(strings.Replace(step.Commands, "--trim-log", "--trim-log --yes", 1))
	}
	if !strings.Contains(out, "200 records.json") || !strings.Contains(out, "The erasure of 200 records") {
		t.Errorf("the steps print\n%s", out)
	}

	late = startGroup(t, librdkafka, addr, stopped.add, "group.id=late")
	stopped.waitFor(t, `"right"`)
	stopProducer()
	producing.Wait()
	producer.finish(t)
	want := sorted(append(good, `"right"`))

	isWrong := func(value string) bool { return strings.Contains(value, "salary") }
	mustEqual(t, "the running group", sorted(slices.DeleteFunc(running.waitFor(t, want...), isWrong)), want...)
	mustEqual(t, "the stopped group", sorted(stopped.waitFor(t, want...)), want...)
	member.finish(t)
	late.finish(t)

	inLake := term.Run(`queen sink flush orders >&2
		queen lake cat queen-dev/lake | jq -c '.payload.value? // .payload'`)
	mustEqual(t, "the lake", sorted(strings.Fields(inLake)), want...)
	harness.MustBeClean(t, term.Lake(), b.URL)
}
