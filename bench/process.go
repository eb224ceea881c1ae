package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	pollInterval = 10 * time.Millisecond
	waitTimeout  = 5 * time.Minute
	logTailLines = 8
)

var client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: pushConnections}, Timeout: waitTimeout}

// process is a running queen.
type process struct {
	cmd    *exec.Cmd
	url    string
	exited chan struct{}
	wg     sync.WaitGroup

	mu   sync.Mutex
	seen observed
	tail []string // of the log
}

// observed is what the log and /proc have shown of a process so far.
type observed struct {
	url        string
	proxyURL   string
	restored   int     // queues that the sink has started to work on
	firstWork  instant // when the first of them was restored
	lastCommit instant
	windows    int
	records    int
	stored     int // bytes
	peakMiB    float64
}

// instant is a point in time, and the CPU time that a process had used by then.
type instant struct {
	wall time.Time
	cpu  time.Duration
}

// coresSince returns the average number of busy cores between start and i.
func (i instant) coresSince(start instant) float64 {
	return ratio((i.cpu - start.cpu).Seconds(), i.wall.Sub(start.wall).Seconds())
}

// launch starts a binary on a data directory. The caller must call stop or kill.
func launch(ctx context.Context, bin build, dir string, s settings) (*process, error) {
	p := &process{cmd: exec.CommandContext(ctx, bin.path), exited: make(chan struct{})}
	base := settings{"PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_RAFT_DIR": dir, "QUEEN_LOG_FORMAT": "json"}
	p.cmd.Env = base.with(bin.settings, s).environ()
	log, err := p.cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("cannot start %s (`make build` builds bin/queen): %w", bin.path, err)
	}
	p.wg.Go(func() {
		p.readLog(log)
		_ = p.cmd.Wait() // the exit code is in ProcessState
		close(p.exited)
	})
	p.wg.Go(p.sampleMemory)
	return p, nil
}

// start is launch, and waits until the process serves.
func start(ctx context.Context, bin build, dir string, s settings) (*process, error) {
	p, err := launch(ctx, bin, dir, s)
	if err != nil {
		return nil, err
	}
	if err := p.waitHealthy(ctx); err != nil {
		p.kill()
		return nil, err
	}
	return p, nil
}

func (p *process) waitHealthy(ctx context.Context) error {
	return p.wait(ctx, "it is healthy", func() (bool, error) {
		p.url = p.observed().url
		return p.url != "" && p.get(ctx, "/health", nil) == nil, nil
	})
}

// waitRestored waits until the sink has started to work on this many queues.
func (p *process) waitRestored(ctx context.Context, queues int) error {
	return p.wait(ctx, "the sink has its queues", func() (bool, error) { return p.observed().restored >= queues, nil })
}

// wait polls until done returns true or an error, the process exits, or waitTimeout has passed.
func (p *process) wait(ctx context.Context, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		select {
		case <-time.After(pollInterval):
		case <-p.exited:
			return p.errorf("exited before %s", what)
		case <-ctx.Done():
			return p.errorf("stopped waiting until %s: %v", what, context.Cause(ctx))
		}
	}
}

// stop shuts the process down cleanly, so that the next start has no log to replay.
func (p *process) stop() error {
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // fails only if it has exited
	defer time.AfterFunc(waitTimeout, p.kill).Stop()
	p.wg.Wait()
	if !p.cmd.ProcessState.Success() {
		return p.errorf("%v", p.cmd.ProcessState)
	}
	return nil
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // fails only if it has exited
	p.wg.Wait()
}

func (p *process) errorf(format string, args ...any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Errorf("%s: %s; its log ends with:\n%s",
		p.cmd.Path, fmt.Sprintf(format, args...), strings.Join(p.tail, "\n"))
}

func (p *process) observed() observed {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seen
}

func (p *process) readLog(log io.Reader) {
	r := bufio.NewReader(log)
	for {
		line, err := r.ReadBytes('\n')
		if err != nil {
			return
		}
		p.mu.Lock()
		p.tail = append(p.tail[max(0, len(p.tail)+1-logTailLines):], string(bytes.TrimSpace(line)))
		p.seen.addLogLine(line, p.now)
		p.mu.Unlock()
	}
}

func (o *observed) addLogLine(line []byte, now func() instant) {
	var event struct {
		Message string
		URL     string
		Records int
		Bytes   int
	}
	if json.Unmarshal(line, &event) != nil {
		return
	}
	switch event.Message {
	case "listening":
		o.url = event.URL
	case "the proxy is on":
		o.proxyURL = event.URL
	case "queue restored":
		if o.restored == 0 {
			o.firstWork = now()
		}
		o.restored++
	case "window committed":
		o.lastCommit = now()
		o.windows++
		o.records += event.Records
		o.stored += event.Bytes
	}
}

func (p *process) sampleMemory() {
	for {
		select {
		case <-time.After(pollInterval):
		case <-p.exited:
			return
		}
		mib := p.memoryMiB()
		p.mu.Lock()
		p.seen.peakMiB = max(p.seen.peakMiB, mib)
		p.mu.Unlock()
	}
}

// memoryMiB returns RssAnon, which leaves out the page cache, or 0 if the process has exited.
func (p *process) memoryMiB() float64 {
	kib := procValue(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid), "RssAnon")
	return parseFloat(strings.TrimSuffix(kib, " kB")) / 1024
}

func (p *process) now() instant {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid)) // empty if it has exited
	return instant{wall: time.Now(), cpu: cpuTime(string(stat))}
}

// cpuTime returns utime plus stime of a /proc/<pid>/stat file.
func cpuTime(stat string) time.Duration {
	const tick = 10 * time.Millisecond
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]) // the name may contain spaces
	if len(fields) < 13 {
		return 0
	}
	return time.Duration(parseFloat(fields[11])+parseFloat(fields[12])) * tick
}

// procValue returns the value of the first "name: value" line in a file, or "".
func procValue(path, name string) string {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// parseFloat returns 0 for anything but a number.
func parseFloat(text string) float64 {
	v, _ := strconv.ParseFloat(strings.TrimSpace(text), 64)
	return v
}

// sinkStatus is the part of a sink's entry in /status that the benchmarks read.
type sinkStatus struct {
	FetchConcurrency int // the effective value; 0 in builds that do not show it
	Bucket           struct{ Name, Error string }
	Memory           struct{ BufferedBytes, LimitBytes float64 }
	Queues           []struct {
		Name       string
		OwnedHere  bool
		K          int
		LagSeconds *float64
		Iceberg    struct {
			K, MissingWindows, ExcludedRecords int
			LastError                          string
		}
	}
}

func (p *process) sinks(ctx context.Context) ([]sinkStatus, error) {
	var status struct{ S3 struct{ Sinks []sinkStatus } }
	err := p.get(ctx, "/status", &status)
	return status.S3.Sinks, err
}

// get decodes a JSON response into v, unless v is nil.
func (p *process) get(ctx context.Context, path string, v any) error {
	body, err := request(ctx, http.MethodGet, p.url+path, nil, nil)
	if err != nil || v == nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// request returns the body of a successful response.
func request(ctx context.Context, method, url string, header http.Header, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if header != nil {
		req.Header = header.Clone()
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %.300s", method, url, resp.Status, text)
	}
	return text, err
}

// freeAddresses returns n different loopback addresses that nothing listens on.
func freeAddresses(n int) ([]string, error) {
	var addresses []string
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}
