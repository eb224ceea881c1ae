// Package protocol has the paths, bodies and error codes of Queen's HTTP API, which the servers and
// package client share. docs/reference/openapi.yaml describes the routes, and its schemas are
// derived from these types and their comments. The order of fields is part of the contract.
// Timestamps have the form "2026-10-02T10:00:00.123456Z".
//
// Two kinds of bodies are not here. Those that carry payloads (push, pop, ack, fetch and KV) are
// encoded by hand, so that a payload keeps its bytes. The console's views and the sink's report
// are declared where they are computed, in internal/console and internal/sink/status.
//
// Only the error codes are a supported API (docs/stages.md).
package protocol

import (
	"encoding/json"
	"strconv"

	"queen/internal/base/jsontext"
)

// Text is a string with arbitrary content, such as a queue name. It is encoded with the same bytes
// as in push and fetch responses. A plain string would differ, because encoding/json escapes U+2028
// and U+2029.
type Text string

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) { return jsontext.AppendQuoted(nil, string(t)), nil }

// RawJSON is valid JSON text. A nil value is encoded as null.
type RawJSON = json.RawMessage

// Decimal is a number that is encoded with exactly three decimal places.
type Decimal float64

// MarshalJSON implements json.Marshaler.
func (d Decimal) MarshalJSON() ([]byte, error) {
	return strconv.AppendFloat(nil, float64(d), 'f', 3, 64), nil
}

// MembershipErrorResponse is the body of a rejected membership request.
type MembershipErrorResponse struct {
	OK    bool   `json:"ok"`
	Code  string `json:"code"`
	Error Text   `json:"error"`
}

// ErrorResponse is the error body of most routes. Some routes omit the code.
type ErrorResponse struct {
	Error Text `json:"error"`
	Code  Code `json:"code,omitempty"`
}

// PopErrorResponse is the body of a pop with invalid parameters.
type PopErrorResponse struct {
	Success  bool  `json:"success"` // always false
	Error    Text  `json:"error"`
	Code     Code  `json:"code"`
	Messages []any `json:"messages"` // always empty
}

// KVErrorResponse is the error body of the routes of KV, timers and locks.
type KVErrorResponse struct {
	Error  Code   `json:"error"`
	Reason string `json:"reason"` // a more specific code
	Detail Text   `json:"detail"`
}

// NoRouteResponse is the error body for an unknown path.
type NoRouteResponse struct {
	Code  Code `json:"code"`
	Error Text `json:"error"`
	Path  Text `json:"path"`
}
