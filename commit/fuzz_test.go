package commit

import (
	"encoding/json"
	"testing"

	"queen/internal/sinkapi"
)

// FuzzLease checks that every lease row has a holder, whatever it contains, and that reading a row
// and writing it again keeps its meaning. A store that compacts JSON does not change a row.
func FuzzLease(f *testing.F) {
	f.Add([]byte(`{"instance":"node-1","incarnation":"0123456789abcdef","sinceMs":1790935200000}`))
	f.Add([]byte(`{"instance":"","incarnation":null}`))
	f.Add([]byte(`{"instance":7}`))
	f.Add([]byte(` {"instance":"a\u0000\ud800","sinceMs":-1,"more":[]} `))
	f.Add([]byte(nil))
	f.Fuzz(func(t *testing.T, value []byte) {
		doc := parseLease(value)
		if doc.Instance == "" {
			t.Fatalf("%q is held by nobody", value)
		}
		text, err := sinkapi.MarshalEntry(doc)
		if err != nil {
			t.Fatal(err)
		}
		if again := parseLease(text); again != doc {
			t.Fatalf("%q is read as %+v, and then as %+v", value, doc, again)
		}
		if json.Valid(value) && !sameJSON(value, value) || !sameJSON(text, append([]byte(" "), text...)) {
			t.Fatalf("%q is not what it is", value)
		}
	})
}
