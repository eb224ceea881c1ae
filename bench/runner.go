// Package bench measures backfills of a queen binary. It is the engine of `queen bench`, and of the
// developers' benchmarks in bench/suite and test/peers. It is not a supported package, and may
// change in any release.
//
// A backfill mirrors records that are already in the log. To measure a backfill, a Runner starts
// the binary as a broker on a temporary data directory and a loopback port, and pushes a backlog
// once. Each trial then restarts the broker with a new sink name, so that the sink mirrors the
// whole backlog again. The Runner sees only the broker's log output, its HTTP interface and the CPU
// time that it used.
//
// Tune repeats such trials with other settings, and says what limits the backfill.
//
// Tests: go test ./bench/... ./internal/cli/root
package bench

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"queen/internal/s3server"
)

// Options say what a Runner measures, and where.
type Options struct {
	Builds   []Build   // the newest first
	Dir      string    // the parent of the temporary directory; "" is the system's default
	Bucket   Settings  // how to reach a real bucket; nil selects the simulated bucket
	Prefix   string    // the prefix of every object key
	Payloads string    // a file of JSON lines; "" selects Events
	Columns  string    // the typed columns of a backlog, as a JSON list; "" is none
	SizeMB   int       // the payload of a backlog; for Tune, the maximum
	PushRate int       // records per second, in trials with pushes
	Progress io.Writer // receives a line for each step

	// Partitions and PerPush are the shape of Tune's backlog, and of the timed pushes. 0 is as in OneQueue.
	Partitions, PerPush int
	Brief               bool // Progress receives only the main steps
	Iceberg             bool // the simulated stores keep what a table needs
}

// ScratchPrefix returns a key prefix below parent, which may be empty. The prefix has a random part,
// so all objects under it belong to one benchmark and can be deleted.
func ScratchPrefix(parent string) string {
	name := "queen-bench-" + time.Now().UTC().Format("20060102-150405-") + strings.ToLower(rand.Text()[:8])
	return strings.TrimLeft(strings.TrimRight(parent, "/")+"/"+name, "/")
}

// Runner runs trials, one at a time.
type Runner struct {
	Work    string             // the temporary directory
	Source  Payloads           // generates the payloads of the backlogs, and of the timed pushes
	Samples map[string]Samples // by build

	opts     Options
	started  time.Time
	datasets map[Shape]*Dataset
	sinks    int // the number of sink names used so far

	// instant selects a simulated store without latency. distant selects the user's bucket, or else
	// a simulated store with the latency and bandwidth of a cloud bucket.
	instant, distant Settings
	metadata         *s3server.Dir // of both simulated stores, with Options.Iceberg
	servers          []*http.Server
	serving          sync.WaitGroup
}

// NewRunner creates the temporary directory and the simulated stores. The caller must call Close.
func NewRunner(o Options) (*Runner, error) {
	r := &Runner{
		Source:   Events{},
		Samples:  map[string]Samples{},
		opts:     o,
		started:  time.Now(),
		datasets: map[Shape]*Dataset{},
		distant:  o.Bucket,
	}
	for _, bin := range o.Builds {
		r.Samples[bin.Name] = Samples{}
	}

	var err error
	if o.Payloads != "" {
		if r.Source, err = readPayloads(o.Payloads, min(o.SizeMB, maxPayloadFileMB)*1e6); err != nil {
			return nil, err
		}
	}
	if r.Work, err = os.MkdirTemp(o.Dir, "queen-bench-"); err != nil {
		return nil, err
	}

	if o.Iceberg {
		r.metadata, err = s3server.OpenDir(filepath.Join(r.Work, "metadata"), filepath.Join(r.Work, "staging"))
		if err != nil {
			r.Close()
			return nil, err
		}
	}

	r.instant, err = r.serve(&FakeStore{})
	if err == nil && o.Bucket == nil {
		r.distant, err = r.serve(newDistantStore())
	}
	if err != nil {
		r.Close()
		return nil, err
	}

	r.Logf("the temporary data is in %s", r.Work)
	if o.Bucket != nil {
		r.Logf("writing to s3://%s/%s/", o.Bucket["QUEEN_S3_BUCKET"], o.Prefix)
	}
	return r, nil
}

// serve starts a server for a store, and returns the settings that select the store.
func (r *Runner) serve(store *FakeStore) (Settings, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	store.metadata = r.metadata
	server := &http.Server{Handler: store}
	r.servers = append(r.servers, server)
	r.serving.Go(func() { _ = server.Serve(listener) }) // a failure shows as an error of the sink
	return StoreSettings("http://" + listener.Addr().String()), nil
}

// Close stops the simulated stores and removes the temporary directory.
func (r *Runner) Close() {
	for _, server := range r.servers {
		server.Close()
	}
	r.serving.Wait()
	if r.metadata != nil {
		r.metadata.Close()
	}

	if err := os.RemoveAll(r.Work); err != nil {
		r.Logf("cannot remove the temporary data: %v", err)
	}
}

// destination returns the settings that select the distant store or the instant store. The distant
// store may be a real bucket.
func (r *Runner) destination(distant bool) Settings {
	if distant {
		return r.distant
	}
	return r.instant
}

// newSink returns the settings of a sink with a new name and prefix. A new sink mirrors all records
// from the start, so one data directory serves any number of backfills.
func (r *Runner) newSink(destination Settings, queues string) Settings {
	r.sinks++
	name := "run-" + strconv.Itoa(r.sinks)
	return destination.With(Settings{
		"QUEEN_S3_EMBEDDED": "true",
		"QUEEN_S3_QUEUES":   queues,
		"QUEEN_S3_START":    "earliest",
		"QUEEN_S3_SINK":     name,
		"QUEEN_S3_PREFIX":   r.opts.Prefix + "/" + name,
	})
}

// Notes returns what a reader should know about results for a backlog of mb MB.
func (r *Runner) Notes(mb float64) []string {
	var notes []string
	if r.opts.Bucket == nil {
		notes = append(notes, fmt.Sprintf("The bucket is simulated: %v per request and %.0f MB/s per connection.",
			DistantLatency, distantBandwidth/1e6))
	}
	file, isFile := r.Source.(*payloadFile)
	if isFile && float64(len(file.data)) < 0.9*min(mb, maxPayloadFileMB)*1e6 {
		notes = append(notes, fmt.Sprintf(
			"The file has only %d bytes of payloads. They were repeated, and so may compress too well.",
			len(file.data)))
	}
	return notes
}

// Logf shows progress.
func (r *Runner) Logf(format string, args ...any) {
	elapsed := int(time.Since(r.started).Seconds())
	fmt.Fprintf(r.opts.Progress, "%2d:%02d  %s\n", elapsed/60, elapsed%60, fmt.Sprintf(format, args...))
}

func (r *Runner) logDetail(format string, args ...any) {
	if !r.opts.Brief {
		r.Logf(format, args...)
	}
}

// shape returns the shape that the options ask for.
func (r *Runner) shape() Shape {
	return Shape{
		Queues:     1,
		Partitions: cmp.Or(r.opts.Partitions, OneQueue.Partitions),
		PerAppend:  cmp.Or(r.opts.PerPush, OneQueue.PerAppend),
	}
}
