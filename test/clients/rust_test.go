package clients

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/test/harness"
)

// rustSuite is a test program of the Rust client that talks to a broker. test/tools.mk builds these
// programs.
type rustSuite struct {
	name  string
	tests int
	// failures maps the name of each test that must fail to a text that its output must contain.
	// The name "*" stands for all tests.
	failures map[string]string
}

func rustSuites() []rustSuite {
	const noRoute = "status: 404"
	return []rustSuite{
		{name: "admin", tests: 36, failures: map[string]string{
			"a_trace_event_can_be_recorded_and_read_back":      noRoute,
			"a_recorded_trace_is_reachable_by_its_name":        noRoute,
			"the_analytics_endpoints_answer_with_their_series": noRoute,
			"a_plain_push_cannot_carry_a_trace_id":             "the push path now stores a trace id",
		}},
		{name: "core", tests: 40},
		{name: "coverage", tests: 38},
		{name: "docs", tests: 1},
		{name: "kv_timers", tests: 16},
		{name: "locks", tests: 5},
		{name: "reads", tests: 2},
		{name: "semantics", tests: 22},
		{name: "streams", tests: 41, failures: map[string]string{"*": noRoute}},
	}
}

// This test does not run in parallel with others, because some Rust tests depend on speed. For
// example, concurrent_consumers_never_deliver_the_same_message_twice stops its consumers after 6 s,
// and reports "lost messages" unless they have acked 200 messages by then, one after the other.
func TestRustClientSuitePasses(t *testing.T) {
	for name, start := range map[string]func(*testing.T, harness.Env) *harness.Broker{
		"one node": startNode,
		"follower": startFollower,
	} {
		t.Run(name, func(t *testing.T) {
			broker := start(t, nil)
			// One test expects that other tests have created a queue.
			if err := broker.Push(harness.Item{Queue: "first", Partition: "p", Payload: "1"}); err != nil {
				t.Fatal(err)
			}
			address := startProxy(t, broker)
			for _, suite := range rustSuites() {
				t.Run(suite.name, func(t *testing.T) { suite.check(t, suite.run(t, address)) })
			}
		})
	}
}

// run returns the output of the test program.
func (s rustSuite) run(t *testing.T, address string) string {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(root, "bin", "rust-client", "target", "debug", "deps", s.name+"-*"))
	programs := slices.DeleteFunc(files, func(path string) bool { return filepath.Ext(path) != "" })
	if len(programs) != 1 {
		t.Fatalf("want one test program (`make clients` builds it), found %q", programs)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, programs[0], "--test-threads=4", "--color=never")
	cmd.Env = harness.Env{"QUEEN_TEST_URL": address, "QUEEN_TEST_STRICT": "1", "PATH": os.Getenv("PATH")}.List()
	out, err := cmd.CombinedOutput()
	// err is also set after an expected failure, so check the output instead.
	if !strings.Contains(string(out), "\ntest result: ") {
		t.Fatalf("%v\n%s", err, out)
	}
	return string(out)
}

// check compares the result of each test with what is expected of it.
func (s rustSuite) check(t *testing.T, out string) {
	t.Helper()
	results := regexp.MustCompile(`(?m)^test (\S+) \.\.\. (ok|FAILED)$`).FindAllStringSubmatch(out, -1)
	if len(results) != s.tests {
		t.Fatalf("%d tests ran, want %d:\n%s", len(results), s.tests, out)
	}

	failed := 0
	for _, result := range results {
		name, passed := result[1], result[2] == "ok"
		_, output, _ := strings.Cut(out, "---- "+name+" stdout ----")
		output, _, _ = strings.Cut(output, "\n---- ")
		reason := cmp.Or(s.failures[name], s.failures["*"])
		mustFail := reason != ""

		switch {
		case passed && mustFail:
			t.Errorf("%s passes: remove it from the expected failures, and from compatibility.md", name)
		case passed:
		case mustFail && strings.Contains(output, reason):
			failed++
		default:
			t.Errorf("%s failed:%s", name, output)
		}
	}

	t.Logf("%d tests, %d expected failures", len(results), failed)
}
