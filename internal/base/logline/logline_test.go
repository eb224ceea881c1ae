package logline

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func clock() time.Time {
	return time.Date(2026, 10, 3, 8, 37, 44, 741_900_000, time.FixedZone("", 7200))
}

func TestTextFormat(t *testing.T) {
	var out bytes.Buffer
	log := New(&out, false, clock)
	sink := Named(log, "queen-s3")
	sink.Info().Str("queue", "orders").Int("k", 1).Int64("records", 3).Float64("lag_seconds", 6.25).Bool("redo", false).
		Msg("window committed")
	sink.Warn().Str("queue", "a b").Str("why", `say "x"=1`).Str("empty", "").Msg("queue fenced")
	boot := Named(log, "boot")
	boot.Error().Msg("FATAL: QUEEN_S3_EMBEDDED=true: no")
	log.Info().Strs("list", []string{"a", "b"}).Err(errors.New("x\ny")).Msg("two\nlines")
	log.Info().Str("zählwerk", "größe").Msg("naïve")

	want := `2026-10-03T06:37:44.741Z INFO queen-s3: window committed queue=orders k=1 records=3 lag_seconds=6.25 redo=false
2026-10-03T06:37:44.741Z WARN queen-s3: queue fenced queue="a b" why="say \"x\"=1" empty=""
2026-10-03T06:37:44.741Z ERROR boot: FATAL: QUEEN_S3_EMBEDDED=true: no
2026-10-03T06:37:44.741Z INFO two\nlines list=["a","b"] error="x\ny"
2026-10-03T06:37:44.741Z INFO naïve zählwerk=größe
`
	if got := out.String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestJSONFormat(t *testing.T) {
	var out bytes.Buffer
	sink := Named(New(&out, true, clock), "queen-s3")
	sink.Info().Int("k", 7).Msg("window committed")
	var got map[string]any
	if err := json.Unmarshal(out.Bytes(), &got); err != nil {
		t.Fatal(err)
	}
	want := map[string]any{
		"level": "info", "component": "queen-s3", "k": 7.0, "message": "window committed",
		"time": "2026-10-03T06:37:44.741Z",
	}
	for key, value := range want {
		if got[key] != value {
			t.Errorf("%s is %v", key, got[key])
		}
	}
}

func TestNonJSONIsPassedThrough(t *testing.T) {
	var out bytes.Buffer
	w := &textWriter{out: &out}
	if _, err := w.Write([]byte("plain text\n")); err != nil || out.String() != "plain text\n" {
		t.Errorf("%q %v", out.String(), err)
	}
}

// FuzzOneLine checks that every log entry is one line of printable characters, and that each value
// can be read back. No value may end the line or look like another field.
func FuzzOneLine(f *testing.F) {
	f.Add("queue", "orders", "message")
	f.Add("a\nb", "\xff", "\r\n")
	// Some readers treat U+0085 and U+2028 as line ends, and U+202E reverses the text.
	f.Add("a\u0085b", "a\u2028b", "\u202etxet")

	f.Fuzz(func(t *testing.T, first, second, msg string) {
		var out bytes.Buffer
		log := New(&out, false, clock)
		log.Info().Msg(msg)
		head := strings.TrimSuffix(out.String(), "\n") // what comes before the values
		out.Reset()

		log.Info().Str("k", first).Str("q", second).Strs("l", []string{first, second}).Msg(msg)
		line, ended := strings.CutSuffix(out.String(), "\n")
		if !ended || strings.ContainsFunc(line, isUnprintable) {
			t.Fatalf("not one line: %q", out.String())
		}

		rest, ok := strings.CutPrefix(line, head)
		if !ok {
			t.Fatalf("%q does not start with %q", line, head)
		}
		for _, want := range [][2]string{{" k=", first}, {" q=", second}} {
			var got string
			rest, ok = strings.CutPrefix(rest, want[0])
			if ok {
				got, rest = readValue(t, rest)
			}
			if valid := string([]rune(want[1])); !ok || got != valid {
				t.Fatalf("%s%q is read back as %q from %q", want[0], valid, got, line)
			}
		}

		var list []string
		if err := json.Unmarshal([]byte(strings.TrimPrefix(rest, " l=")), &list); err != nil ||
			!slices.Equal(list, []string{string([]rune(first)), string([]rune(second))}) {
			t.Fatalf("the list %q, %q is read back as %q, %v from %q", first, second, list, err, rest)
		}
	})
}

// readValue reads one field value: a quoted string, or the text up to the next space.
func readValue(t *testing.T, text string) (value, rest string) {
	if !strings.HasPrefix(text, `"`) {
		at := strings.IndexByte(text+" ", ' ')
		return text[:at], text[at:]
	}
	quoted, err := strconv.QuotedPrefix(text)
	if err == nil {
		value, err = strconv.Unquote(quoted)
	}
	if err != nil {
		t.Fatalf("%q: %v", text, err)
	}
	return value, text[len(quoted):]
}
