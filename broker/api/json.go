package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// WriteJSON writes resp as a complete response. If it returns an error, it has written nothing.
func WriteJSON(w http.ResponseWriter, status int, resp any) error {
	body, err := AppendJSON(nil, resp)
	if err != nil {
		return err
	}
	WriteRawJSON(w, status, body)
	return nil
}

// AppendJSON appends the encoding of v, without HTML escaping or a trailing newline.
func AppendJSON(b []byte, v any) ([]byte, error) {
	buf := bytes.NewBuffer(b)
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return b, fmt.Errorf("encode response: %w", err)
	}
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n")), nil
}

// WriteRawJSON writes an encoded body as a complete response. Write errors mean that the client has
// disconnected, which the HTTP server handles.
func WriteRawJSON(w http.ResponseWriter, status int, body []byte) {
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	w.Write(body)
}

// appendTimestamp appends a timestamp as a quoted string, such as "2026-10-02T10:00:00.123456Z".
func appendTimestamp(b []byte, t record.Micros) []byte {
	b = append(b, '"')
	b = time.UnixMicro(int64(t)).UTC().AppendFormat(b, "2006-01-02T15:04:05.000000Z")
	return append(b, '"')
}

// appendKVTimestamp appends a timestamp as a quoted string, such as
// "2026-10-02T10:00:00.1234+00:00". The fraction has no trailing zeros, and is left out if it is
// zero.
func appendKVTimestamp(b []byte, t record.Micros) []byte {
	b = append(b, '"')
	b = time.UnixMicro(int64(t)).UTC().AppendFormat(b, "2006-01-02T15:04:05.999999")
	return append(b, `+00:00"`...)
}

// appendField appends "name":"value".
func appendField(b []byte, name, value string) []byte {
	b = jsontext.AppendQuoted(b, name)
	return jsontext.AppendQuoted(append(b, ':'), value)
}

func appendBool(b []byte, v bool) []byte { return strconv.AppendBool(b, v) }

func appendInt(b []byte, n int64) []byte { return strconv.AppendInt(b, n, 10) }
