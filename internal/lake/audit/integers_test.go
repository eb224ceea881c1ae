package audit

import (
	"fmt"
	"strings"
	"testing"

	"queen/internal/lake"
)

// aboveFloat53 is an integer that float64 cannot represent.
const aboveFloat53 = 1<<53 + 1

// `queen lake` never rounds an integer. cat prints exact offsets and payloads, from JSONL and from
// Parquet. ls and stats print exact counts, and exact sizes in their summary. verify distinguishes an
// offset above 2^53 from the next offset.
func TestNoIntegerIsRounded(t *testing.T) {
	record := func(offset int64) string {
		return fmt.Sprintf(`{"partition":"p","offset":%d,"transactionId":"x","ts":"2026-10-03T06:37:37.501942Z","payload":{"n":%d}}`+"\n", offset, aboveFloat53)
	}
	lines := func(text string, lost int64) memStore {
		m := memStore{key1: packZstd(t, text)}
		m[manifestDir+"0000000001.json"] = []byte(manifest(1, "1791007200000000", "1791009458377855", "zstd",
			key1, m[key1],
			strings.Count(text, "\n"), 1, "1791009457501942", "1791009457501942",
			fmt.Sprintf(`{"partition":"p","from":%d,"to":%d}`, lost, lost)))
		return m
	}

	if _, problems := verify(t, lines(record(aboveFloat53)+record(aboveFloat53+2), aboveFloat53+1),
		Options{}); len(problems) > 0 {
		t.Errorf("nothing is missing, and: %q", problems)
	}
	if _, problems := verify(t, lines(record(aboveFloat53)+record(aboveFloat53+2), aboveFloat53),
		Options{}); len(problems) != 1 ||
		!strings.Contains(problems[0], fmt.Sprintf("%d to %d are missing", aboveFloat53+1, aboveFloat53+1)) {
		t.Errorf("%d is nowhere, and: %q", aboveFloat53+1, problems)
	}

	line := record(aboveFloat53)
	m := lines(line, aboveFloat53-1)
	metaKey := manifestDir + "0000000001.json"
	parquet := parquetLake(t, "zstd", packParquet(t, "zstd", "orders", []lake.Row{
		{
			Partition: "p", Offset: aboveFloat53, TxID: "x", TS: 1791009457501942, Payload: fmt.Appendf(nil, `{"n":%d}`,
				aboveFloat53),
		},
	}))
	parquet[metaKey] = []byte(strings.NewReplacer(`"records":4`, `"records":1`, `"partitions":3`, `"partitions":1`,
		`"maxTs":1791009457501943`, `"maxTs":1791009457501942`).Replace(string(parquet[metaKey])))

	for format, store := range map[string]memStore{"jsonl": m, "parquet": parquet} {
		var out strings.Builder
		_, err := lake.Cat(t.Context(), store, allQueues, lake.Filter{}, &out)
		if err != nil || out.String() != line {
			t.Errorf("%s: cat: %v, got\n%swant\n%s", format, err, out.String(), line)
		}
	}

	large := memStore{
		key1: nil,
		metaKey: []byte(strings.NewReplacer(`"records":1,`, fmt.Sprintf(`"records":%d,`, aboveFloat53),
			fmt.Sprintf(`"bytes":%d,`, len(m[key1])), fmt.Sprintf(`"bytes":%d,`, aboveFloat53+2)).
			Replace(string(m[metaKey]))),
	}
	var ls, stats strings.Builder
	if s, err := printList(t.Context(), large, allQueues, &ls); err != nil || s.Bytes != aboveFloat53+2 ||
		!strings.Contains(ls.String(), fmt.Sprintf("%d records   9.0 PB", aboveFloat53)) {
		t.Errorf("ls: %v %s", err, ls.String())
	}

	want := fmt.Sprintf(" 1 0 %d 9.0 PB 1 ", aboveFloat53)
	if s, err := printStats(t.Context(), large, allQueues, &stats); err != nil || s.Bytes != aboveFloat53+2 ||
		!strings.Contains(strings.Join(strings.Fields(stats.String()), " "), want) {
		t.Errorf("stats: want %s: %v %s", want, err, stats.String())
	}
}
