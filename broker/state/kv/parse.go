package kv

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"queen/internal/base/fields"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// ParseBatch parses the HTTP form of a batch: {"operations":[...]} or just the list. The error is
// always an *Error.
func ParseBatch(body []byte) ([]Op, error) {
	list, err := splitOperations(body)
	if err != nil {
		return nil, err
	}

	ops := make([]Op, len(list))
	for i, raw := range list {
		if err := parseOp(raw, &ops[i]); err != nil {
			return nil, err.withIndex(i)
		}
	}
	if err := validate(ops); err != nil {
		return nil, err
	}
	return ops, nil
}

// splitOperations returns the operations in a body, not decoded yet.
func splitOperations(body []byte) ([]json.RawMessage, *Error) {
	if at := indexInvalidUTF8(body); at >= 0 {
		return nil, badRequest(BadBody, "byte %d: not UTF-8", at)
	}
	if !json.Valid(body) {
		var syntax *json.SyntaxError
		err := json.Unmarshal(body, new(any))
		if errors.As(err, &syntax) {
			return nil, badRequest(BadBody, "byte %d: %v", syntax.Offset, err)
		}
		return nil, badRequest(BadBody, "not JSON")
	}

	all := body
	c := jsontext.NewCursor(body)
	if kind, _ := c.Peek(); kind == jsontext.Object {
		set := fields.Set{Known: []string{"operations"}}
		top, err := set.Values(c)
		if err != nil {
			return nil, badRequest(BadBody, "%v", err)
		}
		all = top["operations"].Text
	}

	list, n, ok := arrayElements(all, MaxOps)
	if !ok {
		return nil, badRequest(BadBody, `a body is {"operations":[...]} or a list of operations`)
	}
	if n > MaxOps {
		return nil, badRequest(TooManyOps, "%d operations, at most %d", n, MaxOps)
	}
	return list, nil
}

// objectFields returns the fields of an object that have one of these names. If a name occurs
// several times, the last occurrence counts. The result is nil if the text, which must be valid
// JSON, is not an object. Other fields are skipped, because decoding a body with millions of
// fields would take fifty times its size in memory.
func objectFields(text []byte, names ...string) map[string]json.RawMessage {
	c := jsontext.NewCursor(text)
	if kind, _ := c.Peek(); kind != jsontext.Object {
		return nil
	}

	out := make(map[string]json.RawMessage)
	err := c.Object(func(name jsontext.Name) error {
		v, err := c.Value()
		text, ok := name.Text() // decode the name only once, because unescaping it is slow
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

// arrayElements returns the first limit elements of a list, and the length n of the whole list. The
// other elements are skipped without being decoded. The text must be valid JSON, and ok is false if
// it is not a list.
func arrayElements(text []byte, limit int) (list []json.RawMessage, n int, ok bool) {
	c := jsontext.NewCursor(text)
	if kind, _ := c.Peek(); kind != jsontext.Array {
		return nil, 0, false
	}
	err := c.Array(func(int) error {
		v, err := c.Value()
		n++
		if n <= limit {
			list = append(list, v.Text)
		}
		return err
	})
	return list, n, err == nil
}

// indexInvalidUTF8 returns the index of the first byte that is not UTF-8, or -1.
func indexInvalidUTF8(b []byte) int {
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

// opParser holds the fields of an operation while it is parsed. The first error is kept. A field
// that is null counts as missing, except for the field "value".
type opParser struct {
	fields map[string]json.RawMessage
	err    *Error
}

func parseOp(raw json.RawMessage, op *Op) *Error {
	tenant := []string{"tenant", "tenantId", "tenant_id"}
	p := opParser{fields: objectFields(raw, append(tenant, "op")...)}
	if p.fields == nil {
		return badRequest(BadBody, "an operation is a JSON object")
	}
	for _, name := range tenant {
		if _, given := p.fields[name]; given {
			return badRequest(TenantNotAnInput, "%s can't be named in an operation", name)
		}
	}

	var name string
	p.decodeField("op", UnknownOp, "a string", &name)
	kind, ok := KindOf(name)
	if !ok {
		return badRequest(UnknownOp, "unknown operation %.32q", name)
	}
	op.Kind = kind
	if err, ok := errors.AsType[*jsontext.Error](p.readFields(raw, kind)); ok {
		return badRequest(BadBody, "%s: %s", kind, err.Reason) // the offset is not one of the body
	}

	p.decodeField("ns", BadNamespace, "a string", &op.NS)
	switch kind {
	case GetMany:
		if _, n, _ := arrayElements(p.fields["keys"], 0); n > MaxKeys {
			return badRequest(TooManyKeys, "more than %d keys", MaxKeys)
		}
		p.decodeField("keys", BadBody, "a list of strings", &op.Keys)
		if p.err == nil && p.missing("keys") {
			return badRequest(BadBody, "keys is missing")
		}
	case GetPrefix:
		p.decodeField("prefix", PrefixRequired, "a string", &op.Key)
		p.decodeField("after", BadBody, "a string", &op.After)
		p.decodeField("keysOnly", BadBody, "a boolean", &op.KeysOnly)
		p.parseLimit(op)
	default:
		p.decodeField("key", BadKey, "a string", &op.Key)
	}

	p.parseWriteFields(op)
	if p.err == nil {
		p.checkStoreKeyLen(op)
	}
	return p.err
}

// readFields rejects the fields that this kind of operation does not use. A misspelled expect would
// make a write unconditional, and a get with expect would guard nothing.
func (p *opParser) readFields(raw json.RawMessage, kind Kind) error {
	var names []string
	switch kind {
	case Get:
		names = []string{"key"}
	case GetMany:
		names = []string{"keys"}
	case GetPrefix:
		names = []string{"prefix", "after", "keysOnly", "limit"}
	case Put, PutIfAbsent:
		names = []string{"key", "value", "ttlSeconds", "forever", "expect", "required"}
	case Incr:
		names = []string{"key", "delta", "min", "max", "ttlSeconds", "forever", "expect", "required"}
	case Delete, Check:
		names = []string{"key", "expect", "required"}
	}

	set := fields.Set{Known: append(names, "op", "ns"), Ignored: []string{"forever"}}
	values, err := set.Values(jsontext.NewCursor(raw))
	for name, v := range values {
		p.fields[name] = v.Text
	}
	return err
}

// parseWriteFields parses the fields that only writes and checks have.
func (p *opParser) parseWriteFields(op *Op) {
	if op.Kind == Get || op.Kind.MultiKey() {
		return
	}

	p.decodeField("required", BadBody, "a boolean", &op.Required)
	p.decodeField("expect", BadExpect, "an integer from 0", &op.Expect)
	if op.Kind.Expires() {
		p.parseExpiry(op)
	}

	switch op.Kind {
	case Put, PutIfAbsent:
		p.parseValue(op)
	case Incr:
		p.decodeField("delta", BadBody, "an integer", &op.Delta)
		p.decodeField("min", BadBody, "an integer", &op.Min)
		p.decodeField("max", BadBody, "an integer", &op.Max)
		if p.missing("delta") {
			p.fail(badRequest(BadBody, "delta is missing"))
		}
	}
}

// decodeField decodes the named field. If the field has the wrong type, the operation is rejected
// with the given reason.
func (p *opParser) decodeField(name, reason, what string, into any) {
	if p.missing(name) {
		return
	}
	switch raw := p.fields[name]; {
	case json.Unmarshal(raw, into) != nil:
		p.fail(badRequest(reason, "%s is not %s", name, what))
	// The decoder turns every lone surrogate into U+FFFD, so two different keys could become equal.
	case hasLoneSurrogate(raw):
		p.fail(badRequest(reason, "%s has an unpaired surrogate", name))
	}
}

// hasLoneSurrogate reports whether JSON text has an escape for half of a surrogate pair, which has
// no UTF-8 form.
func hasLoneSurrogate(raw []byte) bool {
	for i := 0; i < len(raw); i++ {
		if raw[i] != '\\' {
			continue
		}
		i++ // skip the escaped character
		first := decodeEscape(raw[i-1:])
		if !utf16.IsSurrogate(first) {
			continue
		}
		if utf16.DecodeRune(first, decodeEscape(raw[i+5:])) == utf8.RuneError {
			return true
		}
		i += 10
	}
	return false
}

// decodeEscape returns the UTF-16 code unit of the \uXXXX escape with which raw begins, or -1 if
// raw begins with something else.
func decodeEscape(raw []byte) rune {
	if len(raw) < 6 || raw[0] != '\\' || raw[1] != 'u' {
		return -1
	}
	n, err := strconv.ParseUint(string(raw[2:6]), 16, 16)
	if err != nil {
		return -1
	}
	return rune(n)
}

func (p *opParser) missing(name string) bool {
	raw, given := p.fields[name]
	return !given || string(raw) == "null"
}

func (p *opParser) fail(e *Error) {
	if p.err == nil {
		p.err = e
	}
}

// parseLimit parses the limit of a getPrefix. A value out of range is clamped, not rejected.
func (p *opParser) parseLimit(op *Op) {
	limit := int64(DefaultLimit)
	p.decodeField("limit", BadBody, "an integer", &limit)
	op.Limit = int(min(max(limit, 1), MaxLimit))
}

// parseExpiry parses ttlSeconds and forever.
func (p *opParser) parseExpiry(op *Op) {
	p.decodeField("forever", BadTTL, "a boolean", &op.Forever)
	if p.missing("ttlSeconds") {
		return
	}
	var seconds int64
	p.decodeField("ttlSeconds", BadTTL, "an integer", &seconds)
	if p.err == nil && (seconds < 1 || seconds > MaxTTL) {
		p.fail(badRequest(BadTTL, "ttlSeconds is not between 1 and %d", int64(MaxTTL)))
		return
	}
	op.TTL = record.Micros(seconds) * 1_000_000
}

// parseValue keeps the producer's text, without whitespace between tokens.
func (p *opParser) parseValue(op *Op) {
	raw, given := p.fields["value"]
	if !given {
		p.fail(badRequest(BadBody, "value is missing"))
		return
	}
	var text bytes.Buffer
	if err := json.Compact(&text, raw); err != nil {
		p.fail(badRequest(BadBody, "value: %v", err))
		return
	}
	op.Value = text.Bytes()
}

// checkStoreKeyLen checks the limit on the combined length of tenant, namespace and key.
func (p *opParser) checkStoreKeyLen(op *Op) {
	const tenantText = 36
	longest := len(op.Key)
	for _, key := range op.Keys {
		longest = max(longest, len(key))
	}
	if n := tenantText + len(op.NS) + longest; n > MaxStoreKey && longest <= MaxKey {
		p.fail(badRequest(BadKey, "tenant, namespace and key have %d bytes together, at most %d", n, MaxStoreKey))
	}
}
