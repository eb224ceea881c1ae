// Package schemaregistry turns Kafka values that begin with a schema id into JSON (docs/kafka.md). It gets
// the schemas from a registry with Confluent's API, and reads Avro, Protobuf and JSON Schema.
//
// The JSON is only for queries, so nothing here may reject a record or stall a producer. Schemas
// and values both come from clients. So a library only parses the text of Protobuf schemas, after a
// check of its size (protobuf_text.go). This package reads the rest itself, and stops at a limit of
// work (writer.go).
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

	"queen/internal/base/retry"
	"queen/internal/base/secret"
)

const (
	// MaxWait is how long a request waits for its schemas.
	MaxWait = 5 * time.Second
	// fetchTimeout is longer than MaxWait, so that later requests get the schemas of a slow registry.
	fetchTimeout = 30 * time.Second
	// retryFor is shorter than MaxWait, so that a request learns why the registry is unavailable.
	retryFor = 4500 * time.Millisecond
	// A failed fetch is repeated after retryDelay, when a value needs it. Requests wait for the new attempt
	// only if the last one took less than that.
	retryDelay = time.Second
	// invalidSchemaDelay replaces retryDelay if the registry has answered with a schema that cannot be used.
	invalidSchemaDelay = time.Minute
	// After rememberFor, a failure says nothing about the registry any more.
	rememberFor = time.Minute

	maxFetches           = 256      // that are running
	maxFetchesPerRequest = 16       // at a time
	maxOpenResponses     = 16       // whose bodies are being read
	maxFailures          = 1024     // that are remembered
	maxCacheMemory       = 64 << 20 // of the schemas, as estimated by schema.memory

	// A topic is reported for reportFor after its last undecoded value.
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
	fetches   map[uint32]<-chan struct{} // see startFetch
	failures  map[uint32]failure
	counts    Counts
	undecoded map[string]Undecoded
	// Until unavailableUntil, or until the registry answers, no fetch retries.
	unavailableUntil time.Time
}

// failure is the last attempt of a fetch that got no schema.
type failure struct {
	err       error
	retryAt   time.Time
	slow      bool
	temporary bool
}

func newFailure(err error, start, end time.Time) failure {
	delay := retryDelay
	if errors.Is(err, errInvalidSchema) {
		delay = invalidSchemaDelay
	}
	return failure{
		err:       fmt.Errorf("%.500s", err.Error()), // the cause may hold a whole response
		retryAt:   end.Add(delay),
		slow:      end.Sub(start) >= retryDelay,
		temporary: isTemporary(err),
	}
}

// New returns a Registry, and sends no request yet. The caller must call Close.
func New(opts Options) (*Registry, error) {
	r := &Registry{
		opts:      opts,
		compiling: semaphore.NewWeighted(1),
		schemas:   map[uint32]*schema{},
		fetches:   map[uint32]<-chan struct{}{},
		failures:  map[uint32]failure{},
		undecoded: map[string]Undecoded{},
	}

	transport := limitedTransport{
		RoundTripper: cmp.Or(opts.Transport, http.DefaultTransport),
		open:         semaphore.NewWeighted(maxOpenResponses),
	}
	options := []sr.ClientOpt{
		sr.URLs(opts.URL),
		sr.UserAgent("queen"),
		sr.HTTPClient(&http.Client{Transport: transport}),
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
		var pending []<-chan struct{}
		for ; len(ids) > 0 && len(pending) < maxFetchesPerRequest; ids = ids[1:] {
			if waiting := r.startFetch(ids[0]); waiting != nil && !slices.Contains(pending, waiting) {
				pending = append(pending, waiting)
			}
		}

		for _, waiting := range pending {
			select {
			case <-waiting:
			case <-ctx.Done():
			}
		}
	}
}

// cached returns the schema with this id, or why the cache lacks it.
func (r *Registry) cached(id uint32) (*schema, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.schemas[id]; s != nil {
		return s, nil
	}
	if last, failed := r.failures[id]; failed {
		return nil, last.err
	}
	return nil, errNoAnswer
}

// startFetch starts a fetch if the cache lacks the schema and an attempt is due. It returns a channel that is
// closed when requests should stop waiting for the schema, or nil if no fetch is running.
func (r *Registry) startFetch(id uint32) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if waiting := r.fetches[id]; waiting != nil || r.schemas[id] != nil {
		return waiting
	}

	now := r.opts.Now()
	last, failed := r.failures[id]
	if failed && now.Sub(last.retryAt) >= rememberFor {
		delete(r.failures, id)
		failed = false
	}

	wait, limit := MaxWait, maxFetches
	if failed && last.slow {
		// No request waits for this fetch, so nothing else keeps such fetches from taking all places.
		wait, limit = 0, maxFetches/2
	}
	if (failed && now.Before(last.retryAt)) || len(r.fetches) >= limit || r.open.Err() != nil {
		return nil
	}

	// An outage delays only the first values, or it would slow the producers down for as long as it lasts.
	retries := retryFor
	if failed || now.Before(r.unavailableUntil) {
		retries = 0
	}

	waiting, cancel := context.WithTimeout(r.open, wait)
	r.fetches[id] = waiting.Done()
	r.running.Go(func() {
		defer cancel()
		s, f := r.fetch(id, retries)
		r.store(id, s, f)
	})
	return waiting.Done()
}

// fetch gets a schema, or returns nil and the last failure. While the registry is unavailable, fetch tries again
// for the given time, because a value that is stored undecoded stays so.
func (r *Registry) fetch(id uint32, retries time.Duration) (*schema, failure) {
	ctx, cancel := context.WithTimeout(r.open, fetchTimeout)
	defer cancel()
	retrying, stop := context.WithTimeout(ctx, retries)
	defer stop()

	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: 500 * time.Millisecond}
	for n := 0; ; n++ {
		start := r.opts.Now()
		s, err := r.load(ctx, id)
		if err == nil {
			return s, failure{}
		}
		if !isTemporary(err) || retry.Sleep(retrying, backoff.Delay(n)) != nil {
			return nil, newFailure(err, start, r.opts.Now())
		}
	}
}

// store caches the result of a fetch.
func (r *Registry) store(id uint32, s *schema, f failure) {
	r.mu.Lock()
	defer r.mu.Unlock()

	delete(r.fetches, id)
	delete(r.failures, id)
	r.unavailableUntil = time.Time{}
	if f.temporary {
		r.unavailableUntil = f.retryAt.Add(rememberFor)
	}

	if s == nil {
		for other := range r.failures {
			if len(r.failures) < maxFailures {
				break
			}
			delete(r.failures, other)
		}
		r.failures[id] = f
		return
	}

	r.memory += s.memory
	for other, old := range r.schemas {
		if r.memory <= maxCacheMemory {
			break
		}
		r.memory -= old.memory
		delete(r.schemas, other)
	}
	r.schemas[id] = s
}

// Counts are numbers of values that begin with a schema id.
type Counts struct{ Decoded, Undecoded int64 }

// Undecoded describes the values of a topic that were stored undecoded.
type Undecoded struct {
	Topic  string
	Values int64  // since the topic was last an hour without such a value
	Reason string // of the last value
	At     time.Time
}

// Record counts values of a topic that were stored. reason is why the last of them was not decoded.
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

// Undecoded returns up to 100 topics that had an undecoded value in the last hour, sorted by name.
func (r *Registry) Undecoded() []Undecoded {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetOldReports()
	return slices.SortedFunc(maps.Values(r.undecoded), func(a, b Undecoded) int {
		return strings.Compare(a.Topic, b.Topic)
	})
}
