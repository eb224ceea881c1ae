package jsonl_test

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"queen/encode/jsonl"
	"queen/stages/record"
)

func TestFilterCopiesLinesByteForByte(t *testing.T) {
	line := func(partition string, offset int, id, payload string) string {
		return fmt.Sprintf(`{"partition":"%s","offset":%d,"transactionId":"%s","ts":"1970-01-01T00:00:00.000007Z",`+
			`"payload":%s}`+"\n", partition, offset, id, payload)
	}
	long := `"` + strings.Repeat("x", 200<<10) + `"`
	lines := []string{
		line(`a\",\"offset\":9`, 0, `,\"ts\":\"`, `{"offset": 5, "n": 42.00}`),
		line("b", 1, "dropped", long),
		line("b", 2, "", long),
		line("b", 3, "dropped", "null"),
	}

	var out strings.Builder
	var seen []string
	err := jsonl.Filter(t.Context(), &out, strings.NewReader(strings.Join(lines, "")), "none",
		func(partition string, ts record.Micros, offset int64) (bool, error) {
			seen = append(seen, fmt.Sprintf("%s %d %d", partition, ts, offset))
			return offset%2 == 0, nil
		})
	if got := strings.Join(seen, "; "); err != nil || got != `a","offset":9 7 0; b 7 1; b 7 2; b 7 3` {
		t.Errorf("saw %s: %v", got, err)
	}
	if out.String() != lines[0]+lines[2] {
		t.Errorf("copied %.300q", out.String())
	}

	truncated, withoutOffset := strings.TrimSuffix(lines[1], "\n"), strings.Replace(lines[3], "3", "x", 1)
	for _, damaged := range []string{"\n", "{}\n", truncated, withoutOffset} {
		keep := func(string, record.Micros, int64) (bool, error) { return true, nil }
		if jsonl.Filter(t.Context(), io.Discard, strings.NewReader(damaged), "none", keep) == nil {
			t.Errorf("no error for %.100q", damaged)
		}
	}
}
