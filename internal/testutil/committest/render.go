package committest

import (
	"fmt"
	"strings"

	"queen/stages/sinkapi"
)

// render formats a batch and its response, with one line per operation. Each key is shortened to
// the part after its last colon.
func render(ops []sinkapi.Op, results []sinkapi.Result, conflict *sinkapi.Conflict, err error) string {
	var b strings.Builder
	for i, op := range ops {
		if i > 0 {
			b.WriteString("\n   ")
		} else {
			b.WriteString("kv ")
		}
		b.WriteString(renderOp(op))
		if results != nil {
			b.WriteString(renderResult(op, results[i]))
		}
	}

	switch {
	case err != nil:
		fmt.Fprintf(&b, "\n   => error: %v", err)
	case conflict != nil:
		fmt.Fprintf(&b, "\n   => lost at %d: %s, version %d", conflict.Index, conflict.Reason, conflict.Version)
	}
	return b.String()
}

func lastSegment(key string) string { return key[strings.LastIndexByte(key, ':')+1:] }

func renderOp(op sinkapi.Op) string {
	var b strings.Builder
	b.WriteString(string(op.Kind))
	if op.Kind == sinkapi.OpGetMany {
		for _, k := range op.Keys {
			b.WriteString(" " + lastSegment(k))
		}
		return b.String()
	}

	b.WriteString(" " + lastSegment(op.Key))
	if op.Expect != nil {
		fmt.Fprintf(&b, " expect=%d", *op.Expect)
	}
	if op.Required {
		b.WriteString(" required")
	}
	if op.TTL > 0 {
		fmt.Fprintf(&b, " ttl=%s", op.TTL)
	}
	if len(op.Value) > 0 {
		b.WriteString(" " + string(op.Value))
	}
	return b.String()
}

func renderResult(op sinkapi.Op, r sinkapi.Result) string {
	switch op.Kind {
	case sinkapi.OpGet:
		if !r.Found {
			return " -> none"
		}
		return fmt.Sprintf(" -> %s @%d", r.Entry.Value, r.Entry.Version)
	case sinkapi.OpGetMany, sinkapi.OpGetPrefix:
		var b strings.Builder
		b.WriteString(" ->")
		for _, entry := range r.Entries {
			fmt.Fprintf(&b, " %s@%d", lastSegment(entry.Key), entry.Version)
		}
		if len(r.Entries) == 0 {
			b.WriteString(" none")
		}
		return b.String()
	}

	if r.Applied {
		return fmt.Sprintf(" -> @%d", r.Entry.Version)
	}
	return fmt.Sprintf(" -> not applied: %s, now @%d", r.Reason, r.Entry.Version)
}
