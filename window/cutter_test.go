package window

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// TestCutter runs testdata/transcripts. Each "rules" command creates a cutter, and "batch" feeds
// it.
//
//	rules target=<bytes> age=<duration> align=<hour|day|none> [max-appends=<n>]
//	      [min-interval=<duration>] [position=<t>] [k=<n>] [redo=(<tStart>,<tEnd>)]
//	batch watermark=<t>    followed by lines of appends, each <t>:<weight>[x<count>]
//	force reason=<reason>
//	flush through=<t>
//	loss at=<t>
//	drain
//
// A <t> is a number of microseconds, "begin", or a time of day as hours:minutes[:seconds]. A time
// of day is on 1970-01-01, unless it has a prefix such as "2d+" for two days later. The output
// lists the closed windows, and then the state of the open window.
func TestCutter(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		var c *Cutter
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var out strings.Builder
			var err error
			emit := func(w stages.Window) error {
				fmt.Fprintf(&out, "window %d: %s <= ts < %s shown %s weight %d (%s)\n",
					w.K, formatTime(w.Start), formatTime(w.End), formatTime(w.KeyStart), w.Weight, w.Reason)
				return nil
			}

			switch d.Cmd {
			case "rules":
				c, err = newCutter(t, d)
				if err == nil {
					return fmt.Sprintf("reads from %s\n", formatTime(c.From()))
				}
			case "batch":
				err = c.Do(t.Context(), parseBatch(t, d), emit)
			case "force":
				var reason string
				d.ScanArgs(t, "reason", &reason)
				c.Force(stages.Reason(reason))
			case "flush":
				var through string
				d.ScanArgs(t, "through", &through)
				c.FlushThrough(parseTime(t, through))
			case "loss":
				var at string
				d.ScanArgs(t, "at", &at)
				c.ReportLoss(parseTime(t, at))
			case "drain":
				err = c.Drain(t.Context(), emit)
			default:
				d.Fatalf(t, "unknown command")
			}
			if err != nil {
				return out.String() + "error: " + err.Error() + "\n"
			}
			return out.String() + formatState(c)
		})
	})
}

func formatState(c *Cutter) string {
	s := c.Status()
	if s.Appends == 0 {
		if c.HasPending() {
			return "not idle\n"
		}
		return fmt.Sprintf("empty: k %d from %s\n", s.K, formatTime(s.Start))
	}
	return fmt.Sprintf("open: k %d from %s first %s weight %d appends %d\n",
		s.K, formatTime(s.Start), formatTime(s.First), s.Weight, s.Appends)
}

func newCutter(t *testing.T, d *datadriven.TestData) (*Cutter, error) {
	var age, interval, align, position string
	rules, k := Rules{}, uint64(1)
	d.ScanArgs(t, "target", &rules.Target)
	d.ScanArgs(t, "age", &age)
	d.ScanArgs(t, "align", &align)
	d.MaybeScanArgs(t, "max-appends", &rules.MaxAppends)
	d.MaybeScanArgs(t, "k", &k)

	rules.Align = Align(align)
	var err error
	if rules.MaxAge, err = time.ParseDuration(age); err != nil {
		t.Fatal(err)
	}

	if d.MaybeScanArgs(t, "min-interval", &interval) {
		if rules.MinInterval, err = time.ParseDuration(interval); err != nil {
			t.Fatal(err)
		}
	}

	at := record.Beginning
	if d.MaybeScanArgs(t, "position", &position) {
		at = parseTime(t, position)
	}
	var redo *sinkapi.Intent
	if arg, ok := d.Arg("redo"); ok {
		redo = &sinkapi.Intent{K: k, Start: parseTime(t, arg.Vals[0]), End: parseTime(t, arg.Vals[1])}
		d.MaybeScanArgs(t, "redo-k", &redo.K)
	}
	return New(rules, at, k, redo)
}

func parseBatch(t *testing.T, d *datadriven.TestData) stages.Batch {
	var watermark string
	d.ScanArgs(t, "watermark", &watermark)
	b := stages.Batch{Watermark: parseTime(t, watermark)}

	for _, field := range strings.Fields(d.Input) {
		field, times, _ := strings.Cut(field, "x")
		i := strings.LastIndexByte(field, ':')
		weight, err := strconv.ParseInt(field[i+1:], 10, 64)
		if err != nil {
			t.Fatal(err)
		}

		n := 1
		if times != "" {
			if n, err = strconv.Atoi(times); err != nil {
				t.Fatal(err)
			}
		}
		for range n {
			b.Appends = append(b.Appends, stages.AppendSize{TS: parseTime(t, field[:i]), Weight: weight})
		}
	}
	return b
}

func parseTime(t *testing.T, s string) record.Micros {
	if s == "begin" {
		return record.Beginning
	}
	if day, clock, ok := strings.Cut(s, "d+"); ok {
		n, err := strconv.Atoi(day)
		if err != nil {
			t.Fatal(err)
		}
		return parseTime(t, clock).Add(time.Duration(n) * 24 * time.Hour)
	}

	if h, rest, ok := strings.Cut(s, ":"); ok {
		minutes, seconds, _ := strings.Cut(rest, ":")
		d, err := time.ParseDuration(h + "h" + minutes + "m0" + seconds + "s")
		if err != nil {
			t.Fatal(err)
		}
		return record.Micros(0).Add(d)
	}

	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return record.Micros(n)
}

// formatTime writes small timestamps as numbers, and others as days and hours.
func formatTime(m record.Micros) string {
	switch {
	case m == record.Beginning:
		return "begin"
	case m > -1e7 && m < 1e7:
		return strconv.FormatInt(int64(m), 10)
	}
	iso := m.ISO()
	clock := strings.TrimSuffix(strings.TrimSuffix(iso[11:26], ".000000"), ":00")
	if day := m.Floor(24*time.Hour).Sub(0) / (24 * time.Hour); day != 0 {
		return fmt.Sprintf("%dd+%s", day, clock)
	}
	return clock
}

func TestNewRejectsInvalidArguments(t *testing.T) {
	good := Rules{Target: 1, Align: None}
	for name, c := range map[string]struct {
		rules    Rules
		position record.Micros
		k        uint64
		redo     *sinkapi.Intent
	}{
		"target":       {Rules{Target: 0, Align: None}, 0, 1, nil},
		"align":        {Rules{Target: 1, Align: "week"}, 0, 1, nil},
		"appends":      {Rules{Target: 1, Align: Hour, MaxAppends: -1}, 0, 1, nil},
		"k":            {good, 0, 0, nil},
		"redo k":       {good, 0, 2, &sinkapi.Intent{K: 1, End: 5}},
		"redo is past": {good, 5, 2, &sinkapi.Intent{K: 2, End: 5}},
	} {
		if _, err := New(c.rules, c.position, c.k, c.redo); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// If emit fails, Do stops and returns the error.
func TestEmitError(t *testing.T) {
	stop := errors.New("stop")
	c, err := New(Rules{Target: 1, Align: None}, 0, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	appends := []stages.AppendSize{{TS: 1, Weight: 1}, {TS: 2, Weight: 1}}
	n := 0
	err = c.Do(context.Background(), stages.Batch{Appends: appends, Watermark: 9}, func(stages.Window) error {
		n++
		return stop
	})
	if err != stop || n != 1 {
		t.Errorf("%v after %d windows", err, n)
	}
}
