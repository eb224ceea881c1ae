package kafka

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"queen/test/harness"
)

func TestConsumersReportAQueueWithoutANumberedPartitionAndRecover(t *testing.T) {
	addr, env := listener(t, harness.Env{})
	b := harness.StartBroker(t, t.TempDir(), env)
	push := func(t *testing.T, args ...string) { queen(t, with([]string{"push", "--broker", b.URL}, args...)...) }
	followRemedy := func(t *testing.T, queue string) {
		harness.Eventually(t, 30*time.Second, func() (bool, string) {
			_, out := harness.RunCommand(t, "status", "--broker", b.URL)
			out = strings.Join(strings.Fields(out), " ")
			isNamed := strings.Contains(out, `"`+queue+`" get an error`)
			return isNamed && strings.Contains(out, "push QUEUE --partition 0"), out
		})
		push(t, queue, "--partition", "0", order(3))
	}

	// The error must not cost a consumer the records of its other topics.
	push(t, "a", "--partition", "0", order(1))
	push(t, "z", "--partition", "0", order(2))
	for _, c := range []struct {
		client
		want string
	}{
		{client: librdkafka, want: "POLICY_VIOLATION"},
		{client: java, want: "TopicAuthorizationException"},
	} {
		t.Run(c.name, func(t *testing.T) {
			push(t, c.name, order(0))
			p := c.start(t, "persist", "a,"+c.name+",z", "3", bootstrap(addr),
				"group.id="+c.name, "auto.offset.reset=earliest")
			p.waitForLines(t, 3)
			followRemedy(t, c.name)
			got := slices.Sorted(slices.Values(p.finish(t)))
			want := []string{order(1), order(2), order(3)}
			if len(got) != 4 || !slices.Equal(got[1:], want) || !strings.Contains(got[0], c.want) {
				t.Errorf("got %q, want three records and %s", got, c.want)
			}
		})
	}

	t.Run("kcat", func(t *testing.T) {
		push(t, "kcat", order(0))
		args := []string{"-b", addr, "-C", "-t", "kcat", "-e"}
		kcat.mustFail(t, "Policy violation", args...)
		followRemedy(t, "kcat")
		if got := kcat.run(t, nil, args...); !slices.Equal(got, []string{order(3)}) {
			t.Errorf("got %q after the remedy", got)
		}
	})

	t.Run("franz-go", func(t *testing.T) {
		push(t, "franz", order(0))
		consumer, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics("franz"))
		check(t, err)
		defer consumer.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		if err := consumer.PollFetches(ctx).Err(); err != kerr.PolicyViolation {
			t.Fatalf("got %v", err)
		}
		followRemedy(t, "franz")
		var records []*kgo.Record
		for len(records) == 0 {
			check(t, ctx.Err())
			records = consumer.PollFetches(ctx).Records()
		}
		if string(records[0].Value) != order(3) {
			t.Errorf("got %s after the remedy", records[0].Value)
		}
	})
}
