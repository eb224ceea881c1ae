package shape

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"queen/internal/base/jsontext"
)

// tree is a caller of the walker. It wants every field whose name does not begin with "_", down to maxDepth.
// The owner of a field is its path.
type tree struct {
	Walker[string]
	root    Field[string]
	fields  map[string]*Field[string]
	lookups int
}

const maxDepth = 4

func childPath(parent, name string) string { return parent + "/" + fmt.Sprintf("%x", name) }

func isWanted(name string) bool {
	return !strings.HasPrefix(name, "_") && !strings.ContainsRune(name, utf8.RuneError)
}

func newTree() *tree {
	t := &tree{root: Field[string]{Children: Any, NeedsText: true}, fields: map[string]*Field[string]{}}
	t.Lookup = func(parent *Field[string], name jsontext.Name) *Field[string] {
		t.lookups++
		text, isValid := name.Text()
		if !isValid || !isWanted(string(text)) {
			return nil
		}

		path := childPath(parent.Owner, string(text))
		if t.fields[path] == nil {
			t.fields[path] = &Field[string]{Owner: path, NeedsText: true}
			if strings.Count(path, "/") < maxDepth {
				t.fields[path].Children = Any
			}
		}
		return t.fields[path]
	}
	return t
}

func (t *tree) walk(payload string) (lines []string) {
	for _, v := range t.Walk([]byte(payload), &t.root) {
		lines = append(lines, fmt.Sprintf("%s=%s", v.Field.Owner, v.Text))
	}
	return lines
}

// decode is what tree.walk must return for an object, according to encoding/json.
func decode(t *testing.T, path string, value []byte) []string {
	lines := []string{fmt.Sprintf("%s=%s", path, value)}
	if value[0] != '{' || strings.Count(path, "/") == maxDepth {
		return lines
	}

	d := json.NewDecoder(bytes.NewReader(value))
	_, err := d.Token()
	for seen := map[string]bool{}; err == nil && d.More(); {
		var name json.Token
		var field json.RawMessage
		if name, err = d.Token(); err == nil {
			err = d.Decode(&field)
		}
		if text, _ := name.(string); err == nil && isWanted(text) && !seen[text] {
			seen[text] = true
			lines = append(lines, decode(t, childPath(path, text), field)...)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

func checkForm(t *testing.T, v Value[string]) {
	var text string
	switch number, _ := strconv.ParseFloat(string(v.Text), 64); v.Form {
	case PlainString:
		if err := json.Unmarshal(v.Text, &text); err != nil || `"`+text+`"` != string(v.Text) {
			t.Errorf("%s is no plain string", v.Text)
		}
	case ShortNumber:
		if got := float64(v.Digits) / math.Pow10(int(v.Decimals)); math.Float64bits(got) != math.Float64bits(number) {
			t.Errorf("%s has the digits %d, with %d decimals", v.Text, v.Digits, v.Decimals)
		}
	}
}

// FuzzWalk compares the walker with encoding/json: with an empty cache, after another payload, and after the
// same one. The other payload may be invalid.
func FuzzWalk(f *testing.F) {
	seeds := []string{
		`{"a":1,"b":{"c":"x","d":[1,{"e":"]}"}]},"f":null}`,
		` { "a" : -12.50 , "b" : { } ,` + "\n\t" + `"c": true, "d":false } `,
		`{"a":1,"a":{"b":2},"\u0061":3,"b":{"a":4,"a":5}}`,
		`{"_x":{"a":1},"a":"\\","_y":"\"}","b":"\\\"","\ud800":1,"":{"":0}}`,
		`{"a":{"a":{"a":{"a":{"a":1},"b":2}}},"b":1E+3,"c":-0,"d":-0.0,"e":0.1234567890123,"f":9007199254740993}`,
		`{"a_long_name_1":"a string of more than sixteen bytes","a_long_name_2":1e5,"a_long_name_":"é"}`,
		`{"a":1,"ab":2}`, `{"ab":1,"a":2}`, `{}`, `[{"a":1}]`, `"{"`, ``, `{"a":"\u12`, `{"\u1":t`, `{"a":-`, `{"a"`,
	}
	for _, before := range seeds {
		for _, payload := range seeds {
			f.Add(before, payload)
		}
	}

	f.Fuzz(func(t *testing.T, before, payload string) {
		cold, warm := newTree(), newTree()
		warm.walk(before)
		results := [][]string{cold.walk(payload), warm.walk(payload), warm.walk(payload)}
		if !json.Valid([]byte(payload)) || !utf8.ValidString(payload) {
			return
		}

		var want []string
		if text := bytes.TrimSpace([]byte(payload)); text[0] == '{' {
			want = decode(t, "", text)
		}
		if !json.Valid([]byte(before)) { // it may have taught the cache a text that is no name
			results = results[:1]
		}
		for _, got := range results {
			if !slices.Equal(got, want) {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
		for _, v := range cold.Walk([]byte(payload), &cold.root) {
			checkForm(t, v)
		}
	})
}

func TestKnownShapesNeedNoLookup(t *testing.T) {
	w := newTree()
	for range 2 {
		w.lookups = 0
		for kind := range 25 {
			w.walk(fmt.Sprintf(`{"type": %d, "event_%[1]d": {"id": "x"}, "at": 1}`, kind))
		}
	}
	if w.lookups != 0 {
		t.Errorf("%d lookups", w.lookups)
	}
}

func TestFullCacheChangesNoResult(t *testing.T) {
	w := newTree()
	for i := range 2 * maxEdges {
		payload := fmt.Sprintf(`{"id":1,"k%d":2,"k%d":{"n":3},"k%[1]d":4}`, i, i/2)
		if got, want := w.walk(payload), decode(t, "", []byte(payload)); !slices.Equal(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	if w.edges != maxEdges {
		t.Errorf("the cache has %d edges", w.edges)
	}
}

func TestWalkEndsOnceAllFieldsAreFound(t *testing.T) {
	w := newTree()
	w.root = Field[string]{Children: 1}
	w.walk(`{"a":{"b":1}}`)
	w.fields["/61"].Children = 1

	w.lookups = 0
	got := w.walk(`{"a":{"b":1,"c":2},"d":3,"e":`)
	if want := []string{"={", `/61={"b":1,"c":2}`, "/61/62=1"}; !slices.Equal(got, want) || w.lookups > 0 {
		t.Errorf("got %q after %d lookups, want %q", got, w.lookups, want)
	}
}
