package kafka

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"queen/test/harness"
)

const (
	bin       = "../../bin/kafka/"
	timeLimit = 5 * time.Minute
)

// A client is a name and the start of a command line.
type client struct {
	name    string
	command []string
}

var (
	jvm = []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", bin + ":" + bin + "jars/*"}
	python = []string{bin + "venv/bin/python", "client.py"}

	java        = client{name: "java", command: with(jvm, "Client")}
	connect     = client{name: "connect", command: with(jvm, "org.apache.kafka.connect.cli.ConnectStandalone")}
	librdkafka  = client{name: "librdkafka", command: with(python, "librdkafka")}
	kafkaPython = client{name: "kafka-python", command: with(python, "kafka-python")}
	kcat        = client{name: "kcat", command: []string{bin + "kcat"}}

	consumerGroups = client{
		name:    "kafka-consumer-groups",
		command: with(jvm, "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"),
	}
	kafkaTopics  = client{name: "kafka-topics", command: with(jvm, "org.apache.kafka.tools.TopicCommand")}
	kafkaConfigs = client{name: "kafka-configs", command: with(jvm, "kafka.admin.ConfigCommand")}
	mirrorMaker  = client{
		name:    "connect-mirror-maker",
		command: with(jvm, "org.apache.kafka.connect.mirror.MirrorMaker"),
	}
	distributed = client{
		name:    "connect-distributed",
		command: with(jvm, "org.apache.kafka.connect.cli.ConnectDistributed"),
	}
)

func with(args []string, more ...string) []string { return slices.Concat(args, more) }

func (c client) cmd(t *testing.T, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), timeLimit)
	t.Cleanup(cancel)
	return exec.CommandContext(ctx, c.command[0], with(c.command[1:], args...)...)
}

// run runs the client to its end, and returns the lines that it printed.
func (c client) run(t *testing.T, input []string, args ...string) []string {
	t.Helper()
	p := c.start(t, args...)
	p.send(input)
	return p.finish(t)
}

// mustFail checks that the client ends with an error that contains want.
func (c client) mustFail(t *testing.T, want string, args ...string) {
	t.Helper()
	cmd := c.cmd(t, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != 1 || !bytes.Contains(out, []byte(want)) {
		t.Errorf("%s: %v, want exit code 1 and %q:\n%s", c.name, err, want, out)
	}
}

// mustPrint runs a tool, and checks how many lines match a pattern. Columns are separated by one space.
func (c client) mustPrint(t *testing.T, addr string, want int, pattern string, args ...string) {
	t.Helper()
	out, err := c.cmd(t, with(args, "--bootstrap-server", addr)...).CombinedOutput()
	out = regexp.MustCompile(`[ \t]+`).ReplaceAll(out, []byte(" "))
	if err != nil || len(regexp.MustCompile(`(?m)^`+pattern+` ?$`).FindAll(out, -1)) != want {
		t.Errorf("%s %v: %v, want %d lines like %q:\n%s", c.name, args, err, want, pattern, out)
	}
}

// produce sends the records, and checks that each is acknowledged with its offset.
func (c client) produce(t *testing.T, addr, topic string, records []string, settings ...string) {
	t.Helper()
	p := c.start(t, with([]string{"produce", topic, bootstrap(addr)}, settings...)...)
	p.send(records)
	p.finishProducing(t, records)
}

// consume checks that the topic starts with the records.
func (c client) consume(t *testing.T, addr, topic string, partitions int, records []string, settings ...string) {
	t.Helper()
	args := []string{"consume", topic, fmt.Sprint(partitions), fmt.Sprint(len(records)), bootstrap(addr)}
	mustMatch(t, c.name+" read", c.run(t, nil, with(args, settings...)...), records)
}

func bootstrap(addr string) string { return "bootstrap.servers=" + addr }

// A process is a running client.
type process struct {
	cmd      *exec.Cmd
	input    io.WriteCloser
	out, log bytes.Buffer
	printed  atomic.Int64 // the lines in out
	onLine   func(string)
	done     chan struct{}
}

func (c client) start(t *testing.T, args ...string) *process {
	t.Helper()
	return c.follow(t, nil, args...)
}

// follow starts the client. If onLine is set, it gets each line of the output, and finish gets none.
func (c client) follow(t *testing.T, onLine func(string), args ...string) *process {
	t.Helper()
	p := &process{cmd: c.cmd(t, args...), onLine: onLine, done: make(chan struct{})}
	p.cmd.Stdout = p
	p.cmd.Stderr = &p.log
	var err error
	if p.input, err = p.cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}

	if err := p.cmd.Start(); err != nil {
		t.Fatalf("%v; `make kafka` installs the clients", err)
	}
	go func() {
		defer close(p.done)
		_ = p.cmd.Wait() // finish reads the result from ProcessState
	}()

	t.Cleanup(func() {
		<-p.done // the end of the test's context has killed the process
		if t.Failed() && p.log.Len() > 0 {
			t.Logf("%s %v ended its log with:\n%s", c.name, args, p.log.Bytes()[max(0, p.log.Len()-4000):])
		}
	})
	return p
}

func (p *process) Write(b []byte) (int, error) {
	p.printed.Add(int64(bytes.Count(b, []byte("\n"))))
	p.out.Write(b)
	for p.onLine != nil && bytes.ContainsRune(p.out.Bytes(), '\n') {
		line, _ := p.out.ReadString('\n') // the buffer has a whole line
		p.onLine(strings.TrimSuffix(line, "\n"))
	}
	return len(b), nil
}

func (p *process) signal(t *testing.T, sig os.Signal) {
	t.Helper()
	if err := p.cmd.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

// send writes lines to the input. A write fails only if the process has ended; finish says so.
func (p *process) send(lines []string) {
	for _, line := range lines {
		fmt.Fprintln(p.input, line)
	}
}

func (p *process) waitForLines(t *testing.T, n int) {
	t.Helper()
	harness.Eventually(t, timeLimit, func() (bool, string) {
		select {
		case <-p.done:
			t.Fatalf("the client ended early: %v", p.cmd.ProcessState)
		default:
		}
		return p.printed.Load() >= int64(n), fmt.Sprintf("%d of %d lines", p.printed.Load(), n)
	})
}

// finish closes the input, waits for a successful end, and returns the lines of the output.
func (p *process) finish(t *testing.T) []string {
	t.Helper()
	p.input.Close()
	<-p.done
	if !p.cmd.ProcessState.Success() {
		t.Fatalf("the client failed: %v", p.cmd.ProcessState)
	}
	return strings.FieldsFunc(p.out.String(), func(r rune) bool { return r == '\n' })
}

// finishProducing checks that each record is acknowledged once, with its offset. After a lost
// response, the acknowledgements may come in another order than the records, and librdkafka may
// confirm a batch without its offsets. The caller checks the stored offsets by consuming.
func (p *process) finishProducing(t *testing.T, records []string) {
	t.Helper()
	byContent := map[string]string{} // the records, with "None" in place of the offset
	for _, line := range records {
		fields := strings.SplitN(line, " ", 3)
		byContent[fields[0]+" None "+fields[2]] = line
	}
	var acknowledged []string
	for _, line := range p.finish(t) {
		acknowledged = append(acknowledged, cmp.Or(byContent[line], line))
	}
	slices.Sort(acknowledged)
	mustMatch(t, "acknowledged", acknowledged, slices.Sorted(slices.Values(records)))
}

// record returns a line in the format of doc.go. The fields are the key, the value and the headers.
func record(partition, offset int, fields ...[]byte) string {
	line := fmt.Sprint(partition, offset, 1_700_000_000_000+offset)
	for _, field := range fields {
		if field == nil {
			line += " -"
		} else {
			line += fmt.Sprintf(" x%x", field)
		}
	}
	return line
}

func order(n int) string { return fmt.Sprintf(`{"total":%d}`, n) }

// orders returns records with the totals 0 to count-1, which go to the partitions in turn.
func orders(count, partitions int) []string {
	var records []string
	for n := range count {
		records = append(records, record(n%partitions, n/partitions, fmt.Append(nil, "customer-", n), []byte(order(n))))
	}
	return records
}

// mustMatch compares two lists of lines. Only the order within a partition matters.
func mustMatch(t *testing.T, what string, got, want []string) {
	t.Helper()
	byPartition := func(a, b string) int { return strings.Compare(a[:2], b[:2]) }
	got = slices.SortedStableFunc(slices.Values(got), byPartition)
	want = slices.SortedStableFunc(slices.Values(want), byPartition)
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Fatalf("%s\n%.300s, want\n%.300s", what, got[i], want[i])
		}
	}
	if len(got) != len(want) {
		t.Fatalf("%s %d records, want %d", what, len(got), len(want))
	}
}
