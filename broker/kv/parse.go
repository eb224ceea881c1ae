package kv

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"queen/internal/jsontext"
	"queen/internal/record"
)

// ParseBatch parses the HTTP form of a batch: {"operations":[...]} or just the list. The error is
// always an *Error.
func ParseBatch(body []byte) ([]Op, error) {
	list, fault := operations(body)
	if fault != nil {
		return nil, fault
	}
	ops := make([]Op, len(list))
	for i, raw := range list {
		if fault := parseOp(raw, &ops[i]); fault != nil {
			return nil, fault.at(i)
		}
	}
	if fault := validate(ops); fault != nil {
		return nil, fault
	}
	return ops, nil
}

// operations returns the operations in a body, not decoded yet.
func operations(body []byte) ([]json.RawMessage, *Error) {
	if at := invalidUTF8(body); at >= 0 {
		return nil, refuse(BadBody, "byte %d: not UTF-8", at)
	}
	if !json.Valid(body) {
		var syntax *json.SyntaxError
		err := json.Unmarshal(body, new(any))
		if errors.As(err, &syntax) {
			return nil, refuse(BadBody, "byte %d: %v", syntax.Offset, err)
		}
		return nil, refuse(BadBody, "not JSON")
	}
	all := body
	if members := membersOf(body, "operations"); members != nil {
		all = members["operations"]
	}
	list, n, ok := elements(all, MaxOps)
	if !ok {
		return nil, refuse(BadBody, `a body is {"operations":[...]} or a list of operations`)
	}
	if n > MaxOps {
		return nil, refuse(TooManyOps, "%d operations, at most %d", n, MaxOps)
	}
	return list, nil
}

// membersOf returns the members of an object that have one of these names. If a name occurs several
// times, the last one counts. The result is nil if the text, which must be valid JSON, is not an
// object. Other members are skipped without decoding: a body with millions of them would take fifty
// times its size in memory.
func membersOf(text []byte, names ...string) map[string]json.RawMessage {
	c := jsontext.NewCursor(text)
	if kind, _ := c.Peek(); kind != jsontext.Object {
		return nil
	}
	out := make(map[string]json.RawMessage)
	err := c.Object(func(name jsontext.Name) error {
		v, err := c.Value()
		text, ok := name.Text() // decoded only once, because it may have escapes
		if i := slices.IndexFunc(names, func(n string) bool { return ok && n == string(text) }); i >= 0 {
			out[names[i]] = v.Text
		}
		return err
	})
	if err != nil {
		return nil
	}
	return out
}

// elements returns the first elements of a list, at most this many, and the length of the list. ok
// is false if the text, which must be valid JSON, is not a list. The other elements are skipped as
// in membersOf.
func elements(text []byte, most int) (list []json.RawMessage, n int, ok bool) {
	c := jsontext.NewCursor(text)
	if kind, _ := c.Peek(); kind != jsontext.Array {
		return nil, 0, false
	}
	err := c.Array(func(int) error {
		v, err := c.Value()
		if n++; n <= most {
			list = append(list, v.Text)
		}
		return err
	})
	return list, n, err == nil
}

// invalidUTF8 returns the index of the first byte that is not UTF-8, or -1.
func invalidUTF8(b []byte) int {
	for i := 0; i < len(b); {
		if b[i] < utf8.RuneSelf {
			i++
			continue
		}
		r, n := utf8.DecodeRune(b[i:])
		if r == utf8.RuneError && n == 1 {
			return i
		}
		i += n
	}
	return -1
}

// fields holds the members of an operation while it is parsed. The first error is kept. A member
// that is null counts as missing, except value.
type fields struct {
	m     map[string]json.RawMessage
	fault *Error
}

func parseOp(raw json.RawMessage, op *Op) *Error {
	tenant := []string{"tenant", "tenantId", "tenant_id"}
	f := fields{
		m: membersOf(raw, append(tenant, "op", "ns", "key", "keys", "prefix", "after", "keysOnly", "limit", "required",
			"expect", "ttlSeconds", "forever",
			"value", "delta", "min", "max")...),
	}
	if f.m == nil {
		return refuse(BadBody, "an operation is a JSON object")
	}
	for _, name := range tenant {
		if _, given := f.m[name]; given {
			return refuse(TenantNotAnInput, "%s can't be named in an operation", name)
		}
	}
	var name string
	f.read("op", UnknownOp, "a string", &name)
	kind, ok := KindOf(name)
	if !ok {
		return refuse(UnknownOp, "unknown operation %q", name)
	}
	op.Kind = kind
	f.read("ns", BadNamespace, "a string", &op.NS)
	switch kind {
	case GetMany:
		if _, n, _ := elements(f.m["keys"], 0); n > MaxKeys {
			return refuse(TooManyKeys, "more than %d keys", MaxKeys)
		}
		f.read("keys", BadBody, "a list of strings", &op.Keys)
		if f.fault == nil && f.missing("keys") {
			return refuse(BadBody, "keys is missing")
		}
	case GetPrefix:
		f.read("prefix", PrefixRequired, "a string", &op.Key)
		f.read("after", BadBody, "a string", &op.After)
		f.read("keysOnly", BadBody, "a boolean", &op.KeysOnly)
		f.limit(op)
	default:
		f.read("key", BadKey, "a string", &op.Key)
	}
	f.write(op)
	if f.fault == nil {
		f.storeKeys(op)
	}
	return f.fault
}

// write parses the members that only writes and checks have.
func (f *fields) write(op *Op) {
	if op.Kind == Get || op.Kind.Multi() {
		return
	}
	f.read("required", BadBody, "a boolean", &op.Required)
	f.read("expect", BadExpect, "an integer from 0", &op.Expect)
	if op.Kind.Expires() {
		f.expiry(op)
	}
	switch op.Kind {
	case Put, PutIfAbsent:
		f.value(op)
	case Incr:
		f.read("delta", BadBody, "an integer", &op.Delta)
		f.read("min", BadBody, "an integer", &op.Min)
		f.read("max", BadBody, "an integer", &op.Max)
		if f.missing("delta") {
			f.fail(refuse(BadBody, "delta is missing"))
		}
	}
}

// read decodes a member into a pointer. A member of the wrong type is refused with this reason.
func (f *fields) read(name, reason, what string, into any) {
	if f.missing(name) {
		return
	}
	switch raw := f.m[name]; {
	case json.Unmarshal(raw, into) != nil:
		f.fail(refuse(reason, "%s is not %s", name, what))
	case halfPair(raw): // the decoder replaces each with U+FFFD, which would make two different names equal
		f.fail(refuse(reason, "%s holds half a surrogate pair", name))
	}
}

// halfPair says whether JSON text has an escape for half of a surrogate pair, which has no UTF-8
// form.
func halfPair(raw []byte) bool {
	for i := 0; i < len(raw); i++ {
		if raw[i] != '\\' {
			continue
		}
		i++ // skip the escaped character
		first := escaped(raw[i-1:])
		if !utf16.IsSurrogate(first) {
			continue
		}
		if utf16.DecodeRune(first, escaped(raw[i+5:])) == utf8.RuneError {
			return true
		}
		i += 10
	}
	return false
}

// escaped returns the code unit of an escape \\uXXXX at the start of valid JSON text, or -1.
func escaped(raw []byte) rune {
	if len(raw) < 6 || raw[0] != '\\' || raw[1] != 'u' {
		return -1
	}
	n, err := strconv.ParseUint(string(raw[2:6]), 16, 16)
	if err != nil {
		return -1
	}
	return rune(n)
}

func (f *fields) missing(name string) bool {
	raw, given := f.m[name]
	return !given || string(raw) == "null"
}

func (f *fields) fail(e *Error) {
	if f.fault == nil {
		f.fault = e
	}
}

// limit parses the limit of a getPrefix. A value out of range is clamped, not refused.
func (f *fields) limit(op *Op) {
	limit := int64(DefaultLimit)
	f.read("limit", BadBody, "an integer", &limit)
	op.Limit = int(min(max(limit, 1), MaxLimit))
}

// expiry parses ttlSeconds and forever.
func (f *fields) expiry(op *Op) {
	f.read("forever", BadTTL, "a boolean", &op.Forever)
	if f.missing("ttlSeconds") {
		return
	}
	var seconds int64
	f.read("ttlSeconds", BadTTL, "an integer", &seconds)
	if f.fault == nil && (seconds < 1 || seconds > MaxTTL) {
		f.fail(refuse(BadTTL, "ttlSeconds is not 1 to %d", int64(MaxTTL)))
		return
	}
	op.TTL = record.Micros(seconds) * 1_000_000
}

// value keeps the producer's text, without whitespace between tokens.
func (f *fields) value(op *Op) {
	raw, given := f.m["value"]
	if !given {
		f.fail(refuse(BadBody, "value is missing"))
		return
	}
	var text bytes.Buffer
	if err := json.Compact(&text, raw); err != nil {
		f.fail(refuse(BadBody, "value: %v", err))
		return
	}
	op.Value = text.Bytes()
}

// storeKeys checks the limit on the combined length of tenant, namespace and key.
func (f *fields) storeKeys(op *Op) {
	const tenantText = 36
	longest := len(op.Key)
	for _, key := range op.Keys {
		longest = max(longest, len(key))
	}
	if n := tenantText + len(op.NS) + longest; n > MaxStoreKey && longest <= MaxKey {
		f.fail(refuse(BadKey, "tenant, namespace and key have %d bytes together, at most %d", n, MaxStoreKey))
	}
}
