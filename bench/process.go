package bench

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"queen/internal/adminclient"
	"queen/internal/base/logline"
	"queen/internal/brokerhttp"
)

const (
	pollInterval = 10 * time.Millisecond
	waitTimeout  = 5 * time.Minute
	logTailLines = 8
)

// transport carries the requests to brokers. It uses no proxy.
var transport = &http.Transport{MaxIdleConnsPerHost: 64}

// Build is a queen binary, and the environment that it runs in.
type Build struct {
	Name     string
	Path     string
	Environ  []string // inherited, except for the variables that configure Queen or the Go runtime
	Settings Settings

	// MemoryMiB, if set, returns the memory that a process uses now.
	MemoryMiB func(pid int) float64
}

// Process is a running queen binary.
type Process struct {
	cmd    *exec.Cmd
	URL    string
	broker *adminclient.Client
	exited chan struct{}
	wg     sync.WaitGroup

	mu   sync.Mutex
	seen Observed
	tail []string // the last lines that the process has logged
}

// Observed is what a process has shown so far, mostly in its log.
type Observed struct {
	url        string
	firstWork  time.Time // when the sink started to work on the first queue
	lastCommit time.Time
	Windows    int // that the sink has committed
	records    int
	stored     int     // bytes that the sink has committed
	workers    int     // the most workers that have encoded a window; 0 in builds that do not log it
	PeakMiB    float64 // 0 unless Build.MemoryMiB is set
}

// workTime returns the time from the sink's first work to its last commit, which must exist.
func (o *Observed) workTime() time.Duration { return o.lastCommit.Sub(o.firstWork) }

// launch starts a binary on a data directory and a free loopback port. The caller must call Stop or
// Kill.
func launch(bin Build, dir string, s Settings) (*Process, error) {
	p := &Process{cmd: exec.Command(bin.Path), exited: make(chan struct{})}
	// Put the broker in its own process group, so that it does not get the terminal's SIGINT.
	// Otherwise the SIGTERM from Stop would be its second signal, which forces an exit and leaves
	// unfinished uploads in the bucket.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	dieWithParent(p.cmd.SysProcAttr)

	base := Settings{"PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_RAFT_DIR": dir, "QUEEN_LOG_FORMAT": "json"}
	p.cmd.Env = base.With(bin.Settings, s).environ(bin.Environ)
	log, err := p.cmd.StderrPipe()
	if err != nil {
		return nil, err
	}

	started := make(chan error)
	p.wg.Go(func() {
		// For dieWithParent, the parent is the thread that starts the broker. Reserve this thread,
		// so that the Go runtime cannot end the thread while the broker runs.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()

		err := p.cmd.Start()
		started <- err
		if err != nil {
			return
		}

		p.readLog(log)
		_ = p.cmd.Wait() // the exit code is in ProcessState
		close(p.exited)
	})
	if err := <-started; err != nil {
		p.wg.Wait()
		return nil, fmt.Errorf("cannot start a broker: %w", err)
	}

	if bin.MemoryMiB != nil {
		p.wg.Go(func() { p.sampleMemory(bin.MemoryMiB) })
	}
	return p, nil
}

// Start launches a binary, and waits until the process serves.
func Start(ctx context.Context, bin Build, dir string, s Settings) (*Process, error) {
	p, err := launch(bin, dir, s)
	if err != nil {
		return nil, err
	}
	if err := p.waitHealthy(ctx); err != nil {
		p.Kill()
		return nil, err
	}
	return p, nil
}

// waitHealthy waits until the process serves.
func (p *Process) waitHealthy(ctx context.Context) error {
	return p.Wait(ctx, "it is healthy", func() (_ bool, err error) {
		p.URL = p.Observed().url
		p.broker, err = adminclient.New(brokerhttp.Options{Address: p.URL, Transport: transport})
		if p.URL == "" || err != nil {
			return false, err
		}
		_, err = p.broker.Health(ctx, false)
		return err == nil, nil
	})
}

// waitRestored waits until the sink has started to work.
func (p *Process) waitRestored(ctx context.Context) error {
	return p.Wait(ctx, "the sink has a queue", func() (bool, error) { return !p.Observed().firstWork.IsZero(), nil })
}

// Wait polls until done returns true or an error, the process exits, or waitTimeout has passed.
func (p *Process) Wait(ctx context.Context, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()

	for {
		ok, err := done()
		if ok || err != nil {
			return err
		}

		select {
		case <-time.After(pollInterval):
		case <-p.exited:
			return p.Errorf("exited before %s", what)
		case <-ctx.Done():
			return p.Errorf("stopped waiting until %s: %v", what, context.Cause(ctx))
		}
	}
}

// Stop shuts the process down cleanly, so that the next start has no log to replay.
func (p *Process) Stop() error {
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // fails only if it has exited
	defer time.AfterFunc(waitTimeout, p.Kill).Stop()
	p.wg.Wait()
	if !p.cmd.ProcessState.Success() {
		return p.Errorf("%v", p.cmd.ProcessState)
	}
	return nil
}

// Kill ends the process at once, unless it has exited.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // fails only if it has exited
	p.wg.Wait()
}

// PID returns the id of the process.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// usedCPU returns the CPU time of a process that has exited.
func (p *Process) usedCPU() time.Duration {
	return p.cmd.ProcessState.UserTime() + p.cmd.ProcessState.SystemTime()
}

// Errorf returns an error that ends with the last lines of the log.
func (p *Process) Errorf(format string, args ...any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Errorf("%s: %s; its log ends with:\n%s",
		p.cmd.Path, fmt.Sprintf(format, args...), strings.Join(p.tail, "\n"))
}

// Observed returns what the process has shown so far.
func (p *Process) Observed() Observed {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seen
}

func (p *Process) readLog(log io.Reader) {
	r := bufio.NewReader(log)
	for {
		line, err := r.ReadBytes('\n')
		if err != nil {
			return
		}
		p.mu.Lock()
		p.tail = append(p.tail[max(0, len(p.tail)+1-logTailLines):], string(bytes.TrimSpace(line)))
		p.seen.addLogLine(line, time.Now)
		p.mu.Unlock()
	}
}

func (o *Observed) addLogLine(line []byte, now func() time.Time) {
	var event struct {
		Message string
		URL     string
		Records int
		Bytes   int
		Workers int `json:"fetch_concurrency"`
	}
	if json.Unmarshal(line, &event) != nil {
		return
	}

	switch event.Message {
	case logline.Listening:
		o.url = event.URL
	case logline.QueueRestored:
		if o.firstWork.IsZero() {
			o.firstWork = now()
		}
	case logline.WindowCommitted:
		o.lastCommit = now()
		o.Windows++
		o.records += event.Records
		o.stored += event.Bytes
		o.workers = max(o.workers, event.Workers)
	}
}

func (p *Process) sampleMemory(memoryMiB func(pid int) float64) {
	for {
		select {
		case <-time.After(pollInterval):
		case <-p.exited:
			return
		}
		mib := memoryMiB(p.cmd.Process.Pid)
		p.mu.Lock()
		p.seen.PeakMiB = max(p.seen.PeakMiB, mib)
		p.mu.Unlock()
	}
}

// SinkStatus is the part of a sink's entry in /status that the benchmarks read.
type SinkStatus struct {
	Bucket struct{ Error string }
	Queues []struct {
		Iceberg struct {
			K, Records, MissingWindows, ExcludedRecords int
			LastError                                   string
		}
	}
}

// Sinks returns the sinks that /status shows.
func (p *Process) Sinks(ctx context.Context) ([]SinkStatus, error) {
	status, err := p.broker.Status(ctx)
	if err != nil || status.S3 == nil {
		return nil, err
	}
	var report struct{ Sinks []SinkStatus }
	err = json.Unmarshal(status.S3, &report)
	return report.Sinks, err
}

// Configure sets options of a queue. options is a JSON object.
func (p *Process) Configure(ctx context.Context, queue, options string) error {
	var values map[string]any
	if err := json.Unmarshal([]byte(options), &values); err != nil {
		return fmt.Errorf("read the options of the queue: %w", err)
	}
	_, err := p.broker.Configure(ctx, queue, values)
	return err
}

// Request returns the body of a successful response. It is for the developers' benchmarks, which also
// talk to profilers and to other systems.
func Request(ctx context.Context, method, url string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")

	resp, err := (&http.Client{Transport: transport, Timeout: waitTimeout}).Do(req)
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
