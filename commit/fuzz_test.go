package commit

import (
	"encoding/json"
	"testing"

	"queen/stages/sinkapi"
)

// FuzzLease checks that every lease entry has a holder, whatever it contains, and that reading an
// entry and writing it again keeps its meaning. A store that compacts JSON does not change an
// entry.
func FuzzLease(f *testing.F) {
	f.Add([]byte(`{"instance":"node-1","incarnation":"0123456789abcdef","sinceMs":1790935200000}`))
	f.Add([]byte(`{"instance":"","incarnation":null}`))
	f.Add([]byte(`{"instance":7}`))
	f.Add([]byte(` {"instance":"a\u0000\ud800","sinceMs":-1,"more":[]} `))
	f.Add([]byte(nil))
	f.Fuzz(func(t *testing.T, value []byte) {
		doc := parseLease(value)
		if doc.Instance == "" {
			t.Fatalf("%q has no holder", value)
		}
		text, err := sinkapi.MarshalEntry(doc)
		if err != nil {
			t.Fatal(err)
		}
		if again := parseLease(text); again != doc {
			t.Fatalf("%q is read as %+v, and then as %+v", value, doc, again)
		}
		if (json.Valid(value) && !sameJSON(value, value)) || !sameJSON(text, append([]byte(" "), text...)) {
			t.Fatalf("sameJSON is false for equivalent forms of %q", value)
		}
	})
}
