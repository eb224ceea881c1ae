package api

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/base/jsontext"
)

// kvTimeout is how long a batch of KV operations may wait for its command to be applied.
const kvTimeout = 30 * time.Second

// handleKVBatch serves POST /api/v1/kv. A failed precondition is a 200, because the status
// describes the call and not its operations.
func (s *server) handleKVBatch(w http.ResponseWriter, r *Request, _ []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}

	// Scan the body first, because Scan reports the byte offset of a syntax error.
	if _, err := jsontext.Scan(body); err != nil {
		return kvBadBody(err.Error())
	}
	ops, err := kv.ParseBatch(body)
	if err != nil {
		return fromKVError(err)
	}

	outcome := &kv.Outcome{}
	if len(ops) > 0 {
		if outcome, err = s.runKV(r, ops); err != nil {
			return err
		}
	}
	if outcome.Conflict != nil {
		WriteRawJSON(w, http.StatusOK, appendConflict(nil, outcome.Conflict))
		return nil
	}

	out := s.newStream(w, r, http.StatusOK)
	out.buf = append(out.buf, `{"results":[`...)
	for i := range outcome.Results {
		if i > 0 {
			out.buf = append(out.buf, ',')
		}
		out.writeResult(i, &outcome.Results[i])
		if !out.flushIfFull() {
			return nil
		}
	}

	out.buf = append(out.buf, "]}"...)
	out.finish()
	return nil
}

// maxOutcomeMemory returns an upper bound in bytes for the memory of a batch's outcome.
func maxOutcomeMemory(ops []kv.Op) (size int) {
	const maxDocument = kv.MaxKey + kv.MaxValue
	entries := 0
	for i := range ops {
		switch op := &ops[i]; {
		case op.Kind.MultiKey():
			entries += op.Limit + len(op.Keys)
		case op.Kind == kv.Put && op.Expect == nil: // such a put cannot fail, and returns its own value
			size += len(op.Value)
		default:
			size += kv.MaxValue
		}
	}
	return size + min(entries*maxDocument, kv.MaxRead+maxDocument) + (len(ops)+entries)*documentMemory
}

// outcomeMemory returns the memory of an outcome in bytes.
func outcomeMemory(outcome *kv.Outcome) (size int) {
	if outcome.Conflict != nil {
		return len(outcome.Conflict.Value)
	}
	for i := range outcome.Results {
		r := &outcome.Results[i]
		size += documentMemory + len(r.Value) + len(r.Entry.Value)
		for _, entry := range r.Entries {
			size += documentMemory + len(entry.Key) + len(entry.Value)
		}
	}
	return size
}

// runKV proposes a batch and waits until it is applied. Reads go through the log too, which makes
// them linearizable.
func (s *server) runKV(r *Request, ops []kv.Op) (*kv.Outcome, error) {
	if err := s.admitKV(r, ops); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(r.Context(), kvTimeout)
	defer cancel()
	cmd := command.KV{Tenant: r.Call.Tenant(), Ops: ops}
	scan := s.opts.Broker.State().StartLocalScan(&cmd, rand.Uint64())
	defer scan.Close()

	out, err := service.Propose[*kv.Outcome](ctx, r.Call, command.KindKV, cmd.Append(nil))
	if err == nil {
		scan.Complete(out)
		r.Call.ShrinkResponse(outcomeMemory(out))
	}
	return out, err
}

// admitKV checks that the caller may run a batch, and reserves the memory for the batch's outcome.
//
// The sink keeps its leases, intents and commit pointers in KV entries. Clients can read these
// entries but never write them, even while the sink is off. The next sink trusts these entries, and
// a moved pointer would leave a hole in the lake.
func (s *server) admitKV(r *Request, ops []kv.Op) error {
	if slices.ContainsFunc(ops, func(op kv.Op) bool { return op.Kind.Stores() }) {
		if err := r.Call.CheckStorage(r.Context()); err != nil {
			return err
		}
	}

	for i := range ops {
		switch {
		case !ops[i].Kind.Writes():
		case ops[i].NS == state.SinkNamespace:
			e := service.NewError(protocol.CodeReadOnly,
				"this namespace is written by the S3 sink and is read-only over HTTP")
			e.Reason = "kv_sink_namespace"
			return e
		case ops[i].NS == kafkastore.Namespace:
			e := service.NewError(protocol.CodeReadOnly,
				"this namespace is written by the Kafka listener and is read-only over HTTP")
			e.Reason = "kv_kafka_namespace"
			return e
		}
	}

	// Reserve the memory now, because a batch cannot be rejected once it is applied.
	return r.Call.ReserveResponse(maxOutcomeMemory(ops))
}

func (s *server) handleKVGet(w http.ResponseWriter, r *Request, params []string) error {
	return s.serveSingleKV(w, r, "get", params, nil)
}

func (s *server) handleKVPut(w http.ResponseWriter, r *Request, params []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	return s.serveSingleKV(w, r, "put", params, body)
}

func (s *server) handleKVDelete(w http.ResponseWriter, r *Request, params []string) error {
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	if len(bytes.TrimSpace(body)) == 0 {
		body = nil
	}
	return s.serveSingleKV(w, r, "delete", params, body)
}

// serveSingleKV handles the routes that have the key in the path. Such a request is one operation,
// whose other fields are in the body. The response is the result of that operation. A read returns
// the version as ETag.
func (s *server) serveSingleKV(w http.ResponseWriter, r *Request, op string, params []string, body []byte) error {
	rest, err := pathFields(body)
	if err != nil {
		return err
	}

	b := appendField([]byte("[{"), "op", op)
	b = appendField(append(b, ','), "ns", params[0])
	b = appendField(append(b, ','), "key", params[1])
	if len(rest) > 0 {
		b = append(append(b, ','), rest...)
	}
	ops, err := kv.ParseBatch(append(b, "}]"...))
	if err != nil {
		return fromKVError(err)
	}

	out, err := s.runKV(r, ops)
	if err != nil {
		return err
	}
	if out.Conflict != nil {
		WriteRawJSON(w, http.StatusOK, appendConflict(nil, out.Conflict))
		return nil
	}

	if res := &out.Results[0]; res.Found {
		w.Header().Set("ETag", `"`+strconv.FormatUint(res.Entry.Version, 10)+`"`)
	}
	resp := s.newStream(w, r, http.StatusOK)
	resp.writeResult(0, &out.Results[0])
	resp.finish()
	return nil
}

// pathFields returns the text between the braces of the body. It rejects fields that the path
// sets already.
func pathFields(body []byte) ([]byte, error) {
	if body == nil {
		return nil, nil
	}

	c := jsontext.NewCursor(body)
	reserved := ""
	err := c.Object(func(name jsontext.Name) error {
		for _, f := range []string{"op", "ns", "namespace", "key"} {
			if name.Is(f) {
				reserved = f
			}
		}
		_, err := c.Value()
		return err
	})
	if err == nil {
		err = c.End()
	}
	if err != nil {
		return nil, kvBadBody(err.Error())
	}

	if reserved != "" {
		return nil, fromKVError(&kv.Error{
			Code:   kv.CodeBadRequest,
			Reason: kv.FieldInPath,
			Detail: reserved + " is in the path and can't be in the body",
		})
	}

	inner := bytes.Trim(body, " \t\r\n")
	return bytes.Trim(inner[1:len(inner)-1], " \t\r\n"), nil
}

func kvBadBody(detail string) error {
	return fromKVError(&kv.Error{
		Code:   kv.CodeBadRequest,
		Reason: kv.BadBody,
		Detail: detail,
	})
}

// fromKVError converts a *kv.Error to an *Error.
func fromKVError(err error) error {
	var e *kv.Error
	if !errors.As(err, &e) {
		return err
	}
	return &service.Error{Code: protocol.Code(e.Code), Text: e.Detail, Reason: e.Reason}
}

// withKVCode maps a general error to the codes of the KV routes. An unknown outcome is reported as
// a timeout.
func withKVCode(e *service.Error) *service.Error {
	reason := "kv_retry"
	switch e.Code {
	case protocol.CodeNoLeader:
		reason = "kv_no_leader"
	case protocol.CodeTimeout, protocol.CodeOutcomeUnknown:
		reason = "kv_timeout"
	case protocol.CodeInternal:
		return &service.Error{Code: protocol.CodeKVError, Text: e.Text, Reason: "kv_error"}
	case protocol.CodeBadRequest, protocol.CodeMethod, protocol.CodeNoRoute:
		return &service.Error{Code: protocol.CodeKVBadRequest, Text: e.Text, Reason: kv.BadKey}
	case protocol.CodeStorageFull, protocol.CodeOverloaded, protocol.CodeEncoding, protocol.CodeBodyTimeout:
		return &service.Error{Code: e.Code, Text: e.Text, Reason: string(e.Code)}
	case protocol.CodeBadBody:
		return service.AsError(kvBadBody(e.Text))
	}
	return &service.Error{Code: protocol.CodeKVUnavailable, Text: e.Text, Reason: reason}
}
