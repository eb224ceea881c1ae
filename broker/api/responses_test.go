package api

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

// Typed and hand-written responses encode a name with the same bytes. The name here contains
// characters that encoding/json escapes, and the text that listStream searches for.
func TestNamesAreEncodedConsistently(t *testing.T) {
	const name = "<a>&\u2028" + `"partitions":null`
	quoted := `"` + strings.ReplaceAll(name, `"`, `\"`) + `"`
	target := "/api/v1/resources/queues/" + url.PathEscape(name)
	f := newFixture(t, nil)
	for _, c := range []struct{ method, target, body string }{
		{"POST", "/api/v1/configure", `{"queue":` + quoted + `}`},
		{"POST", "/api/v1/fetch", `{"entries":[{"queue":` + quoted + `}]}`},
		{"GET", "/api/v1/resources/queues", ""},
		{"GET", "/api/v1/resources/queues?stats=lanes", ""},
		{"GET", target, ""},
		{"DELETE", target, ""},
	} {
		got := f.expect(t, http.StatusOK, c.method, c.target, c.body)
		if !json.Valid([]byte(got)) || !strings.Contains(got, quoted) || strings.Contains(got, `\u`) {
			t.Errorf("%s %s: got %s, want JSON that contains %s", c.method, c.target, got, quoted)
		}
	}
}
