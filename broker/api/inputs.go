package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"queen/broker/state/kv"
	"queen/internal/base/fields"
	"queen/internal/base/jsontext"
)

// A request that changes something must do what its sender meant. If a parameter were ignored,
// ?dryRun=true would delete a queue, and a pop with ?group=billing would take the messages of
// another group. So a route takes only the query parameters in its route table. The exception is a
// GET that only reads, to which the public clients pass whatever their caller likes. Package fields
// does the same for bodies.

// checksQuery reports whether the route rejects the query parameters that Query lacks.
func (r *Route) checksQuery() bool { return r.Method != http.MethodGet || len(r.Query) > 0 }

// checkInputs rejects the query parameters that a route does not take, and the fields of a body
// that its handler does not read: that of a pop, and of every DELETE except for a KV entry.
func (s *server) checkInputs(w http.ResponseWriter, r *Request, route *Route) error {
	isKV := route.has(kvInputs)
	if isKV && (r.URL.RawQuery != "" || r.URL.ForceQuery) { // clients know this error, also from GET
		return fromKVError(&kv.Error{
			Code:   kv.CodeBadRequest,
			Reason: kv.NoQueryString,
			Detail: "a query string is not allowed here",
		})
	}
	if !route.checksQuery() {
		return nil
	}

	if isKV && r.Header.Get("If-Match")+r.Header.Get("If-None-Match") != "" {
		return BadRequestf("If-Match and If-None-Match are not supported: use the field expect")
	}

	err := CheckQuery(r.Request, route.Query)
	readsBody := isKV || route.Method == http.MethodPost || route.Method == http.MethodPut
	if err != nil || readsBody || r.ContentLength == 0 {
		return err
	}
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	return CheckFields(body, new(struct{}))
}

// CheckQuery fails if a request has a query parameter that is not among the known names, or has a
// parameter twice. Pass the error to service.AsError.
func CheckQuery(r *http.Request, known []string) error {
	if r.URL.RawQuery == "" {
		return nil
	}

	q := ParseQuery(r)
	for _, name := range slices.Sorted(maps.Keys(q.values)) {
		switch {
		case len(known) == 0 && r.Method == http.MethodPost:
			return BadRequestf("unknown query parameter %.64q: this route takes no query parameters, only a body", name)
		case !slices.Contains(known, name):
			return BadRequestf("unknown query parameter %s", fields.Explain(name, known))
		case len(q.values[name]) > 1:
			return BadRequestf("the query parameter %s is given %d times: send it once", name, len(q.values[name]))
		}
	}
	return q.Err
}

// CheckFields fails unless a body is empty, or one object with only the fields of the struct that
// into points to. encoding/json would accept a repeated field, and not name the right spelling of
// an unknown one. Pass the error to service.AsError.
func CheckFields(body []byte, into any) error {
	t := reflect.TypeOf(into).Elem()
	if t.Kind() != reflect.Struct {
		return nil
	}

	var known []field
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.IsExported() && !f.Anonymous && name != "-" {
			known = append(known, field{name: cmp.Or(name, f.Name), to: new(jsontext.Value)})
		}
	}
	return decodeWhole(jsontext.NewCursor(body), nil, known...)
}

// ReadBody reads a body of up to QUEEN_MAX_BODY_BYTES, and decompresses it.
func (r *Request) ReadBody(w http.ResponseWriter) ([]byte, error) { return r.server.readBody(w, r) }

// Decode reads the small body of an administrative request into a struct. It rejects unknown fields.
func (r *Request) Decode(w http.ResponseWriter, into any) error {
	body, err := r.server.readBody(w, r)
	if err != nil {
		return err
	}
	return decodeStruct(body, into)
}

// decodeStruct decodes the small body of an administrative request. Every error is an *Error.
func decodeStruct(body []byte, into any) error {
	if len(body) > maxChangeBody {
		return badBodyAt(maxChangeBody, "too long")
	}
	if err := CheckFields(body, into); err != nil {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.DisallowUnknownFields() // for nested objects
	return asBadBody(decoder.Decode(into))
}
