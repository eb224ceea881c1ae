package api

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"queen/stages/sinkapi"
)

// TestIneffectiveOptionsAreLogged checks that an option without effect is logged each time it is
// set to a non-default value. For encryption, the warning states the consequence.
func TestIneffectiveOptionsAreLogged(t *testing.T) {
	for options, want := range map[string][]string{
		`{}`: nil,
		`{"leaseTime":300,"retentionEnabled":false,"encryptionEnabled":false,"retentionSinkHold":""}`: nil, // defaults
		`{"leaseTime":null}`:        nil,
		`{"dedupWindowSeconds":60}`: nil, // has an effect
		`{"minPopWaitTime":-5}`:     nil, // clamped to the default
		`{"encryptionEnabled":true}`: {"encryptionEnabled: encryptionEnabled is on and this node has no " +
			"QUEEN_ENCRYPTION_KEY: payloads are stored unencrypted"},
		`{"retentionEnabled":true,"retentionSeconds":60,"completedRetentionSeconds":5,"maxWaitTimeSeconds":7}`: nil,
		`{"completedRetentionSeconds":5}`: {
			"completedRetentionSeconds: stored; has no effect until retentionEnabled is set"},
		`{"retentionSinkHold":"lake","leaseTime":30,"priority":2}`: {
			"priority: stored; has no effect in this version"},
		`{"retentionSecond":60,"maxQueueSize":0,"task":"t"}`: {"retentionSecond: ignoring unknown queue option"},
	} {
		var lines bytes.Buffer
		f := newFixture(t, func(o *Options) { o.Log = zerolog.New(&lines).Level(zerolog.WarnLevel) })
		for range 2 {
			f.expect(t, http.StatusOK, "POST", "/api/v1/configure", `{"queue":"orders","options":`+options+`}`)
		}
		var all strings.Builder
		for range 2 {
			for _, line := range want {
				option, text, _ := strings.Cut(line, ": ")
				fmt.Fprintf(&all, `{"level":"warn","client":"192.0.2.1:1234","queue":"orders","option":%q,"message":%q}`+"\n", option, text)
			}
		}
		if lines.String() != all.String() {
			t.Errorf("%s:\n%swant\n%s", options, lines.String(), all.String())
		}
	}
}

func TestQueueChangesAreLogged(t *testing.T) {
	var lines bytes.Buffer
	var broker *fakeBroker
	f := newFixture(t, func(o *Options) {
		o.Log = zerolog.New(&lines).Level(zerolog.InfoLevel)
		broker = o.Broker.(*fakeBroker)
	})
	check := func(method, path, body, want string) {
		t.Helper()
		lines.Reset()
		f.do(method, path, []byte(body))
		if got := lines.String(); !strings.Contains(got, want) {
			t.Errorf("%s %s logged %q, want %q", method, path, got, want)
		}
	}
	const queue = "/api/v1/resources/queues/q"
	check("POST", "/api/v1/configure", `{"queue":"q","options":{"retentionSeconds":60}}`,
		`"queue":"q","options":{"retentionSeconds":60},"message":"queue configured"`)
	check("DELETE", queue, "", `"queue":"q","message":"queue deleted"`)
	check("DELETE", queue, "", "administrative request")
	if strings.Contains(lines.String(), "queue deleted") {
		t.Errorf("deleting a missing queue logged %q", &lines)
	}
	broker.proposeErr = sinkapi.ErrOutcomeUnknown
	check("DELETE", queue, "", "queue may have been deleted")
	check("POST", "/api/v1/configure", `{"queue":"q"}`, "queue may have been configured")
}
