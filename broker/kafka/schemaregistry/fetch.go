package schemaregistry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/sr"
	"golang.org/x/sync/semaphore"
)

// The limits of a schema, with all schemas that it refers to.
const (
	maxSchemaBytes = 1 << 20
	maxReferences  = 100
	// maxNameBytes limits a name with its namespace. The parsers repeat a namespace in the name of everything
	// within it, so a long one could make them allocate gigabytes.
	maxNameBytes = 512
	// memoryPerByte is how many times larger than its text a parsed schema is, roughly.
	memoryPerByte = 32
)

var errInvalidSchema = errors.New("the schema cannot be used")

// schema is a schema that is ready to decode values. It is safe for concurrent use.
type schema struct {
	// decode writes the JSON for what follows the id in a value.
	decode func(w *writer, body []byte) error
	memory int // in bytes
	isJSON bool
}

// source is the text of a schema, and the name by which other schemas refer to it.
type source struct{ name, text string }

// load gets a schema and those that it refers to from the registry, and parses them.
func (r *Registry) load(ctx context.Context, id uint32) (*schema, error) {
	// A client limits its concurrent requests. If fetches shared one, schemas that hang would delay all others.
	client, err := sr.NewClient(r.client.Opts()...)
	if err != nil {
		return nil, err
	}

	root, err := client.SchemaByID(ctx, int(id))
	if err != nil {
		return nil, explain(err)
	}
	if root.Type == sr.TypeJSON { // its values are JSON already
		return &schema{decode: copyJSON, memory: 1 << 10, isJSON: true}, nil
	}

	c := collector{client: client}
	if err := c.add(ctx, "", root); err != nil {
		return nil, err
	}

	if err := r.compiling.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("wait for the parsing of other schemas: %w", err)
	}
	defer r.compiling.Release(1)
	s, err := compile(root.Type, c.sources)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errInvalidSchema, err)
	}
	return s, nil
}

// compile parses the last of the sources. Each source refers only to earlier ones.
func compile(t sr.SchemaType, sources []source) (s *schema, err error) {
	defer func() {
		if p := recover(); p != nil {
			s, err = nil, fmt.Errorf("its parser has failed: %v", p)
		}
	}()

	s = &schema{memory: 4 << 10}
	for _, source := range sources {
		s.memory += memoryPerByte * len(source.text)
	}

	if t == sr.TypeProtobuf {
		err = s.compileProtobuf(sources)
	} else {
		s.decode, err = compileAvro(sources)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// collector follows the references of a schema.
type collector struct {
	client  *sr.Client
	visited []string // the names of the references
	sources []source // each comes after those that it refers to
	bytes   int
}

func (c *collector) add(ctx context.Context, name string, s sr.Schema) error {
	c.bytes += len(s.Schema)
	if c.bytes > maxSchemaBytes {
		return fmt.Errorf("%w: with its references, it has more than %d bytes", errInvalidSchema, maxSchemaBytes)
	}

	for _, ref := range s.References {
		if slices.Contains(c.visited, ref.Name) {
			continue
		}
		if len(c.visited) == maxReferences {
			return fmt.Errorf("%w: it refers to more than %d schemas", errInvalidSchema, maxReferences)
		}

		c.visited = append(c.visited, ref.Name)
		referred, err := c.client.SchemaByVersion(ctx, ref.Subject, ref.Version)
		if err != nil {
			return fmt.Errorf("its reference %.100q: %w", ref.Name, explain(err))
		}
		if err := c.add(ctx, ref.Name, referred.Schema); err != nil {
			return err
		}
	}

	c.sources = append(c.sources, source{name: name, text: s.Schema})
	return nil
}

// responseError describes an error of the registry with its status, and without the body of an unknown response.
type responseError struct{ response *sr.ResponseError }

func (e responseError) Error() string {
	r := e.response
	text := fmt.Sprintf("the registry has answered %d %s", r.StatusCode, http.StatusText(r.StatusCode))
	if r.ErrorCode == 0 {
		return text
	}
	return fmt.Sprintf("%s: %.200s", text, r.Message)
}

// explain replaces an error of the registry with a responseError.
func explain(err error) error {
	if response, ok := errors.AsType[*sr.ResponseError](err); ok {
		return responseError{response: response}
	}
	return err
}

// isTemporary reports whether an error of load could come from a registry that is restarting or overloaded.
func isTemporary(err error) bool {
	if e, ok := errors.AsType[responseError](err); ok {
		status := e.response.StatusCode
		return status >= 500 || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
	}
	_, ofNetwork := errors.AsType[net.Error](err)
	return ofNetwork || errors.Is(err, io.ErrUnexpectedEOF)
}

// limitedTransport bounds the memory of the responses, each of which has a schema as a JSON string. It limits
// their size, and how many are read at a time. A request that has no response yet delays no other.
type limitedTransport struct {
	http.RoundTripper
	open *semaphore.Weighted
}

func (t limitedTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.RoundTripper.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if err := t.open.Acquire(request.Context(), 1); err != nil {
		_ = response.Body.Close() // nothing was read
		return nil, err
	}
	response.Body = releasingBody{
		ReadCloser: http.MaxBytesReader(nil, response.Body, 2*maxSchemaBytes),
		release:    sync.OnceFunc(func() { t.open.Release(1) }),
	}
	return response, nil
}

// releasingBody calls release when it is closed.
type releasingBody struct {
	io.ReadCloser
	release func()
}

func (b releasingBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}
