package clients

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

func TestExamplesHandleEachInvoiceOnce(t *testing.T) {
	t.Parallel()
	bin := t.TempDir()
	build := exec.Command("go", "-C", root, "build", "-o", bin, "./examples/go/...")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	for language, command := range map[string]func(program string) []string{
		"go":         func(p string) []string { return []string{filepath.Join(bin, p)} },
		"python":     func(p string) []string { return []string{"python3", "examples/python/" + p + ".py"} },
		"javascript": func(p string) []string { return []string{"node", "examples/javascript/" + p + ".mjs"} },
	} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			checkExamples(t, func(program, url string) *exec.Cmd {
				args := command(program)
				cmd := exec.CommandContext(ctx, args[0], args[1:]...)
				cmd.Dir = root
				cmd.Env = append(os.Environ(), "QUEEN_BROKER="+url)
				return cmd
			})
		})
	}
}

func checkExamples(t *testing.T, example func(program, url string) *exec.Cmd) {
	kafkaPort := fmt.Sprint(freeport.Reserve(t))
	broker := startNode(t, harness.Env{"QUEEN_KAFKA_PORT": kafkaPort})
	proxy := startFaultyProxy(t, broker)
	for _, program := range []string{"producer", "consumer"} {
		out, err := example(program, broker.URL+"/wrong").CombinedOutput()
		if err == nil || bytes.Count(out, []byte("no_such_route")) != 1 {
			t.Fatalf("the %s must stop at a 404, and say why: %v\n%s", program, err, out)
		}
	}

	// Ada's invoices follow one that cannot be billed. The producer runs twice, as after a crash.
	if err := broker.Push(harness.Item{Queue: "invoices", Partition: "ada", Payload: `{"total":-1}`}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if out, err := example("producer", proxy).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}

	kcat := exec.CommandContext(t.Context(), filepath.Join(root, "bin", "kafka", "kcat"),
		"-b", "127.0.0.1:"+kafkaPort, "-P", "-t", "invoices", "-k", "chen")
	kcat.Stdin = strings.NewReader(`{"number":7,"total":42}` + "\n")
	if out, err := kcat.CombinedOutput(); err != nil {
		t.Fatalf("kcat: %v\n%s", err, out)
	}

	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	consumer := example("consumer", proxy)
	consumer.Stdout = output
	consumer.Stderr = output
	if err := consumer.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = consumer.Wait() }) // its context has killed it

	var out []byte
	harness.Eventually(t, time.Minute, func() (bool, string) {
		_, groups, _ := broker.Do("GET", "/api/v1/consumer-groups", nil)
		out, _ = os.ReadFile(output.Name())
		return bytes.Contains(groups, []byte(`"totalLag":0`)), fmt.Sprintf("%s\n%s", groups, out)
	})
	billed := regexp.MustCompile(`billed .*`).FindAllString(string(out), -1)
	slices.Sort(billed)
	want := []string{"billed invoice 1", "billed invoice 2", "billed invoice 3", "billed invoice 7"}
	if !slices.Equal(billed, want) || !bytes.Contains(out, []byte("ack rejected")) {
		t.Errorf("want each invoice once, and a rejected ack:\n%s", out)
	}
	if _, dead, err := broker.Do("GET", "/api/v1/dlq", nil); bytes.Count(dead, []byte("negative total")) != 1 {
		t.Errorf("want one dead letter: %s, %v", dead, err)
	}
}

// startFaultyProxy returns the URL of a proxy that spoils the first responses of each route. The
// broker has applied the requests.
func startFaultyProxy(t *testing.T, broker *harness.Broker) string {
	const lost, unavailable, truncated, unusual = 1, 2, 3, 4
	var mu sync.Mutex
	attempts := map[string]int{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		attempts[r.URL.Path]++
		attempt := attempts[r.URL.Path]
		mu.Unlock()

		isPop := strings.Contains(r.URL.Path, "/pop/")
		query := r.URL.Query()
		if isPop {
			query.Set("timeout", "2000")
		}
		if isPop && attempt <= unusual {
			query.Set("leaseSeconds", "1") // lost messages return when their lease ends
		}
		r.URL.RawQuery = query.Encode()

		request, _ := io.ReadAll(r.Body)
		status, body, err := broker.Do(r.Method, r.URL.RequestURI(), request)

		switch {
		case err != nil, attempt == lost:
			panic(http.ErrAbortHandler)
		case attempt == unavailable:
			status = http.StatusServiceUnavailable
			body = []byte("<h1>Service Unavailable</h1>")
		case attempt == truncated:
			w.Header().Set("Content-Length", fmt.Sprint(len(body)))
			body = body[:len(body)/2]
		case attempt == unusual && isPop:
			status = http.StatusNoContent
		case attempt == unusual:
			body = bytes.ReplaceAll(body, []byte(`"success":true`), []byte(`"success":false`))
		}

		w.WriteHeader(status)
		w.Write(body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}
