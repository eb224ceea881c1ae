package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"queen/broker/api"
	"queen/internal/cli/bench"
	"queen/internal/controlplane"
)

const (
	abuseClients = 40
	abuseTime    = time.Second // how long each client repeats its request
	// abusePatience is how long a client waits before it disconnects. Without a limit, forty
	// requests that each list a million partitions would take minutes.
	abusePatience = 8 * time.Second
	stillRunning  = http.StatusProcessing // recorded as the status if the client gave up
	replayLimit   = 10                    // seconds that a restart after kill -9 may take
)

// abuseCase is an expensive request that many clients send at once.
type abuseCase struct {
	request string // method and path, or "Kafka" and the name of a request
	note    string // what makes it expensive
	body    func() string
	// prepare, if set, returns one value for each client, which replaces {id} in the path and the
	// body. Likewise, {i} is replaced by the number of the client.
	prepare  func(context.Context) ([]string, error)
	operator bool // bypass the proxy, and send the request as the default tenant
	status   int  // at least one response must have this status; 0 means any 2xx
	// kafka, if set, returns the requests that the clients send to the Kafka listener.
	kafka func() []kmsg.Request
}

func (c abuseCase) name() string {
	name, _, _ := strings.Cut(strings.Replace(c.request, "/api/v1", "", 1), "?")
	if c.note != "" {
		name += ": " + c.note
	}
	return name
}

// abuser is a broker with two tenants. The first sends expensive requests, and the second is the victim.
type abuser struct {
	tenantLoad
	scale     float64 // multiplies the size of the attacker's state; 1 at -mb 1000
	kafkaAddr string
}

// abuse measures, route by route, how much one tenant can delay another. The attacker sends the
// most expensive requests that are legal, while the victim pushes single records.
func (b *suite) abuse(ctx context.Context, bin bench.Build) ([]row, error) {
	if bin.Name == baselineBuild {
		return nil, nil // an older build may hang for hours
	}
	a := &abuser{scale: float64(b.SizeMB) / 1000}
	cases := a.cases()
	if missing := routesWithoutCase(cases); len(missing) > 0 {
		return nil, fmt.Errorf("add cases for these routes to abuse_cases.go: %s", strings.Join(missing, ", "))
	}
	match, err := regexp.Compile(b.match)
	if err != nil {
		return nil, fmt.Errorf("-match: %w", err)
	}
	cases = slices.DeleteFunc(cases, func(c abuseCase) bool { return !match.MatchString(c.name()) })
	if len(cases) == 0 {
		return nil, fmt.Errorf("-match %q matches no case", b.match)
	}
	s3 := newMemoryStore(metadataKeys)
	defer s3.Close()
	dir, err := os.MkdirTemp(b.Work, "abuse-")
	if err != nil {
		return nil, err
	}
	addresses, err := freeAddresses(1)
	if err != nil {
		return nil, err
	}
	a.kafkaAddr = addresses[0]
	env := b.NewSink(s3.settings(), mirroredQueue).With(proxySettings, withTables, abuseSettings)
	_, env["QUEEN_KAFKA_PORT"], _ = strings.Cut(a.kafkaAddr, ":")
	if a.Process, err = bench.Start(ctx, bin, dir, env); err != nil {
		return nil, err
	}
	defer func() { a.Kill() }()
	if err := a.provision(ctx, 2); err != nil {
		return nil, err
	}
	if err := a.checkKafkaCases(); err != nil {
		return nil, err
	}
	if err := a.fill(ctx, b.Logf); err != nil {
		return nil, err
	}
	onePartition, err := a.timePush(ctx, fullPush("single"))
	if err != nil {
		return nil, err
	}
	largest, err := a.timePush(ctx, largestPush())
	if err != nil {
		return nil, err
	}
	b.report.notef("The largest push has 100,000 partitions. To a single one, it takes %.0f ms.", onePartition)

	rows, attackErr := b.attackAll(ctx, a, cases, largest)
	if ctx.Err() != nil {
		return rows, ctx.Err()
	}

	a.Kill()
	begin := time.Now()
	restarted, err := bench.Start(ctx, bin, dir, env)
	if err != nil {
		return rows, errors.Join(attackErr, err)
	}
	a.Process = restarted
	restart := row{Name: "restart after kill -9", Value: time.Since(begin).Seconds(), Unit: "s"}
	a.Kill()
	decoding, err := b.abuseDecoders(ctx, bin, largest)
	return append(append(rows, decoding...), restart.atMost(1, replayLimit, "the limit")), errors.Join(attackErr, err)
}

// attackAll runs the cases one after the other. largest is the time of the largest push, in ms.
func (b *suite) attackAll(ctx context.Context, a *abuser, cases []abuseCase, largest float64) ([]row, error) {
	var rows []row
	var errs []error
	for _, c := range cases {
		r, statuses, err := a.attack(ctx, c)
		if ctx.Err() != nil {
			return rows, ctx.Err()
		}
		b.Logf("%s: waited %.0f ms, %.0f MiB, responses %v", r.Name, r.Value, r.MemoryMiB, statuses)
		r.BoundMiB = b.memoryBoundMiB(a.scale)
		rows = append(rows, r.atMost(2, largest, "the largest push"))
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.Name, err))
		}
	}
	return rows, errors.Join(errs...)
}

// routesWithoutCase returns the routes of the broker and the control plane that no case reaches.
func routesWithoutCase(cases []abuseCase) []string {
	missing := map[string]bool{}
	for _, r := range api.Routes() {
		missing[r.Method+" "+r.Pattern] = true
	}
	controlPlane := http.NewServeMux()
	for _, r := range controlplane.Routes() {
		pattern := r.Method + " " + controlplane.PathPrefix + r.Pattern
		controlPlane.Handle(pattern, http.NotFoundHandler())
		missing[pattern] = true
	}
	for _, c := range cases {
		method, path, _ := strings.Cut(c.request, " ")
		req, err := http.NewRequest(method, path, nil)
		if err != nil || c.kafka != nil {
			continue
		}
		if r := api.NewRouter().Find(req); r != nil {
			delete(missing, r.Method+" "+r.Pattern)
		}
		_, pattern := controlPlane.Handler(req)
		delete(missing, pattern)
	}
	return slices.Sorted(maps.Keys(missing))
}

// address returns the method, URL and headers for a request such as "GET /health".
func (a *abuser) address(request string, operator bool) (method, url string, header http.Header) {
	method, path, _ := strings.Cut(request, " ")
	switch {
	case strings.HasPrefix(path, controlplane.PathPrefix):
		return method, a.proxyURL + path, http.Header{controlplane.TokenHeader: {controlPlaneToken}}
	case operator:
		return method, a.URL + path, http.Header{}
	}
	return method, a.proxyURL + path, a.headers[0]
}

// send sends a request as the first tenant, and returns the body of a successful response.
func (a *abuser) send(ctx context.Context, req, body string) ([]byte, error) {
	method, url, header := a.address(req, false)
	return bench.Request(ctx, method, url, header, []byte(body))
}

// timePush returns the median time of a push on an idle broker, in ms.
func (a *abuser) timePush(ctx context.Context, body string) (float64, error) {
	var times []float64
	for range 5 {
		begin := time.Now()
		if _, err := a.send(ctx, "POST /api/v1/push", body); err != nil {
			return 0, err
		}
		times = append(times, time.Since(begin).Seconds()*1000)
	}
	return bench.Percentile(times, 50), nil
}

// attack runs one case. The row has the longest wait of the victim, and statuses counts the
// attacker's responses.
func (a *abuser) attack(ctx context.Context, c abuseCase) (row, map[int]int, error) {
	r := row{Name: c.name(), Unit: "ms"}
	var clients []func() (int, error)
	var err error
	if c.kafka != nil {
		var disconnect func()
		clients, disconnect = a.kafkaClients(ctx, c)
		defer disconnect()
	} else if clients, err = a.clients(ctx, c); err != nil {
		return r, nil, err
	}
	a.ResetPeakMemory()
	begin := cpuNow(a.PID())
	attackOver := make(chan struct{})
	var victim, attackers errgroup.Group
	victim.Go(func() (err error) {
		r.Value, err = longestWait(ctx, attackOver, func() error { return a.push(ctx, 1, 1, bench.Events{}, 1) })
		return err
	})
	var commitWait float64
	if c.kafka != nil {
		victim.Go(func() (err error) {
			commitWait, err = a.longestKafkaWait(ctx, attackOver, len(clients) > abuseClients)
			return err
		})
	}
	var mu sync.Mutex
	statuses := map[int]int{}
	for _, send := range clients {
		attackers.Go(func() error {
			for {
				status, err := send()
				mu.Lock()
				statuses[status]++
				mu.Unlock()
				if err != nil || time.Since(begin.wall) >= abuseTime {
					return err
				}
			}
		})
	}
	err = attackers.Wait()
	if c.kafka != nil && err == nil && c.checkStatuses(statuses) != nil {
		// A request that grows beyond half of the budget for bodies is served only when it is alone.
		var status int
		status, err = clients[0]()
		statuses[status]++
	}
	close(attackOver)
	err = errors.Join(err, victim.Wait(), c.checkStatuses(statuses))
	r.Value = max(r.Value, commitWait)
	r.Cores = cpuNow(a.PID()).coresSince(begin)
	r.MemoryMiB = a.Observed().PeakMiB
	return r, statuses, err
}

// checkStatuses fails if no request was served, or if any got a 500. A case whose requests are all
// rejected would prove nothing.
func (c abuseCase) checkStatuses(statuses map[int]int) error {
	served := false
	for status := range statuses {
		served = served || status == c.status || status == stillRunning || (c.status == 0 && status/100 == 2)
	}
	if !served || statuses[http.StatusInternalServerError] > 0 {
		return fmt.Errorf("unexpected responses, by status: %v", statuses)
	}
	return nil
}

// clients returns a function for each client, which sends its request and returns the status.
func (a *abuser) clients(ctx context.Context, c abuseCase) (clients []func() (int, error), err error) {
	ids := []string{""}
	if c.prepare != nil {
		if ids, err = c.prepare(ctx); err != nil {
			return nil, err
		}
	}
	var template string
	if c.body != nil {
		template = c.body()
	}
	for i := range abuseClients {
		expand := func(text string) string {
			return strings.ReplaceAll(strings.ReplaceAll(text, "{id}", ids[i%len(ids)]), "{i}", strconv.Itoa(i))
		}
		method, url, header := a.address(expand(c.request), c.operator)
		body := expand(template)
		clients = append(clients, func() (int, error) { return discardResponse(ctx, method, url, header, body) })
	}
	return clients, nil
}

// discardResponse sends a request and returns its status. It returns stillRunning if the response
// is not complete within abusePatience. It returns 0 if the broker closed the connection, which can
// happen when the broker rejects a large body.
func discardResponse(ctx context.Context, method, url string, header http.Header, body string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, abusePatience)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return 0, err
	}
	req.Header = header.Clone()
	resp, err := bench.Client.Do(req)
	if err == nil {
		defer resp.Body.Close()
		if _, err = io.Copy(io.Discard, resp.Body); err == nil {
			return resp.StatusCode, nil
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return stillRunning, nil
	}
	return 0, ctx.Err()
}

// longestWait repeats a request of the second tenant until stop is closed, and returns the longest
// time that the request took, in ms.
func longestWait(ctx context.Context, stop <-chan struct{}, request func() error) (longest float64, err error) {
	for {
		begin := time.Now()
		err := request()
		longest = max(longest, time.Since(begin).Seconds()*1000)
		select {
		case <-stop:
			return longest, err
		case <-time.After(5 * time.Millisecond):
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return longest, fmt.Errorf("the other tenant's request: %w", err)
		}
	}
}
