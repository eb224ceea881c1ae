package authfail

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"
)

func TestFailuresAreCountedLoggedAndDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logs bytes.Buffer
		g := New(Options{Port: "proxy", MaxDelayed: 1, Now: time.Now, Log: zerolog.New(&logs).Level(zerolog.WarnLevel)})
		start := time.Now()
		for i := range 200 {
			g.Fail(t.Context(), fmt.Sprintf("192.0.2.1:%d", 1000+i), "wrong token")
		}

		// The first 20 failures are not delayed. Half of the other 180 are delayed, because each
		// delay of 1 s refills the limiter for one more failure.
		if g.Failures() != 200 || g.Throttled() != 90 || time.Since(start) != 90*time.Second {
			t.Errorf("%d failures, %d throttled, in %v", g.Failures(), g.Throttled(), time.Since(start))
		}

		lines := strings.Split(strings.TrimSpace(logs.String()), "\n")
		const first = `"port":"proxy","client":"192.0.2.1:1000","reason":"wrong token"`
		if len(lines) != 5+9 || !strings.Contains(lines[0], first) || !strings.Contains(lines[13], `"more":19`) {
			t.Errorf("log:\n%s", &logs)
		}
	})
}

func TestManyDenialsOfOneSubjectDoNotHideAnother(t *testing.T) {
	var logs bytes.Buffer
	log := zerolog.New(&logs).Level(zerolog.WarnLevel)
	g := New(Options{Now: func() time.Time { return time.Unix(1, 0) }})
	for range 1000 {
		g.Deny(&log, "noisy").Msg("noisy")
	}
	g.Deny(&log, "quiet").Msg("quiet")

	if strings.Count(logs.String(), "noisy") != logBurst || !strings.Contains(logs.String(), "quiet") {
		t.Errorf("log:\n%s", &logs)
	}
}

func TestOnlyAFewRejectionsWaitAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(Options{MaxDelayed: 8, Now: time.Now})
		var running atomic.Int64
		var wg sync.WaitGroup
		for range 1000 {
			running.Add(1)
			wg.Go(func() {
				g.Fail(t.Context(), "192.0.2.1:1", "")
				running.Add(-1)
			})
		}
		synctest.Wait()
		if running.Load() != 8 || g.Throttled() != 1000-failureBurst {
			t.Errorf("%d are waiting, %d were throttled", running.Load(), g.Throttled())
		}
		wg.Wait()
	})
}

func TestClientIsAnIPv4AddressOrAnIPv6Network(t *testing.T) {
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{a: "192.0.2.1:1", b: "[::ffff:192.0.2.1]:2", same: true},
		{a: "192.0.2.1:1", b: "192.0.2.2:1", same: false},
		{a: "[2001:db8::1]:1", b: "[2001:db8::2]:1", same: true},
		{a: "[2001:db8::1]:1", b: "[2001:db8:0:1::1]:1", same: false},
		{a: "pipe", b: "", same: true},
	} {
		if same := network(c.a) == network(c.b); same != c.same {
			t.Errorf("%s and %s: same client: %v", c.a, c.b, same)
		}
	}
}
