package chaos

import (
	"net/http"
	"net/http/httptest"
	httppprof "net/http/pprof"
	"regexp"
	"runtime"
	"testing"

	pprof "github.com/google/pprof/profile"
)

// measureHeap collects the garbage of the process whose pprof server has this URL. It returns the
// bytes that are left, except for pebble's, and a heap profile.
//
// The bytes come from the text form of the profile, for which Go counts them right after the
// collection. A metric that is read afterwards would include the garbage of writing a profile, and
// that grows by megabytes as the profile gains stacks.
func measureHeap(c *http.Client, url string) (live float64, heap []byte, _ error) {
	text, err := download(c, url+"/debug/pprof/heap?gc=1&debug=1")
	if err != nil {
		return 0, nil, err
	}
	if live, err = numberAfter("# HeapAlloc =", text[max(0, len(text)-statsBytes):]); err != nil {
		return 0, nil, err
	}

	if heap, err = download(c, url+"/debug/pprof/heap"); err != nil {
		return 0, nil, err
	}
	pebble, err := pebbleBytes(heap)
	return live - pebble, heap, err
}

// statsBytes is enough for the statistics that end a text profile of many megabytes.
const statsBytes = 64 << 10

// pebbleBytes returns the live bytes of pebble's memtables and block cache in a heap profile. Without
// cgo, they are on the Go heap, where a memtable that doubles would look like a leak.
func pebbleBytes(heap []byte) (total float64, _ error) {
	p, err := pprof.ParseData(heap)
	if err != nil {
		return 0, err
	}
	inUse, err := p.SampleIndexByName("inuse_space")
	if err != nil {
		return 0, err
	}

	p.FilterSamplesByName(regexp.MustCompile(`pebble/v\d+/internal/(manual|cache)\.`), nil, nil, nil)
	for _, sample := range p.Sample {
		total += float64(sample.Value[inUse])
	}
	return total, nil
}

func TestLiveHeapCountsALeakButNotALargerProfile(t *testing.T) {
	server := httptest.NewServer(httppprof.Handler("heap"))
	defer server.Close()
	measure := func() float64 {
		runtime.GC() // it takes two collections to empty a sync.Pool
		live, _, err := measureHeap(server.Client(), server.URL)
		if err != nil {
			t.Fatal(err)
		}
		return live / (1 << 20)
	}
	before := measure()

	rate := runtime.MemProfileRate
	runtime.MemProfileRate = 1
	allocateFromManyStacks(13)
	runtime.MemProfileRate = rate
	leak := make([]byte, 8<<20)

	if rise := measure() - before; rise < 7 || rise > 9 {
		t.Errorf("the live heap has risen by %.1f MiB, want 8", rise)
	}
	runtime.KeepAlive(leak)
}

// allocateFromManyStacks allocates garbage from 2^depth different stacks.
func allocateFromManyStacks(depth int) []byte {
	if depth == 0 {
		return make([]byte, 1<<10)
	}
	allocateFromManyStacks(depth - 1)
	return allocateFromManyStacks(depth - 1)
}
