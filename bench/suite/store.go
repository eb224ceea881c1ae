package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing/fstest"
	"time"

	"queen/bench"
)

// store is a simulated S3 store without latency, and its HTTP server. Other stores embed it to
// change some responses.
type store struct {
	bench.FakeStore
	*httptest.Server
}

func (s *store) settings() bench.Settings { return bench.StoreSettings(s.URL) }

// These arguments of newMemoryStore select the objects that the store keeps.
const (
	everyKey     = ""
	metadataKeys = "/_queen/" // what the Iceberg publisher reads back
)

// memoryStore is a simulated S3 store without latency that keeps objects in memory.
type memoryStore struct {
	store
	keep string // objects are discarded unless their key contains this text

	distant   atomic.Bool  // a GET of an object is as slow as in the distant store
	delay     atomic.Int64 // of every request, in nanoseconds
	sentBytes atomic.Int64
	sentData  atomic.Int64 // GETs of data objects

	mu      sync.Mutex
	objects map[string][]byte
	parts   map[string][]byte // of unfinished uploads, by the key followed by the part number
}

func newMemoryStore(keep string) *memoryStore {
	s := &memoryStore{keep: keep, objects: map[string][]byte{}, parts: map[string][]byte{}}
	s.Server = httptest.NewServer(s)
	return s
}

func (s *memoryStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key, query := strings.TrimPrefix(r.URL.Path, "/"+bench.StoreBucket+"/"), r.URL.Query()
	time.Sleep(time.Duration(s.delay.Load()))
	if query.Has("list-type") {
		after := cmp.Or(query.Get("continuation-token"), query.Get("start-after"))
		s.list(w, query.Get("prefix"), after, cmp.Or(int(parseFloat(query.Get("max-keys"))), 1000))
		return
	}
	if !strings.Contains(key, s.keep) {
		s.store.ServeHTTP(w, r)
		return
	}

	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	if query.Has("uploadId") {
		s.multipart(r.Method, key, query.Get("partNumber"), body)
		s.store.ServeHTTP(w, r)
		return
	}

	data, found := s.access(r.Method, key, body)
	if found && r.Method == http.MethodGet {
		s.sentBytes.Add(int64(len(data)))
		if !strings.Contains(key, metadataKeys) {
			s.sentData.Add(1)
		}
		if s.distant.Load() {
			_ = bench.SendDistant(r.Context(), w, bytes.NewReader(data)) // the broker may have stopped
			return
		}
	}
	if found && (r.Method == http.MethodGet || r.Method == http.MethodHead) {
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
		return
	}
	s.store.ServeHTTP(w, r)
}

// multipart stores a part of an upload, or joins the parts when the upload is completed.
func (s *memoryStore) multipart(method, key, part string, body []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch method {
	case http.MethodPut:
		s.parts[key+part] = body
	case http.MethodPost:
		var object []byte
		for n := 1; s.parts[key+strconv.Itoa(n)] != nil; n++ {
			object = append(object, s.parts[key+strconv.Itoa(n)]...)
			delete(s.parts, key+strconv.Itoa(n))
		}
		s.objects[key] = object
	}
}

// size returns the bytes of all objects.
func (s *memoryStore) size() (size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, data := range s.objects {
		size += len(data)
	}
	return size
}

// find returns the objects whose key contains a text, in the order of their keys.
func (s *memoryStore) find(text string) (objects [][]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(s.objects)) {
		if strings.Contains(key, text) {
			objects = append(objects, s.objects[key])
		}
	}
	return objects
}

// snapshot returns a function that brings back the current objects, and removes all others.
func (s *memoryStore) snapshot() (restore func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	saved := maps.Clone(s.objects)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.objects = maps.Clone(saved)
	}
}

// save writes all objects into a directory.
func (s *memoryStore) save(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	files := fstest.MapFS{}
	for key, data := range s.objects {
		files[key] = &fstest.MapFile{Data: data}
	}
	return os.CopyFS(dir, files)
}

// access stores the body of a PUT, and returns the object.
func (s *memoryStore) access(method, key string, body []byte) (data []byte, found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if method == http.MethodPut {
		s.objects[key] = body
	}
	data, found = s.objects[key]
	return data, found
}

// list responds with a page of keys.
func (s *memoryStore) list(w io.Writer, prefix, after string, limit int) {
	var keys []string
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.objects {
		if strings.HasPrefix(key, prefix) && key > after {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	fmt.Fprintf(w, `<ListBucketResult><IsTruncated>%t</IsTruncated>`, len(keys) > limit)
	if len(keys) > limit {
		keys = keys[:limit]
		fmt.Fprintf(w, `<NextContinuationToken>%s</NextContinuationToken>`, keys[limit-1])
	}
	fmt.Fprintf(w, `<KeyCount>%d</KeyCount>`, len(keys))
	for _, key := range keys {
		fmt.Fprintf(w, `<Contents><Key>%s</Key><Size>%d</Size></Contents>`, key, len(s.objects[key]))
	}
	fmt.Fprint(w, `</ListBucketResult>`)
}
