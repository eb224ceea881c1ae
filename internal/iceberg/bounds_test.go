package iceberg

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"queen/stages/typed"
)

func doubleBound(f float64) []byte { return longBound(int64(math.Float64bits(f))) }

// typedEntry publishes a window with a typed column and ten records in each object. It returns the
// counts and bounds of that column in the entry of the last object.
func typedEntry(
	t *testing.T, kind typed.ColumnType, objects int, stats ...typed.ColumnStats,
) (counts, bounds string) {
	t.Helper()
	f := newFixture(t)
	f.addColumn("c", kind, "c")
	f.commit("parquet", time.Hour, objects)
	f.windows[1].Stats = stats
	f.publish()

	var file dataFile
	err := decodeFile(manifestContainer(), f.objects[f.findFile("m-1-")], int64(objects), func(e manifestEntry) error {
		file = e.File
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	if got := fmt.Sprint(file.ValueCounts); got != "[{1 10} {2 10} {3 10} {4 10} {5 10} {6 10}]" {
		t.Errorf("the value counts are %s, want 10 for every column", got)
	}
	if got := fmt.Sprint(file.NullCounts[:4]); got != "[{1 0} {2 0} {3 0} {4 0}]" {
		t.Errorf("the null counts of the required columns are %s", got)
	}
	for _, nulls := range file.NullCounts[4:] { // a count for the payload would show here too
		counts += fmt.Sprint(nulls.Value, " of ", file.Records)
	}
	if i := len(file.Lower) - 1; file.Lower[i].Column == typed.FirstColumnID {
		bounds = string(file.Lower[i].Value) + ".." + string(file.Upper[i].Value)
	}
	return counts, bounds
}

func TestBoundsIncludeEveryValue(t *testing.T) {
	long := func(n int64) string { return string(longBound(n)) }
	double := func(f float64) string { return string(doubleBound(f)) }
	minusZero := double(math.Copysign(0, -1))
	x := func(n int) string { return strings.Repeat("x", n) }

	for _, c := range []struct {
		kind   typed.ColumnType
		values []string
		want   string
	}{
		{typed.Long, []string{long(1), long(-1), long(256)}, long(-1) + ".." + long(256)},
		{typed.Boolean, []string{long(1), long(0)}, "\x00..\x01"},
		{typed.Date, []string{long(20465), long(-1)}, "\xff\xff\xff\xff..\xf1\x4f\x00\x00"},
		{typed.Decimal(5, 2), []string{long(0)}, "\x00..\x00"},
		{typed.Decimal(5, 2), []string{long(127), long(-128)}, "\x80..\x7f"},
		{typed.Decimal(5, 2), []string{long(128), long(-129)}, "\xff\x7f..\x00\x80"},
		{
			typed.Decimal(18, 0), []string{long(1e18 - 1), long(1 - 1e18)},
			"\xf2\x1f\x49\x4c\x58\x9c\x00\x01..\x0d\xe0\xb6\xb3\xa7\x63\xff\xff",
		},
		{typed.Double, []string{double(-1), double(-2)}, double(-2) + ".." + double(-1)},
		{typed.Double, []string{double(0)}, minusZero + ".." + double(0)},
		{typed.Double, []string{minusZero}, minusZero + ".." + double(0)},
		{typed.String, []string{""}, ".."},
		{typed.String, []string{"é", "", "z"}, "..é"},
		{typed.String, []string{x(15)}, x(15) + ".." + x(15)},
		{typed.String, []string{x(99)}, x(16) + ".." + x(15) + "y"},
		{typed.String, []string{x(15) + "é"}, x(15) + ".." + x(14) + "y"},
		{typed.String, []string{x(15) + "\x7fx"}, x(15) + "\x7f.." + x(15) + "\u0080"},
		{typed.String, []string{x(13) + "\ud7ffx"}, x(13) + "\ud7ff.." + x(12) + "y"},
		{typed.String, []string{strings.Repeat("\U0010ffff", 5)}, ""},
	} {
		var stats typed.ColumnStats
		for _, v := range c.values {
			stats.Add(c.kind, []byte(v))
		}
		if _, got := typedEntry(t, c.kind, 1, stats); got != c.want {
			t.Errorf("%s %q: got %q, want %q", c.kind, c.values, got, c.want)
		}
	}
}

func TestCountsAreExactOrMissing(t *testing.T) {
	for _, c := range []struct {
		objects int
		nulls   int64
		want    string
	}{{1, 3, "3 of 10"}, {2, 0, "0 of 10"}, {2, 20, "10 of 10"}, {2, 10, ""}} {
		if got, _ := typedEntry(t, typed.Long, c.objects, typed.ColumnStats{Nulls: c.nulls}); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
	if counts, bounds := typedEntry(t, typed.Long, 1); counts+bounds != "" {
		t.Errorf("a window without stats has %q and %q", counts, bounds)
	}
}
