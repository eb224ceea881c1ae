package upload

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Keys have the form that docs/reference/formats.md 7.1 specifies.
func TestKeysMatchSpecification(t *testing.T) {
	key := func(change func(*sinkapi.Intent)) string {
		in := testIntent()
		change(&in)
		k, err := DataKey(in, KeyParams{Tenant: testTenant, Queue: "orders", Ext: "jsonl.zst"})
		if err != nil {
			t.Error(err)
		}
		return k
	}

	const root = "queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/"
	for _, c := range []struct {
		name, got, want string
	}{
		{"hour", key(func(*sinkapi.Intent) {}), testDataKey},
		{"day", key(func(in *sinkapi.Intent) { in.Align = "day" }),
			root + "dt=2026-10-03/w-0000000001-1791007200000000-1791009458377855.jsonl.zst"},
		{"none", key(func(in *sinkapi.Intent) { in.Align = "none" }), testDataKey},
		{"last microsecond of a day", key(func(in *sinkapi.Intent) { in.Start = 1791071999999999 }),
			root + "dt=2026-10-03/hour=23/w-0000000001-1791071999999999-1791009458377855.jsonl.zst"},
		{"before the epoch", key(func(in *sinkapi.Intent) { in.Start, in.End = record.Beginning, -1 }),
			root + "dt=1970-01-01/hour=00/w-0000000001-0000000000000000-0000000000000000.jsonl.zst"},
		{"manifest", ManifestKey("queen", testTenant, "orders", 1), testManifestKey},
		{"prefix and escapes", ManifestKey("a/b", record.TenantID{0xab}, "q=%2F", 12345678901),
			"a/b/_queen/tenant=ab000000-0000-0000-0000-000000000000/queue=q%3D%252F/windows/12345678901.json"},
	} {
		if c.got != c.want {
			t.Errorf("%s:\n%s\n%s", c.name, c.got, c.want)
		}
	}

	for _, change := range []func(*sinkapi.Intent){
		func(in *sinkapi.Intent) { in.Align = "week" }, func(in *sinkapi.Intent) { in.Layout = "by-hour" },
	} {
		in := testIntent()
		change(&in)
		if k, err := DataKey(in, KeyParams{Tenant: testTenant, Queue: "orders", Ext: "x"}); err == nil {
			t.Errorf("unknown value accepted: %s", k)
		}
	}
}

// Names that other escaping schemes would confuse get different keys.
func TestSimilarNamesHaveDistinctKeys(t *testing.T) {
	seen := map[string]string{}
	for _, name := range []string{"a b", "a%20b", "a/b", "a=b", "a:b", "a+b", "a~b", "..", "ключ", "a"} {
		k, err := DataKey(testIntent(), KeyParams{Tenant: testTenant, Queue: name, Ext: "jsonl"})
		if err != nil {
			t.Fatal(err)
		}
		if other, ok := seen[k]; ok {
			t.Errorf("%q and %q share %s", name, other, k)
		}
		seen[k] = name
		if strings.ContainsAny(k, " +:~") || strings.Count(k, "/") != 5 {
			t.Errorf("%q: %s", name, k)
		}
	}
}

// A queue whose keys would be too long for a store is rejected before any upload.
func TestOverlongKeysAreRejected(t *testing.T) {
	for _, c := range []struct {
		name          string
		prefix, queue string
		wantErr       string // "" = accepted
	}{
		{"plain", "queen", "orders", ""},
		{"longest plain name", "queen", strings.Repeat("q", 255-len("queue=")), ""},
		{"one more", "queen", strings.Repeat("q", 256-len("queue=")),
			"the segment queue= of its object keys would have 256 bytes"},
		{"42 Cyrillic letters", "queen", strings.Repeat("ж", 42), "after percent-encoding, the limit is 255"},
		{"41 Cyrillic letters", "queen", strings.Repeat("ж", 41), ""},
		{"prefix segment", strings.Repeat("p", 256), "orders", "QUEEN_S3_PREFIX has a segment of 256 bytes"},
		{"total length", strings.Repeat("pppppppppppp/", 60) + "p", strings.Repeat("q", 200),
			"the limit is 1024; use a shorter prefix"},
	} {
		err := ValidateKeyLengths(c.prefix, testTenant, c.queue, "merged")
		var e *KeyError
		switch {
		case c.wantErr == "" && err != nil:
			t.Errorf("%s: %v", c.name, err)
		case c.wantErr != "" && (!errors.As(err, &e) || e.Queue != c.queue ||
			!strings.Contains(err.Error(), c.wantErr)):
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// The keys of partitions match testdata/partitions.golden. They never collide, even for long names
// and for names that other escaping schemes would confuse.
func TestPartitionKeysDoNotCollide(t *testing.T) {
	in := testIntent()
	in.Layout = "per-partition"
	var out strings.Builder
	seen := map[string]bool{}

	for _, name := range append([]string{"", "cust-1", "a b", "a%20b", "a/b", "a=b", "a:b", "a+b", "a~b", "50%",
		".", "..", "../../etc", "a/../b", "ключ", "é", "e\u0301", "🛒",
		"007", "null", "__HIVE_DEFAULT_PARTITION__", "\x00", "\n", `"`, "{}", "<script>", " ", "a+b@c.d", `{"id":1}`,
		"https://x/y?z=1#f", "a-000000000000-000000000003"},
		strings.Repeat("x", 120), strings.Repeat("x", 121), strings.Repeat("x", 122), strings.Repeat("ж", 20),
		strings.Repeat("ж", 21), strings.Repeat("y", 411)) {
		for _, offsets := range [][2]int64{{0, 3}, {999999999999, 1<<63 - 1}} {
			key, err := DataKey(in, KeyParams{
				Tenant: testTenant, Queue: "orders", Ext: "parquet", Object: &stages.Object{
					Partition: name, First: offsets[0], Last: offsets[1],
				},
			})
			if err != nil {
				t.Fatal(err)
			}

			last := key[strings.LastIndexByte(key, '/')+1:]
			if seen[key] || len(last) > 255 || strings.Count(key, "/") != 5 {
				t.Errorf("%q: %s, seen %v", name, key, seen[key])
			}
			seen[key] = true
			if offsets[0] == 0 {
				fmt.Fprintf(&out, "%q %s\n", name, last)
			}
		}
	}

	want, err := os.ReadFile("testdata/partitions.golden")
	if err != nil || string(want) != out.String() {
		t.Errorf("%v, got\n%s", err, out.String())
	}
}

// The date and hour in a key come from the window's start, and the alignment decides whether the
// key has an hour. If the start is record.Beginning, the first record's timestamp is used instead.
// If there is no record either, the window's end is used.
func TestKeyDateFollowsAlignment(t *testing.T) {
	const first, end = 1791003600000000, 1791093600000000 // 2026-10-03T05:00, 2026-10-04T06:00
	for _, c := range []struct {
		start, first record.Micros
		align, want  string
	}{
		{1791007200000000, first, "hour", "dt=2026-10-03/hour=06/w-0000000001-1791007200000000-"},
		{1791007200000000, first, "day", "dt=2026-10-03/w-0000000001-1791007200000000-"},
		{1791007200000000, first, "none", "dt=2026-10-03/hour=06/w-0000000001-1791007200000000-"},
		{-5, first, "hour", "dt=1970-01-01/hour=00/w-0000000001-0000000000000000-"},
		{record.Beginning, first, "hour", "dt=2026-10-03/hour=05/w-0000000001-0000000000000000-"},
		{record.Beginning, first, "day", "dt=2026-10-03/w-0000000001-0000000000000000-"},
		{record.Beginning, first, "none", "dt=2026-10-03/hour=05/w-0000000001-0000000000000000-"},
		{record.Beginning, record.Beginning, "hour", "dt=2026-10-04/hour=06/w-0000000001-0000000000000000-"},
	} {
		for _, layout := range []string{"merged", "per-partition"} {
			in, names := testIntent(), KeyParams{Tenant: testTenant, Queue: "orders", Ext: "jsonl", First: c.first}
			in.Start, in.End, in.Align, in.Layout = c.start, end, c.align, layout
			want := "queen/tenant=" + testTenant.String() + "/queue=orders/" + c.want + "1791093600000000"
			if layout == "per-partition" {
				names.Object = &stages.Object{Partition: "p"}
				want += "-p-p-000000000000-000000000000"
			}

			if got, err := DataKey(in, names); err != nil || got != want+".jsonl" {
				t.Errorf("%v %s: %s %v", c, layout, got, err)
			}
			if pattern, err := DataPattern(in, testTenant, "orders"); err != nil || !strings.HasSuffix(pattern, "*") ||
				(c.start != record.Beginning && !strings.HasPrefix(want, strings.TrimRight(pattern, ".*"))) {
				t.Errorf("%v: %s %v", c, pattern, err)
			}
		}
	}

	in := testIntent()
	if key, err := DataKey(in, KeyParams{Object: &stages.Object{}}); err == nil {
		t.Errorf("merged layout accepted a partition: %s", key)
	}
	in.Layout = "per-partition"
	if key, err := DataKey(in, KeyParams{}); err == nil {
		t.Errorf("per-partition layout accepted no partition: %s", key)
	}
}

// The longest possible key is checked for the configured layout.
func TestKeyLengthCheckDependsOnLayout(t *testing.T) {
	prefix := strings.Repeat("pppppppppppp/", 40) + "p"
	for layout, fits := range map[string]bool{"merged": true, "per-partition": false} {
		if err := ValidateKeyLengths(prefix, testTenant, strings.Repeat("q", 240), layout); (err == nil) != fits {
			t.Errorf("%s: %v", layout, err)
		}
	}
}
