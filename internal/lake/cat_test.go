package lake

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"

	"queen/stages/record"
)

// openedObjects is a store that remembers which data objects were read.
type openedObjects struct {
	Store
	keys []string
}

func (s *openedObjects) Open(ctx context.Context, key string) (io.ReadCloser, error) {
	if parseKey("queen/", key).kind == dataKey {
		s.keys = append(s.keys, key)
	}
	return s.Store.Open(ctx, key)
}

func TestCatReadsOnlyTheObjectsThatItsFilterNeeds(t *testing.T) {
	at := func(clock string) *record.Micros {
		ts, err := parseISO("2026-10-03T" + clock + ":00.000000Z")
		if err != nil {
			t.Fatal(err)
		}
		return &ts
	}

	first, second := strings.SplitAfter(lines1, "\n"), strings.SplitAfter(lines2, "\n")
	withGap := validLake(t)
	delete(withGap, manifestDir+"0000000002.json")

	for name, c := range map[string]struct {
		lake     memStore
		filter   Filter
		want     string
		opened   []string
		problems int
	}{
		"from is included, and to is not": {
			lake: validLake(t), filter: Filter{From: at("06:40"), To: at("06:50")},
			want: second[1], opened: []string{key2},
		},
		"from the start of a window": {
			lake: validLake(t), filter: Filter{From: at("07:00")}, want: lines3, opened: []string{key3},
		},
		"a part of a window that has no records": {
			lake: validLake(t), filter: Filter{From: at("06:10"), To: at("06:20")},
		},
		"a partition of merged windows": {
			lake: validLake(t), filter: Filter{Partition: "cust-1", To: at("07:00")},
			want: first[0] + first[1] + second[0], opened: []string{key1, key2},
		},
		"a partition that has its own objects": {
			lake: partitioned(t), filter: Filter{Partition: "b"},
			want: parts[1].lines, opened: []string{stem1 + "-p-" + parts[1].key + ".jsonl.zst"},
		},
		"a gap in the range": {
			lake: withGap, filter: Filter{From: at("06:40"), To: at("06:50")}, problems: 1,
		},
		"a gap before the range": {
			lake: withGap, filter: Filter{From: at("07:00")}, want: lines3, opened: []string{key3},
		},
		"a gap after the range": {
			lake: withGap, filter: Filter{To: at("06:30")},
		},
	} {
		store := &openedObjects{Store: c.lake}
		var out strings.Builder
		s, err := Cat(t.Context(), store, Options{Prefix: "queen"}, c.filter, &out)
		if err != nil || out.String() != c.want || s.Records != int64(strings.Count(c.want, "\n")) {
			t.Errorf("%s: %v, %s, got\n%s", name, err, s, &out)
		}
		if !slices.Equal(store.keys, c.opened) || s.Problems != c.problems {
			t.Errorf("%s: %d problems, and read %q", name, s.Problems, store.keys)
		}
	}
}
