package api

import (
	"encoding/base64"
	"strings"
	"testing"
)

// Whitespace around a payload is not stored, but it has to be decompressed.
func TestCompressedTimerPayloadsShareTheBodyLimit(t *testing.T) {
	f := newFixture(t, func(o *options) { o.MaxBody = 100_000 })
	payload := base64.StdEncoding.EncodeToString(compress(t, "zstd", []byte("1"+strings.Repeat(" ", 40_000))))
	timer := `{"op":"schedule","queue":"q","timerKey":"#","delayMs":1,"payloadZstd":true,"payload":"` + payload + `"}`
	f.contains(t, 200, "POST timers", `{"operations":[`+repeatJSON(2, timer)+`]}`)
	f.contains(t, 413, "POST timers", `{"operations":[`+repeatJSON(3, timer)+`]}`, "QUEEN_MAX_BODY_BYTES")
}
