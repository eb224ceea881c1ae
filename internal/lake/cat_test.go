package lake

import (
	"context"
	"errors"
	"io"
	"io/fs"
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
	partitioned := memStore{}
	partitioned.addWindow(t, Manifest{
		K: 1, Start: 1791007200000000, End: 1791009458377855, Compression: "zstd", Layout: "per-partition",
	}, first[0]+first[1], first[2])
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
			lake: partitioned, filter: Filter{Partition: "cust-2"}, want: first[2],
			opened: []string{strings.Replace(key1, ".jsonl", "-p-cust-2-000000000000-000000000000.jsonl", 1)},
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

// TestCat checks that cat prints the lines of all windows in order, whatever their compression, and
// reports a changed object.
func TestCat(t *testing.T) {
	m := validLake(t)
	var out strings.Builder
	s, err := Cat(t.Context(), m, Options{Prefix: "queen", Queue: "orders"}, Filter{}, &out)
	if err != nil || out.String() != lines1+lines2+lines3 || s.Records != 7 || s.Windows != 3 {
		t.Errorf("%+v %v, got\n%s", s, err, out.String())
	}
	m[key3] = []byte(strings.Replace(lines3, "7", "8", 1))
	if _, err := Cat(t.Context(), m, Options{Prefix: "queen"}, Filter{}, io.Discard); err == nil ||
		!strings.Contains(err.Error(), key3) {
		t.Errorf("an object that changed: %v", err)
	}
	delete(m, key3)
	if _, err := Cat(t.Context(), m, Options{Prefix: "queen"}, Filter{}, io.Discard); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an object that is not there: %v", err)
	}
}
