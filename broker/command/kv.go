package command

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"queen/broker/state/kv"
	"queen/broker/wire"
	"queen/stages/record"
)

// Flags of a KV operation.
const (
	opExpect   = 1 << 0
	opRequired = 1 << 1
	opForever  = 1 << 2
	opKeysOnly = 1 << 3
	opAfter    = 1 << 4
	opMin      = 1 << 5
	opMax      = 1 << 6
)

// KV is the body of a KV command: a batch of operations of one tenant.
type KV struct {
	Tenant record.TenantID
	Ops    []kv.Op
	// Scan, unless it is 0, identifies the node that waits for the result. Only that node runs the
	// getMany and getPrefix operations (see state.LocalScan).
	Scan uint64
}

// Append appends the encoded body. The operations must be valid (kv.Validate).
func (k KV) Append(dst []byte) []byte {
	dst = slices.Grow(dst, k.size())
	dst = append(dst, k.Tenant[:]...)
	dst = binary.AppendUvarint(dst, uint64(len(k.Ops)))
	for i := range k.Ops {
		dst = appendOp(dst, &k.Ops[i])
	}
	if k.Scan != 0 {
		dst = binary.BigEndian.AppendUint64(dst, k.Scan)
	}
	return dst
}

// size estimates the length of the encoded body in bytes.
func (k KV) size() int {
	const fixed = 48 // kind, flags, lengths, numbers
	n := fixed
	for i := range k.Ops {
		n += fixed + len(k.Ops[i].NS) + len(k.Ops[i].Key) + len(k.Ops[i].Value)
	}
	return n
}

// appendOp appends one operation. It leaves out the fields that do not apply to op.Kind.
func appendOp(dst []byte, op *kv.Op) []byte {
	flags := opFlags(op) & allowedFlags(op.Kind)
	dst = append(dst, byte(op.Kind), flags)
	dst = wire.AppendString(dst, op.NS)
	dst = wire.AppendString(dst, op.Key)

	switch op.Kind {
	case kv.GetMany:
		dst = binary.AppendUvarint(dst, uint64(len(op.Keys)))
		for _, key := range op.Keys {
			dst = wire.AppendString(dst, key)
		}
	case kv.GetPrefix:
		dst = binary.AppendUvarint(dst, uint64(op.Limit))
		if op.After != nil {
			dst = wire.AppendString(dst, *op.After)
		}
	case kv.Put, kv.PutIfAbsent:
		dst = wire.AppendBytes(dst, op.Value)
	case kv.Incr:
		dst = binary.BigEndian.AppendUint64(dst, uint64(op.Delta))
		for _, bound := range []*int64{op.Min, op.Max} {
			if bound != nil {
				dst = binary.BigEndian.AppendUint64(dst, uint64(*bound))
			}
		}
	}

	if op.Kind.Expires() && !op.Forever {
		dst = binary.BigEndian.AppendUint64(dst, uint64(op.TTL))
	}
	if flags&opExpect != 0 {
		dst = binary.BigEndian.AppendUint64(dst, *op.Expect)
	}
	return dst
}

func opFlags(op *kv.Op) (flags byte) {
	for _, f := range []struct {
		set  bool
		flag byte
	}{
		{op.Expect != nil, opExpect},
		{op.Required, opRequired},
		{op.Forever, opForever},
		{op.KeysOnly, opKeysOnly},
		{op.After != nil, opAfter},
		{op.Min != nil, opMin},
		{op.Max != nil, opMax},
	} {
		if f.set {
			flags |= f.flag
		}
	}
	return flags
}

// allowedFlags returns the flags that are valid for this kind of operation.
func allowedFlags(kind kv.Kind) byte {
	switch kind {
	case kv.GetPrefix:
		return opKeysOnly | opAfter
	case kv.Put:
		return opExpect | opRequired | opForever
	case kv.PutIfAbsent:
		return opRequired | opForever
	case kv.Delete, kv.Check:
		return opExpect | opRequired
	case kv.Incr:
		return opRequired | opForever | opMin | opMax
	}
	return 0
}

// DecodeKV decodes the body of a KV command. It does not repeat the HTTP interface's checks of
// lengths and counts.
func DecodeKV(body []byte) (KV, error) {
	r := wire.NewReader(body)
	k := KV{Tenant: r.ID()}
	n := r.Count(4)
	k.Ops = make([]kv.Op, 0, min(n, kv.MaxOps))
	for range n {
		k.Ops = append(k.Ops, decodeOp(r))
	}

	if r.Len() > 0 {
		k.Scan = r.U64()
		if k.Scan == 0 {
			r.Failf("scan ID 0")
		}
	}

	if err := r.End(); err != nil {
		return KV{}, fmt.Errorf("kv body: %w", err)
	}
	return k, nil
}

func decodeOp(r *wire.Reader) kv.Op {
	op := kv.Op{Kind: kv.Kind(r.U8())}
	flags := r.U8()
	if op.Kind < kv.Get || op.Kind > kv.Check || flags&^allowedFlags(op.Kind) != 0 {
		r.Failf("unknown operation %d or flags %#x", op.Kind, flags)
		return op
	}

	op.Required = flags&opRequired != 0
	op.Forever = flags&opForever != 0
	op.KeysOnly = flags&opKeysOnly != 0
	op.NS = r.String()
	op.Key = r.String()
	if n := len(op.NS); n == 0 || n > kv.MaxNamespace {
		r.Failf("invalid namespace length %d", n)
		return op
	}

	decodeFields(r, &op, flags)
	if op.Kind.Expires() && !op.Forever {
		ttl := r.U64()
		if r.Err() == nil && (ttl == 0 || ttl > math.MaxInt64) {
			r.Failf("invalid TTL %d", ttl)
		}
		op.TTL = record.Micros(ttl)
	}

	if flags&opExpect != 0 {
		expect := r.U64()
		op.Expect = &expect
	} else if op.Kind == kv.Check {
		r.Failf("check without expect")
	}
	return op
}

// decodeFields decodes the fields between the key and the expiry.
func decodeFields(r *wire.Reader, op *kv.Op, flags byte) {
	switch op.Kind {
	case kv.GetMany:
		if op.Key != "" {
			r.Failf("getMany with a key")
		}
		for range r.Count(1) {
			op.Keys = append(op.Keys, r.String())
		}
	case kv.GetPrefix:
		limit := r.Uvarint()
		if r.Err() == nil && (limit == 0 || limit > kv.MaxLimit) {
			r.Failf("invalid limit %d", limit)
		}
		op.Limit = int(limit)
		if flags&opAfter != 0 {
			after := r.String()
			op.After = &after
		}
	case kv.Put, kv.PutIfAbsent:
		op.Value = r.Bytes()
		if r.Err() == nil && len(op.Value) == 0 {
			r.Failf("empty value")
		}
	case kv.Incr:
		op.Delta = r.I64()
		op.Min = readBound(r, flags&opMin != 0)
		op.Max = readBound(r, flags&opMax != 0)
	}
}

func readBound(r *wire.Reader, present bool) *int64 {
	if !present {
		return nil
	}
	v := r.I64()
	return &v
}
