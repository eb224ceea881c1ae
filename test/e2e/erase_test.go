package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/sinkstate"
	"queen/test/harness"
)

// steppedClock is the wall clock of the brokers that run its binary.
type steppedClock struct {
	t            *testing.T
	binary, file string
}

func newSteppedClock(t *testing.T, offset time.Duration) steppedClock {
	bins, err := harness.BuildInto(t.TempDir(), "-tags", "chaosclock")
	if err != nil {
		t.Fatal(err)
	}
	c := steppedClock{t: t, binary: bins.Queen, file: filepath.Join(t.TempDir(), "clock")}
	c.set(offset)
	return c
}

func (c steppedClock) set(offset time.Duration) {
	if err := os.WriteFile(c.file, fmt.Append(nil, int64(offset.Seconds())), 0o600); err != nil {
		c.t.Fatal(err)
	}
}

// step sets the clock, and waits until the log clock has followed.
func (c steppedClock) step(b *harness.Broker, offset time.Duration) {
	c.t.Helper()
	c.set(offset)
	target := time.Now().Add(offset)
	harness.Eventually(c.t, 3*time.Minute, func() (bool, string) {
		now, err := logClock(b)
		return now.After(target), fmt.Sprintf("the log clock is at %v (%v), want %v", now, err, target)
	})
}

func logClock(b *harness.Broker) (time.Time, error) {
	_, body, err := b.Do("GET", protocol.CompletenessPath, nil)
	var resp protocol.CompletenessResponse
	err = cmp.Or(err, json.Unmarshal(body, &resp))
	return resp.Now.Time(), err
}

// ageFiles makes the objects of a lake 25 hours older, because the clocks of the store and of gc are not stepped.
func ageFiles(t *testing.T, lake string) {
	t.Helper()
	for key := range harness.Keys(t, lake) {
		path := filepath.Join(lake, key)
		info, err := os.Stat(path)
		if err == nil {
			err = os.Chtimes(path, time.Time{}, info.ModTime().Add(-25*time.Hour))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// answerYes runs a script on a terminal, where the user types y. It returns what the terminal shows.
func answerYes(t *testing.T, term *harness.Terminal, script string) string {
	t.Helper()
	bins, err := harness.Build()
	if err != nil {
		t.Fatal(err)
	}

	const onTerminal = `import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(["sh", "-ec", sys.argv[1]])))`
	cmd := term.Command(`exec "$0" -c "$1" "$2"`)
	cmd.Args = append(cmd.Args, bins.Python, onTerminal, script)
	cmd.Stdin = strings.NewReader("y\n")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "Really erase") {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// This test runs "Erase a person's data" in docs/erase.md.
func TestCustomerOfThirtyDaysIsErased(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	clock := newSteppedClock(t, -31*day)
	term := harness.NewTerminal(t)
	term.Env["TZ"] = "Asia/Kolkata"
	b := term.StartDev("CHAOS_CLOCK_FILE=" + clock.file + " QUEEN_S3_ICEBERG_COMPACT=true QUEEN_S3_SAFE_GUARD_MS=20 " +
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=20 " + clock.binary + " dev --s3-port 0")

	// The customer orders once a day. The first days have a second window, so they are compacted.
	order := func(customer int, name string) string {
		return fmt.Sprintf(`queen push orders '{"customer":{"id":%d,"name":%q},"total":2}' -p %d; `,
			customer, name, customer%3)
	}
	const flush = "queen sink flush orders; "
	for n := range 30 {
		term.Run(order(n, "other") + order(17850, "Zora Quill") + order(178500, "other") + flush)
		if n < 3 {
			term.Run(order(n, "other") + flush)
		}
		clock.step(b, time.Duration(n-30)*day)
	}
	harness.Eventually(t, 2*time.Minute, func() (bool, string) {
		return term.Run("find queen-dev/lake -name '*.pq'") != "", "no day is compacted"
	})
	want := term.Run("queen lake cat queen-dev/lake | grep -v Zora")

	steps := harness.ReadSteps(t, "docs/erase.md", "Erase a person's data")
	term.Run(steps[0].Commands)
	out := answerYes(t, term, steps[1].Commands)
	if !strings.Contains(out, "The erasure of 30 records") {
		t.Errorf("the receipt does not count 30 records:\n%s", out)
	}

	if got := term.Run("queen lake cat queen-dev/lake"); got != want {
		t.Errorf("the lake has\n%s\nwant\n%s", got, want)
	}
	const totals = `duckdb -csv -noheader -c ".read views.sql" -c "SELECT count(*), sum(total)::INT FROM orders"`
	if got := term.Run(totals); got != "63,126\n" {
		t.Errorf("the view has the count and sum %s, want 63 and 126", got)
	}
	if status, err := b.QueueStatus("orders"); err != nil || status.Iceberg.Records != 63 {
		t.Errorf("want 63 records in the table, got %+v, %v", status, err)
	}

	clock.step(b, 0)
	ageFiles(t, term.Lake())
	term.Run(steps[2].Commands)
	if files := searchFiles(t, term.Lake(), "Zora Quill"); len(files) > 0 {
		t.Errorf("these files still have the customer: %q", files)
	}
	term.Run("queen status")
	harness.MustBeClean(t, term.Lake(), b.URL)
}

func TestEraseTakesRecordsFromEachToolInEachFormat(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"jsonl", "parquet"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			term := harness.NewTerminal(t)
			b := term.StartDev("QUEEN_S3_FORMAT=" + format + " queen dev")
			term.Run(`seq 0 5 | queen push orders -p 0; queen push clicks {}; queen sink flush
				queen lake ddl --for duckdb queen-dev/lake > views.sql`)

			const erase, duckdb = " queen queue erase orders - --trim-log", `duckdb -c ".read views.sql" `
			out := answerYes(t, term, "queen tail orders --from start --json | sed -n 1p |"+erase)
			if !strings.Contains(out, "The erasure of 1 record") {
				t.Errorf("the terminal shows no receipt:\n%s", out)
			}
			for _, source := range []string{
				`queen lake cat queen-dev/lake | grep '"offset":1,'`,
				`duckdb -init views.sql -json -c 'FROM orders WHERE "offset" = 2'`,
				duckdb + `-c "COPY (FROM orders WHERE \"offset\" = 3) TO 'a.json' (ARRAY true)" >&2; cat a.json`,
				duckdb + `-c "COPY (FROM orders WHERE \"offset\" = 4) TO 'b.json.gz'" >&2; cat b.json.gz`,
			} {
				term.Run(source + " |" + erase + " --yes")
			}

			if got := term.Run("queen lake cat queen-dev/lake --queue orders | jq .payload"); got != "5\n" {
				t.Errorf("the lake has the payloads %q, want only 5", got)
			}
			harness.MustBeClean(t, term.Lake(), b.URL)
		})
	}
}

// The queue's owner refuses the names, so the whole request has reached it.
func TestRequestForAMillionScatteredRecordsFits(t *testing.T) {
	t.Parallel()
	term := harness.NewTerminal(t)
	term.StartDev("QUEEN_MAX_BODY_BYTES=33554432 queen dev")
	term.Run("queen push orders {}; queen sink flush")

	var lines []byte
	start := time.Now().Add(-time.Hour)
	for n := range sinkstate.MaxErasedRecords {
		lines = fmt.Appendf(lines, `{"partition":"customer-%d","offset":%d,"ts":%q}`+"\n", n%1000, 1e9+n,
			start.Add(time.Duration(n)*time.Millisecond).Format(time.RFC3339Nano))
	}
	file := filepath.Join(t.TempDir(), "records.json")
	if err := os.WriteFile(file, lines, 0o600); err != nil {
		t.Fatal(err)
	}

	code, out := harness.RunCommand(t, "queue", "erase", "orders", file, "--broker", term.URL)
	if code != 65 || !strings.Contains(out, "line 1: ") {
		t.Errorf("exit code %d:\n%s", code, out)
	}
}
