package kv

import (
	"strings"

	"queen/stages/record"
)

// Validate returns why a batch must not become a command, or nil. Values must be compact JSON
// already.
func Validate(ops []Op) error {
	if err := validate(ops); err != nil {
		return err
	}
	return nil
}

func validate(ops []Op) *Error {
	if len(ops) > MaxOps {
		return badRequest(TooManyOps, "%d operations, at most %d", len(ops), MaxOps)
	}

	type qualifiedKey struct{ ns, key string }
	written := make(map[qualifiedKey]int)
	keys := 0
	for i := range ops {
		op := &ops[i]
		if err := validateOp(op); err != nil {
			return err.withIndex(i)
		}
		keys += len(op.Keys)
		if keys > MaxKeys {
			return badRequest(TooManyKeys, "more than %d keys", MaxKeys).withIndex(i)
		}

		if !op.Kind.Writes() {
			continue
		}
		key := qualifiedKey{ns: op.NS, key: op.Key}
		if first, duplicate := written[key]; duplicate {
			return badRequest(DuplicateKey, "operation %d writes the same key", first).withIndex(i)
		}
		written[key] = i
	}
	return nil
}

func validateOp(op *Op) *Error {
	if op.Kind < Get || op.Kind > Check {
		return badRequest(UnknownOp, "unknown operation %d", op.Kind)
	}
	if !validNamespace(op.NS) {
		return badRequest(BadNamespace, "the namespace must match ^[a-z0-9][a-z0-9._-]{0,63}$")
	}
	if err := validateKeys(op); err != nil {
		return err
	}
	if err := validateExpect(op); err != nil {
		return err
	}

	if op.Kind.Expires() {
		if err := validateExpiry(op); err != nil {
			return err
		}
	}
	if op.Kind == Put || op.Kind == PutIfAbsent {
		if len(op.Value) > MaxValue {
			return &Error{Code: CodeTooLarge, Reason: ValueTooLarge,
				Detail: "the value is larger than 65536 bytes of compact JSON"}
		}
		if len(op.Value) == 0 {
			return badRequest(BadBody, "value is missing")
		}
	}
	if op.Kind == Incr && op.Min != nil && op.Max != nil && *op.Min > *op.Max {
		return badRequest(BadBody, "min is above max")
	}
	return nil
}

func validateKeys(op *Op) *Error {
	switch op.Kind {
	case GetMany:
		for _, key := range op.Keys {
			if err := validateKey(key); err != nil {
				return err
			}
		}
		return nil
	case GetPrefix:
		if op.Key == "" {
			return badRequest(PrefixRequired, "prefix is missing or empty")
		}
		if op.Limit < 1 || op.Limit > MaxLimit {
			return badRequest(BadBody, "limit is not between 1 and %d", MaxLimit)
		}
	}
	return validateKey(op.Key)
}

func validateKey(key string) *Error {
	switch {
	case key == "":
		return badRequest(BadKey, "the key is missing or empty")
	case len(key) > MaxKey:
		return badRequest(BadKey, "the key has %d bytes, at most %d", len(key), MaxKey)
	case strings.IndexByte(key, 0) >= 0:
		return badRequest(BadKey, "the key holds a NUL byte")
	}
	return nil
}

func validateExpect(op *Op) *Error {
	switch {
	case op.Kind == Check && op.Expect == nil:
		return badRequest(BadExpect, "check needs expect")
	case op.Expect == nil, op.Kind == Put, op.Kind == Delete, op.Kind == Check:
		return nil
	}
	return badRequest(BadExpect, "%v takes no expect", op.Kind)
}

func validateExpiry(op *Op) *Error {
	switch {
	case op.Forever && op.TTL != 0:
		return badRequest(BadTTL, "ttlSeconds and forever are mutually exclusive")
	case op.Forever:
		return nil
	case op.TTL == 0:
		return badRequest(ExpiryNotSpecified, "give ttlSeconds or forever:true")
	case op.TTL < 0 || op.TTL > MaxTTL*record.Micros(1_000_000):
		return badRequest(BadTTL, "ttlSeconds is not between 1 and %d", MaxTTL)
	}
	return nil
}

// validNamespace reports whether a name matches ^[a-z0-9][a-z0-9._-]{0,63}$.
func validNamespace(ns string) bool {
	if ns == "" || len(ns) > MaxNamespace {
		return false
	}
	for i := range len(ns) {
		c := ns[i]
		word := (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9')
		if !word && (i == 0 || (c != '.' && c != '_' && c != '-')) {
			return false
		}
	}
	return true
}
