package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"
)

// The demo pushes one order per tick, and prints a line for each window with the numbers of pushed
// and mirrored records. A rejected order ends it with that error. Cancellation is not an error.
func TestKeepPushingReportsWindows(t *testing.T) {
	var mu sync.Mutex
	stored := len(sampleRecords()) // all of it is mirrored at once, in one window per two records
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		switch body, err := io.ReadAll(r.Body); {
		case err != nil:
			t.Error(err)
		case r.URL.Path == "/status":
			fmt.Fprintf(w, `{"s3":{"sinks":[{"queues":[{"k":%d,"records":%d}]}]}}`, stored/2, stored)
		case stored == 6:
			http.Error(w, "the disk is full", http.StatusInsufficientStorage)
		default:
			if want := fmt.Sprintf(`{"order":%d,`, stored); !bytes.Contains(body, []byte(want)) {
				t.Errorf("pushed %s, want %s", body, want)
			}
			stored++
		}
	}))
	defer broker.Close()
	tick := make(chan time.Time, 4)
	for range cap(tick) {
		tick <- time.Time{}
	}
	var out bytes.Buffer
	if err := keepPushing(t.Context(), broker.URL, tick, &out); err == nil ||
		!strings.Contains(err.Error(), "the disk is full") {
		t.Errorf("rejected order: %v", err)
	}
	const want = "    window 2 is in the bucket: 4 records pushed, 4 mirrored\n    window 3 is in the bucket: " +
		"6 records pushed, 6 mirrored\n"
	if _, lines, _ := strings.Cut(out.String(), "the lake.\n"); lines != want {
		t.Errorf("got\n%swant\n%s", lines, want)
	}
	ctx, stop := context.WithCancel(t.Context())
	time.AfterFunc(0, stop)
	if err := keepPushing(ctx, broker.URL, tick, io.Discard); err != nil {
		t.Errorf("after cancel: %v", err)
	}
}

// make demo passes --keep only if KEEP is set.
func TestMakeDemoPassesKeepFlag(t *testing.T) {
	for arg, want := range map[string]bool{"KEEP=": false, "KEEP=0": false, "KEEP=1": true, "KEEP=yes": true} {
		text, err := exec.CommandContext(t.Context(), "make", "-C", "../..", "-n", "demo", arg).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		if got := strings.Contains(string(text), "--keep"); got != want {
			t.Errorf("make demo %s: %s", arg, text)
		}
	}
}
