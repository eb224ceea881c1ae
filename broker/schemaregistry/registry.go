// Package schemaregistry turns Kafka values that begin with a schema id into JSON (docs/kafka.md). It gets
// the schemas from a registry with Confluent's API, and reads Avro, Protobuf and JSON Schema.
//
// The JSON is only a copy for queries, so nothing here may reject a record or stall a producer. Schemas and
// values both come from clients. So a library only parses the text of Protobuf schemas, after a check of its size
// (protobuf_text.go). This package reads the rest itself, and stops at a limit of work (writer.go).
//
// Read this file, then decoder.go.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package schemaregistry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
	"golang.org/x/sync/semaphore"

	"queen/internal/base/secret"
)

const (
	// MaxWait is how long a request waits for its schemas.
	MaxWait = 5 * time.Second
	// fetchTimeout is longer than MaxWait, so that later requests get the schemas of a slow registry.
	fetchTimeout = 30 * time.Second
	// A failed fetch is repeated after retryDelay, when a value needs it. Requests wait for the new attempt
	// only if the last one took less than that.
	retryDelay = time.Second
	// invalidSchemaDelay replaces retryDelay if the registry has answered with a schema that cannot be used.
	invalidSchemaDelay = time.Minute

	maxFetches           = 256      // that are running
	maxFetchesPerRequest = 32       // at a time
	maxFailures          = 1024     // that are remembered
	maxCacheMemory       = 64 << 20 // of the schemas, as estimated by schema.memory

	// A topic is reported for reportFor after its last value without a copy.
	reportFor         = time.Hour
	maxReportedTopics = 100
)

// Options configure a Registry.
type Options struct {
	URL      string // may have a path
	User     string // for basic authentication; may be empty
	Password secret.String
	// Selects reports whether the values of a topic are decoded.
	Selects func(topic string) bool
	Now     func() time.Time
	// Transport, if set, replaces http.DefaultTransport.
	Transport http.RoundTripper
}

// Registry caches the schemas of a registry, and counts the values. It is safe for concurrent use.
//
// An id never changes its schema, so a schema stays until the cache is full. Failures have a cache of their
// own, or values that only look as if they had an id would displace the schemas.
type Registry struct {
	opts      Options
	client    *sr.Client
	open      context.Context
	close     context.CancelFunc
	running   sync.WaitGroup
	compiling *semaphore.Weighted // bounds the memory of the parsers

	mu        sync.Mutex
	schemas   map[uint32]*schema
	memory    int
	fetches   map[uint32]*fetch
	failures  map[uint32]*fetch
	counts    Counts
	undecoded map[string]Undecoded
}

// fetch is one attempt to get a schema. The fields after done are valid once done is closed.
type fetch struct {
	overdue <-chan struct{} // closed when requests no longer wait for this attempt
	done    chan struct{}
	schema  *schema
	err     error
	retryAt time.Time
	slow    bool
}

// New returns a Registry, and sends no request yet. The caller must call Close.
func New(opts Options) (*Registry, error) {
	r := &Registry{
		opts:      opts,
		compiling: semaphore.NewWeighted(1),
		schemas:   map[uint32]*schema{},
		fetches:   map[uint32]*fetch{},
		failures:  map[uint32]*fetch{},
		undecoded: map[string]Undecoded{},
	}
	options := []sr.ClientOpt{
		sr.URLs(opts.URL),
		sr.UserAgent("queen"),
		sr.HTTPClient(&http.Client{Transport: limitedTransport{cmp.Or(opts.Transport, http.DefaultTransport)}}),
	}
	if opts.User != "" {
		options = append(options, sr.BasicAuth(opts.User, opts.Password.Reveal()))
	}
	var err error
	if r.client, err = sr.NewClient(options...); err != nil {
		return nil, fmt.Errorf("schema registry: %w", err)
	}
	r.open, r.close = context.WithCancel(context.Background())
	return r, nil
}

// Close ends the running fetches, and waits for them.
func (r *Registry) Close() {
	r.mu.Lock()
	r.close()
	r.mu.Unlock()
	r.running.Wait()
}

// Selects reports whether the values of a topic are decoded.
func (r *Registry) Selects(topic string) bool { return r.opts.Selects(topic) }

var errNoAnswer = fmt.Errorf("the registry has not answered within %v", MaxWait)

// Check fails unless a registry answers at the address within MaxWait, and accepts the credentials.
func (r *Registry) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, MaxWait, errNoAnswer)
	defer cancel()
	_, err := r.client.SupportedTypes(ctx)
	return explain(err)
}

// Await fetches the schemas that the cache lacks, and waits for them for at most MaxWait.
func (r *Registry) Await(ctx context.Context, ids []uint32) {
	ctx, cancel := context.WithTimeout(ctx, MaxWait)
	defer cancel()
	for len(ids) > 0 && ctx.Err() == nil {
		var pending []*fetch
		for ; len(ids) > 0 && len(pending) < maxFetchesPerRequest; ids = ids[1:] {
			if _, f := r.lookUp(ids[0], true); f != nil && !f.isDone() && !slices.Contains(pending, f) {
				pending = append(pending, f)
			}
		}
		for _, f := range pending {
			select {
			case <-f.done:
			case <-f.overdue:
			case <-ctx.Done():
			}
		}
	}
}

// cached returns the schema with this id, or why the cache lacks it.
func (r *Registry) cached(id uint32) (*schema, error) {
	s, f := r.lookUp(id, false)
	switch {
	case s != nil:
		return s, nil
	case f != nil && f.isDone():
		return f.schema, f.err
	}
	return nil, errNoAnswer
}

func (f *fetch) isDone() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// lookUp returns a cached schema, or else the fetch that decides about the id, or neither.
func (r *Registry) lookUp(id uint32, mayFetch bool) (*schema, *fetch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s, f := r.schemas[id], r.fetches[id]; s != nil || f != nil {
		return s, f
	}
	last := r.failures[id]
	isRecent := last != nil && r.opts.Now().Before(last.retryAt)
	if isRecent || !mayFetch || len(r.fetches) == maxFetches || r.open.Err() != nil {
		return nil, last
	}
	wait := MaxWait
	if last != nil && last.slow {
		wait = 0
	}
	waiting, cancel := context.WithTimeout(r.open, wait)
	f := &fetch{overdue: waiting.Done(), done: make(chan struct{})}
	r.fetches[id] = f
	r.running.Go(func() {
		defer cancel()
		r.run(id, f)
	})
	return nil, f
}

// run gets a schema, and caches the result.
func (r *Registry) run(id uint32, f *fetch) {
	ctx, cancel := context.WithTimeout(r.open, fetchTimeout)
	defer cancel()
	start := r.opts.Now()
	f.schema, f.err = r.load(ctx, id)
	end := r.opts.Now()
	f.slow = end.Sub(start) >= retryDelay
	f.retryAt = end.Add(retryDelay)
	if errors.Is(f.err, errInvalidSchema) {
		f.retryAt = end.Add(invalidSchemaDelay)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	defer close(f.done)
	delete(r.fetches, id)
	delete(r.failures, id)
	if f.err != nil {
		f.err = fmt.Errorf("%.500s", f.err.Error()) // the cause may hold a whole response
		for other := range r.failures {
			if len(r.failures) < maxFailures {
				break
			}
			delete(r.failures, other)
		}
		r.failures[id] = f
		return
	}
	r.memory += f.schema.memory
	for other, s := range r.schemas {
		if r.memory <= maxCacheMemory {
			break
		}
		r.memory -= s.memory
		delete(r.schemas, other)
	}
	r.schemas[id] = f.schema
}

// Counts are numbers of values that begin with a schema id.
type Counts struct{ Decoded, Undecoded int64 }

// Undecoded describes the values of a topic that were stored without a copy.
type Undecoded struct {
	Topic  string
	Values int64  // since the topic was last an hour without such a value
	Reason string // of the last value
	At     time.Time
}

// Record counts values of a topic that were stored. reason is why the last of them got no copy.
func (r *Registry) Record(topic string, values Counts, reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts.Decoded += values.Decoded
	r.counts.Undecoded += values.Undecoded
	if values.Undecoded == 0 {
		return
	}
	r.forgetOldReports()
	if last, known := r.undecoded[topic]; known || len(r.undecoded) < maxReportedTopics {
		r.undecoded[topic] = Undecoded{
			Topic:  topic,
			Values: last.Values + values.Undecoded,
			Reason: fmt.Sprintf("%.600s", reason),
			At:     r.opts.Now(),
		}
	}
}

func (r *Registry) forgetOldReports() {
	oldest := r.opts.Now().Add(-reportFor)
	maps.DeleteFunc(r.undecoded, func(_ string, u Undecoded) bool { return u.At.Before(oldest) })
}

// Counts returns the numbers of all values that were recorded.
func (r *Registry) Counts() Counts {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts
}

// Undecoded returns up to 100 topics that had a value without a copy in the last hour, sorted by name.
func (r *Registry) Undecoded() []Undecoded {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetOldReports()
	return slices.SortedFunc(maps.Values(r.undecoded), func(a, b Undecoded) int {
		return strings.Compare(a.Topic, b.Topic)
	})
}
