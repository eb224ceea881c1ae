package roster

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"queen/broker/command"
	"queen/internal/testutil/hostile"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// fullEntry sets every field.
func fullEntry() entry {
	return entry{
		Created: 1, At: 5, Since: 2, Namespace: "shop", Task: "pay", ByNameOnly: true, OptionsOnly: true,
		Options:     map[string]json.RawMessage{"sinkHistoryDays": []byte("2")},
		Topic:       topic{Partitions: 2, MaxBatchBytes: 9, KeepsAll: true, Configs: `{"segment.ms":"1"}`},
		K:           3,
		History:     sinkapi.Inherited{First: 1, Excluded: sinkapi.Exclusions{{First: 2, Last: 2}}},
		FirstOffset: 7,
		Partitions:  []partition{{Name: "0", Created: 1, Next: 9, Gaps: record.Gaps{{To: 7}}}},
		FirstID:     "id",
		Groups:      map[string]map[int32]int64{`a\",b`: {1: 8}},
	}
}

// withGroups returns an entry with that many groups. Their names begin with prefix.
func withGroups(prefix string, groups, offsets int) entry {
	each := map[int32]int64{}
	for number := range int32(offsets) {
		each[number] = 1
	}
	e := fullEntry()
	e.Groups = map[string]map[int32]int64{}
	for i := range groups {
		e.Groups[fmt.Sprint(prefix, i)] = each
	}
	return e
}

// pack returns a roster with the entries of the queues q0, q1 and so on.
func pack(entries ...entry) (*roster, error) {
	r := &roster{
		Format: format, Cluster: "c", Replaced: []string{"b"}, At: 9, Since: 8, Queues: map[string]json.RawMessage{},
	}
	p := newPacker(r)
	for i, e := range entries {
		if err := p.add(fmt.Sprint("q", i), e, false); err != nil {
			return nil, err
		}
	}
	return r, p.finish()
}

// expectRoundTrip checks that a reader gets the entries back, except for the groups of some queues.
func expectRoundTrip(t *testing.T, withoutGroups []string, entries ...entry) {
	t.Helper()
	written, err := pack(entries...)
	must(t, err)
	object, err := written.encode()
	must(t, err)
	r, err := decode(bytes.NewReader(object))
	must(t, err)
	if !reflect.DeepEqual(r, written) || !slices.Equal(r.WithoutGroups, withoutGroups) {
		t.Fatalf("the roster has changed, or it lacks the groups of %v instead of %v", r.WithoutGroups, withoutGroups)
	}

	for i, want := range entries {
		queue := fmt.Sprint("q", i)
		if slices.Contains(withoutGroups, queue) {
			want.Groups = nil
		}
		if got, err := r.entry(queue); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s has changed, and has %d of %d groups: %v", queue, len(got.Groups), len(want.Groups), err)
		}
	}
}

func TestEveryFieldOfAnEntryIsReadAtItsLongest(t *testing.T) {
	e := fullEntry()
	for field, value := range reflect.ValueOf(e).Fields() {
		if value.IsZero() {
			t.Errorf("fullEntry lacks the field %s", field.Name)
		}
	}

	long := withGroups(strings.Repeat("<", 250), 1, MaxPartitions)
	long.Namespace = strings.Repeat("<", maxTextBytes-100)
	long.Partitions = slices.Repeat(e.Partitions, MaxPartitions)
	expectRoundTrip(t, nil, e, long)
}

func TestCommasInNamesAreNoValues(t *testing.T) {
	commas := withGroups(`\"`+strings.Repeat(",", 248), 8500, 1)
	expectRoundTrip(t, nil, commas)
}

func TestRosterLeavesOutTheGroupsOfTheLargestQueuesUntilItFits(t *testing.T) {
	rounds.Slow(t)
	long := func(groups int) entry { return withGroups(strings.Repeat("<", 250), groups, 1) } // 1.5 KB each
	expectRoundTrip(t, []string{"q0", "q3"}, long(10_000), long(9000), fullEntry(), long(9500), long(9000))

	// The first queue has more bytes, but the values are what does not fit.
	expectRoundTrip(t, []string{"q1"}, long(12_000), withGroups("g", 1500, 1024), withGroups("g", 600, 1024))
}

func TestRosterThatFitsExactlyKeepsEveryGroup(t *testing.T) {
	rounds.Slow(t)
	large, last := withGroups(strings.Repeat("<", 250), 11_060, 1), fullEntry()
	r, err := pack(large, large, last)
	must(t, err)
	text, err := json.Marshal(r)
	must(t, err)

	last.Task += strings.Repeat("x", maxBytes-len(text))
	expectRoundTrip(t, nil, large, large, last)
	last.Task += "x"
	expectRoundTrip(t, []string{"q1"}, large, large, last)
}

// protectedNames returns n names in the order of their hashes.
func protectedNames(n int) []command.ProtectedName {
	all := protections{}
	for i := range n {
		all[command.HashName(fmt.Sprint(i))] = command.Protections(1 + i%7)
	}
	return all.sorted()
}

func TestRosterLeavesOutGroupsBeforeProtectionsAndProtectionsBeforeQueues(t *testing.T) {
	rounds.Slow(t)
	names := protectedNames(1000) // about 90 KB
	for _, c := range []struct {
		free, groups  int // the bytes that the queues leave, and the groups of 1.5 KB among their bytes
		withoutGroups int
		min, max      int // protected names
	}{
		{free: 100_000, groups: 100, min: 1000, max: 1000},
		{free: 1000, groups: 100, withoutGroups: 1, min: 1000, max: 1000},
		{free: 50_000, min: 450, max: 600},
	} {
		r := &roster{Format: format, Cluster: "c", Replaced: []string{}, At: 9, Queues: map[string]json.RawMessage{}}
		p := newPacker(r)
		must(t, p.add("q0", withGroups(strings.Repeat("<", 250), c.groups, 1), false))
		p.setText("q1", fmt.Appendf(nil, `"%s"`, strings.Repeat("x", maxBytes-p.total.bytes-c.free)))
		p.setProtected(names)
		must(t, p.finish())

		object, err := r.encode()
		must(t, err)
		r, err = decode(bytes.NewReader(object))
		must(t, err)
		n := len(r.Protections)
		if len(r.Queues) != 2 || len(r.WithoutGroups) != c.withoutGroups || n < c.min || n > c.max ||
			n+r.OmittedProtections != len(names) || !slices.Equal(r.Protections.sorted(), names[:n]) {
			t.Errorf("%+v: %d names, and %+v", c, n, r.omissions())
		}
	}
}

func rosterText(t testing.TB) string {
	r, err := pack(fullEntry())
	if err != nil {
		t.Fatal(err)
	}
	r.WithoutGroups = []string{"q0"}
	r.Protections = protections{{}: command.ProtectEncrypted}
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func newCompressor(t testing.TB) *zstd.Encoder {
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<17))
	if err != nil {
		t.Fatal(err)
	}
	return z
}

func TestHostileRosterIsInvalidAndTakesLittleMemory(t *testing.T) {
	z, valid := newCompressor(t), rosterText(t)
	for name, c := range map[string]struct{ after, added, want string }{
		"an unknown field": {`{`, `"x":"` + strings.Repeat("x", 24<<20) + `",`, "too large"},
		"empty clusters":   {`"replaced":[`, strings.Repeat(`"",`, 1<<20), "too large"},
		"empty queues":     {`"queues":{`, strings.Repeat(`"a":0,`, 1<<20), "too many queues"},
		"empty names":      {`"withoutGroups":[`, strings.Repeat(`"",`, 1<<20), "not the name"},
		"a short hash":     {`"protections":{`, `"00":["encrypted"],`, "not a SHA-256"},
		"a new protection": {`["encrypted"`, `,"signed"`, "unknown to this version"},
	} {
		object := z.EncodeAll([]byte(strings.Replace(valid, c.after, c.after+c.added, 1)), nil)
		var err error
		hostile.Bounded(t, 20<<20, 1, func() { _, err = decode(bytes.NewReader(object)) })
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHostileEntryIsInvalidAndTakesLittleMemory(t *testing.T) {
	valid, err := json.Marshal(fullEntry())
	must(t, err)
	empty := strings.Repeat(`{},`, 1<<20)
	for name, c := range map[string]struct{ after, added, want string }{
		"empty partitions": {`"partitions":[`, empty, `partition "" is invalid`},
		"many partitions":  {`"partitions":[`, strings.Repeat(`{"created":1},`, 1<<18), "more than 1024"},
		"empty gaps":       {`"gaps":[`, empty, "too large"},
		"empty exclusions": {`"excluded":[`, empty, "too large"},
		"unnamed groups":   {`"groups":{`, strings.Repeat(`"":{},`, 1<<19), `group "" is invalid`},
		"broken configs":   {`"configs":"`, "[", "not an object of strings"},
	} {
		text := strings.Replace(string(valid), c.after, c.after+c.added, 1)
		r := roster{At: 9, Since: 8, Queues: map[string]json.RawMessage{"q": []byte(text)}}
		hostile.Bounded(t, 4<<20, 1, func() { _, err = r.entry("q") })
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// FuzzRoster checks that an accepted roster is valid JSON, and that each accepted entry can be
// carried over.
func FuzzRoster(f *testing.F) {
	z := newCompressor(f)
	f.Add(rosterText(f))
	f.Add(strings.ReplaceAll(rosterText(f), `{"`, `{"new":[null],"`))

	f.Fuzz(func(t *testing.T, text string) {
		r, err := decode(bytes.NewReader(z.EncodeAll([]byte(text), nil)))
		if err != nil {
			return
		}
		if !json.Valid([]byte(text)) {
			t.Fatalf("accepted %q", text)
		}

		for queue := range r.Queues {
			e, err := r.entry(queue)
			if e.Created <= 0 {
				t.Errorf("%q was created at %d", queue, e.Created)
			}
			if err != nil {
				continue
			}

			_, _ = decodeOptions(e.Options) // must not panic
			r.Queues[queue], err = json.Marshal(e)
			must(t, err)
			if again, err := r.entry(queue); err != nil || !reflect.DeepEqual(again.Groups, e.Groups) {
				t.Errorf("%s cannot be read again: %v", r.Queues[queue], err)
			}
		}
	})
}
