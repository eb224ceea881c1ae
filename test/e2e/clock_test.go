package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

var (
	clockRefusal = regexp.MustCompile(`FATAL: the wall clock \((\S+)\) is more than 30 days ahead of ` +
		`the log clock \((\S+)\).* QUEEN_CONFIRM_CLOCK_DATE=(\S+) `)
	clockAheadMetric = regexp.MustCompile(`(?m)^queen_raft_clock_ahead_seconds (\S+)$`)
)

// If the wall clock is a year ahead of the log, the node must refuse to start and change nothing,
// until the operator confirms the date. The test writes the log with a special build whose clock is
// set back, so the regular build then sees a jump of a year.
func TestClockJumpNeedsConfirmation(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	adjustable, err := harness.BuildInto(t.TempDir(), "-tags", "chaosclock")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	launchInPast := func(ago time.Duration, env harness.Env) *harness.Broker {
		file := filepath.Join(t.TempDir(), "clock")
		if err := os.WriteFile(file, fmt.Append(nil, -int64(ago.Seconds())), 0o600); err != nil {
			t.Fatal(err)
		}
		return harness.LaunchBroker(t, dir, env.With("CHAOS_CLOCK_FILE", file),
			"sh", "-c", `exec "$0"`, adjustable.Queen)
	}

	stop := func(b *harness.Broker) {
		t.Helper()
		b.Signal(syscall.SIGTERM)
		if code, err := b.Wait(time.Minute); code != 0 || err != nil {
			t.Fatalf("stop: exit code %d, %v", code, err)
		}
	}

	b := launchInPast(365*day, nil)
	pushIDs(t, b, "a")
	retention := `{"queue":"orders","options":{"retentionEnabled":true,"retentionSeconds":2592000}}`
	if status, out, err := b.Do("POST", "/api/v1/configure", []byte(retention)); err != nil || status >= 300 {
		t.Fatalf("configure: %d %s %v", status, out, err)
	}
	b.Kill()

	b = harness.LaunchBroker(t, dir, nil)
	requireRefusal(t, b, "FATAL")
	lines := b.Lines()
	refusal := clockRefusal.FindStringSubmatch(lines[len(lines)-1])
	if refusal == nil || b.Count("FATAL") != 1 {
		t.Fatalf("want one line with both times and the setting, got %q", lines)
	}

	wall, _ := time.Parse(time.RFC3339, refusal[1])
	logClock, _ := time.Parse(time.RFC3339, refusal[2])
	if jump := wall.Sub(logClock).Round(day); jump != 365*day {
		t.Fatalf("the times are %s apart: %s", jump, refusal[0])
	}
	confirmed := harness.Env{"QUEEN_CONFIRM_CLOCK_DATE": refusal[3]}

	// Go back to the old clock. The record must still be there, and the log clock must not have
	// moved.
	b = launchInPast(365*day, nil)
	pushIDs(t, b, "b")
	waitForIDs(t, b, "a", "b")
	if ahead := logClockAhead(t, b); ahead > time.Minute {
		t.Fatalf("the log clock is %s ahead", ahead)
	}
	stop(b)

	// A confirmation is valid only for its own date, so a jump to another date is still refused. A
	// higher limit allows that jump.
	requireRefusal(t, launchInPast(300*day, confirmed), "more than 30 days ahead")
	b = launchInPast(300*day, harness.Env{"QUEEN_MAX_CLOCK_JUMP_DAYS": "70"})
	pushIDs(t, b, "c")
	stop(b)

	b = harness.StartBroker(t, dir, confirmed)
	pushIDs(t, b, "d")
	stop(b)

	// The log clock has now jumped to today, so it is ahead of a node with yesterday's date.
	b = launchInPast(day, nil)
	if _, err := b.WaitLine("the log clock is ahead of the wall clock", 30*time.Second); err != nil {
		t.Fatal(err)
	}
	if ahead := logClockAhead(t, b); ahead.Round(time.Hour) != day {
		t.Fatalf("the log clock is %s ahead, want a day", ahead)
	}
}

// A laptop sleeps for 31 days, and is then off for 31 days. Each time, a record expires that is
// not in the lake yet.
func TestClockJumpsDoNotHoldUpDev(t *testing.T) {
	t.Parallel()
	const month = 31 * 24 * 3600
	adjustable, err := harness.BuildInto(t.TempDir(), "-tags", "chaosclock")
	if err != nil {
		t.Fatal(err)
	}
	term := harness.NewTerminal(t)
	term.Run(fmt.Sprintf("echo %d >clock", -2*month))
	b := term.StartDev("CHAOS_CLOCK_FILE=clock QUEEN_S3_MAX_WINDOW_MS=600000 " + adjustable.Queen + " dev --s3-port 0")
	pushIDs(t, b, "before-sleep")
	term.Run("queen queue configure orders retentionEnabled=true retentionSeconds=3600")

	// Only the jump ends the window this soon. `queen serve` would wait for a minute.
	term.Run(fmt.Sprintf("echo %d >clock", -month))
	b.WaitWindows(t, "orders", 1, 45*time.Second)
	pushIDs(t, b, "before-exit")
	b.Kill()

	term.StartDev("queen dev")
	out := term.Run("queen sink flush --timeout 1m && queen lake cat queen-dev/lake --queue orders")
	for _, id := range []string{"before-sleep", "before-exit"} {
		if strings.Count(out, `"payload":"`+id) != 1 {
			t.Errorf("want %s once in the lake:\n%s", id, out)
		}
	}
}

func logClockAhead(t *testing.T, b *harness.Broker) time.Duration {
	t.Helper()
	_, out, err := b.Do("GET", "/metrics/prometheus", nil)
	match := clockAheadMetric.FindSubmatch(out)
	if match == nil {
		t.Fatalf("no metric in %s: %v", out, err)
	}
	seconds, err := strconv.ParseFloat(string(match[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return time.Duration(seconds * float64(time.Second))
}
