package audit

import (
	"context"
	"strings"
	"testing"

	"queen/stages/record"
)

// continuedLog is a log whose partition has the offsets first <= offset < next. Retention has removed all records.
type continuedLog struct {
	*memLog
	first, next int64
}

func (l continuedLog) Partitions(context.Context, string) ([]Partition, error) {
	gaps := record.Gaps{{To: l.first}}
	return []Partition{{Name: "p", Low: l.next, High: l.next, LastWrite: second(10), Gaps: gaps}}, nil
}

// firstAfterGap has more than the 12 digits to which a key pads its offsets.
const firstAfterGap = 5_000_000_000_000

func TestGapExplainsOnlyItsOwnOffsets(t *testing.T) {
	const first = firstAfterGap
	for name, c := range map[string]struct {
		window testWindow
		want   string
	}{
		"complete":        {window: testWindow{offsets: []int64{first, first + 1}}},
		"first is lost":   {window: testWindow{offsets: []int64{first + 1}, lost: [][2]int64{{first, first}}}},
		"all are lost":    {window: testWindow{lost: [][2]int64{{first, first + 1}}}},
		"lacks the first": {window: testWindow{offsets: []int64{first + 1}}, want: "nothing explains that"},
		"lacks the last":  {window: testWindow{offsets: []int64{first}}, want: "lacks offsets 5000000000001 to"},
	} {
		m := memStore{}.addWindows(t, "orders", "jsonl", "per-partition", c.window)
		log := newMemLog("earliest", &memQueue{created: 6, times: []int{10}, low: first + 2}, 1)
		_, findings := verifyWith(t, m, Options{Log: continuedLog{memLog: log, first: first, next: first + 2}})
		if !strings.Contains(findings, c.want) || (c.want == "") != (findings == "") {
			t.Errorf("%s: %q, want %q", name, findings, c.want)
		}
	}
}

func TestOffsetsJumpOnlyAfterAResumeMarker(t *testing.T) {
	const first = firstAfterGap
	for name, c := range map[string]struct {
		last     int64
		noMarker bool
		want     string
	}{
		"continued":           {last: first + 2},
		"recreated partition": {last: first},
		"duplicate":           {last: first + 1, want: "duplicate"},
		"second jump":         {last: 2 * first, want: "are missing"},
		"no marker":           {last: first + 2, noMarker: true, want: "are missing"},
	} {
		m := memStore{"queen/_queen/roster/default.json.zst": nil}.addWindows(t, "orders", "parquet", "per-partition",
			testWindow{offsets: []int64{0, 1}},
			testWindow{offsets: []int64{first, first + 1}},
			testWindow{offsets: []int64{c.last}})
		if !c.noMarker {
			m[strings.Replace(manifestDir, "windows", "resume", 1)+"0000000001.json"] = nil
		}
		_, problems := verify(t, m, Options{})
		if !strings.Contains(strings.Join(problems, "\n"), c.want) || (c.want == "") != (len(problems) == 0) {
			t.Errorf("%s: %q, want %q", name, problems, c.want)
		}
	}
}
