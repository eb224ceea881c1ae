package abuse

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

var (
	scale      = flag.Float64("scale", 0.02, "the size of the attacker's state; 1 is a million partitions")
	checkSpeed = flag.Bool("check-speed", false, "also judge the waits and the restart; needs an idle machine")
)

const (
	abuseClients = 40
	abuseTime    = time.Second // how long each client repeats its request
	// abusePatience is how long a client waits before it disconnects. Without a limit, forty
	// requests that each list a million partitions would take minutes.
	abusePatience = 8 * time.Second
	stillRunning  = http.StatusProcessing // recorded as the status if the client gave up
	replayLimit   = 10 * time.Second      // how long a restart after kill -9 may take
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

// name returns the name of the subtest. It has no slashes, because -run splits its pattern at them.
func (c abuseCase) name() string {
	name, _, _ := strings.Cut(strings.Replace(c.request, "/api/v1", "", 1), "?")
	if c.note != "" {
		name += ": " + c.note
	}
	return strings.NewReplacer(" /", " ", "/", " ").Replace(name)
}

func TestAbuse(t *testing.T) {
	rounds.SkipUnlessLong(t, "overloads the machine for minutes")
	a := startTenants(t)
	if err := a.checkKafkaCases(); err != nil {
		t.Fatal(err)
	}
	a.fill(t)

	onePartition := a.timePush(t, fullPush("single"))
	largest := a.timePush(t, largestPush())
	t.Logf("the largest push takes %v to 100,000 partitions, and %v to one", largest, onePartition)
	maxWait := 2 * largest
	a.attackAll(t, a.cases(), maxWait)

	a.Kill()
	begin := time.Now()
	a.Broker = harness.LaunchBroker(t, a.Dir, a.env)
	a.waitFor(t, "/health")
	checkTime(t, "the restart after kill -9", time.Since(begin), replayLimit)
	a.Kill()

	startDecoding(t).attackAll(t, decoderCases(), maxWait)
}

// checkTime logs a time. Times depend on the machine's load, so the limit needs -check-speed.
func checkTime(t *testing.T, what string, took, limit time.Duration) {
	t.Helper()
	t.Logf("%s took %v", what, took.Round(time.Millisecond))
	if *checkSpeed && took > limit {
		t.Errorf("%s may take at most %v", what, limit)
	}
}

// attackAll runs the cases as subtests, one after the other.
func (a *abuser) attackAll(t *testing.T, cases []abuseCase, maxWait time.Duration) {
	for _, c := range cases {
		t.Run(c.name(), func(t *testing.T) {
			got, err := a.attack(t.Context(), c)
			if err != nil {
				t.Error(err)
			}

			t.Logf("%.0f MiB, responses %v", got.memoryMiB, got.statuses)
			if got.memoryMiB > a.memoryBoundMiB() {
				t.Errorf("the broker may take at most %.0f MiB", a.memoryBoundMiB())
			}
			checkTime(t, "the victim's slowest request", got.wait, maxWait)
		})
	}
}

// timePush returns the median time of a push on an idle broker.
func (a *abuser) timePush(t *testing.T, body string) time.Duration {
	var times []time.Duration
	for range 5 {
		begin := time.Now()
		if _, err := a.send(t.Context(), "POST /api/v1/push", body); err != nil {
			t.Fatal(err)
		}
		times = append(times, time.Since(begin))
	}

	slices.Sort(times)
	return times[len(times)/2]
}

// outcome is what was measured during an attack.
type outcome struct {
	wait      time.Duration // the longest of the victim
	memoryMiB float64       // the broker's peak
	statuses  map[int]int   // counts the attacker's responses
}

// attack runs one case.
func (a *abuser) attack(ctx context.Context, c abuseCase) (outcome, error) {
	var clients []func() (int, error)
	var err error
	if c.kafka != nil {
		var disconnect func()
		clients, disconnect = a.kafkaClients(ctx, c)
		defer disconnect()
	} else if clients, err = a.clients(ctx, c); err != nil {
		return outcome{}, err
	}

	attackOver := make(chan struct{})
	var observers errgroup.Group
	var memoryMiB float64
	var pushWait, commitWait time.Duration
	observers.Go(func() (err error) {
		memoryMiB, err = a.peakMemoryMiB(attackOver)
		return err
	})
	observers.Go(func() (err error) {
		pushWait, err = longestWait(ctx, attackOver, func() error { return a.pushAsVictim(ctx) })
		return err
	})
	if c.kafka != nil {
		observers.Go(func() (err error) {
			commitWait, err = a.longestKafkaWait(ctx, attackOver, len(clients) > abuseClients)
			return err
		})
	}

	begin := time.Now()
	var attackers errgroup.Group
	var mu sync.Mutex
	statuses := map[int]int{}
	for _, send := range clients {
		attackers.Go(func() error {
			for {
				status, err := send()
				mu.Lock()
				statuses[status]++
				mu.Unlock()
				if err != nil || time.Since(begin) >= abuseTime {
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
	err = errors.Join(err, observers.Wait(), c.checkStatuses(statuses))
	return outcome{wait: max(pushWait, commitWait), memoryMiB: memoryMiB, statuses: statuses}, err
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

	resp, err := client.Do(req)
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
// time that the request took.
func longestWait(ctx context.Context, stop <-chan struct{}, request func() error) (longest time.Duration, err error) {
	for {
		begin := time.Now()
		err := request()
		longest = max(longest, time.Since(begin))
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
