package commit

import (
	"encoding/json"
	"testing"

	"queen/stages/sinkapi"
)

// FuzzLease checks that parseLease finds a holder in any bytes, and that an entry keeps its meaning
// when it is parsed and written again. It also checks that sameJSON ignores white space, which the
// store removes.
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
