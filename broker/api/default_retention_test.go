package api

import (
	"encoding/json"
	"fmt"
	"testing"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
)

// pythonCreate has the options that create() of the public Python client always sends.
const pythonCreate = `"leaseTime":300,"retryLimit":3,"priority":0,"delayedProcessing":0,"windowBuffer":0,"maxSize":0,` +
	`"retentionSeconds":0,"completedRetentionSeconds":0,"encryptionEnabled":false`

func (f *fixture) setDefaultRetention(t *testing.T, d state.DefaultRetention) {
	f.run(t, 1, command.KindKV, d.Command().Append(nil))
}

// expectRetention checks retentionEnabled, retentionSeconds and retentionBytes of a queue, and that
// the queue has no option without effect.
func (f *fixture) expectRetention(t *testing.T, queue, want string) {
	t.Helper()
	detail := decodeAs[protocol.QueueDetailResponse](t, f.contains(t, 200, "GET resources/queues/"+queue, ""))
	var o struct {
		RetentionEnabled                 bool
		RetentionSeconds, RetentionBytes int64
	}
	if err := json.Unmarshal(detail.Options, &o); err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(o.RetentionEnabled, o.RetentionSeconds, o.RetentionBytes)
	if got != want || len(detail.Warnings) > 0 {
		t.Errorf("%s: retention %s, want %s; warnings %q", queue, got, want, detail.Warnings)
	}
}

func TestOnlyNewQueuesGetTheDefaultRetention(t *testing.T) {
	f := newFixture(t, nil)
	push := func(queue string) {
		f.contains(t, 201, "POST push", `{"items":[{"queue":"`+queue+`","payload":1}]}`)
	}
	push("old")
	f.setDefaultRetention(t, state.DefaultRetention{Seconds: 600, Bytes: 9000})

	push("old")
	f.contains(t, 200, "POST configure", `{"queue":"old","options":{`+pythonCreate+`}}`)
	f.contains(t, 200, "POST configure", `{"queue":"old","mode":"replace"}`)
	f.expectRetention(t, "old", "false 0 0")

	push("pushed")
	f.contains(t, 204, "GET pop/queue/popped", "")
	f.contains(t, 200, "POST transaction",
		`{"operations":[{"type":"push","items":[{"queue":"transacted","payload":1}]}]}`)
	f.contains(t, 200, "POST timers",
		`{"operations":[{"op":"schedule","queue":"timed","timerKey":"k","txn":"t","delayMs":1000,"payload":"MQ=="}]}`)
	f.setDefaultRetention(t, state.DefaultRetention{})
	for _, queue := range []string{"pushed", "popped", "transacted", "timed"} {
		f.expectRetention(t, queue, "true 600 9000")
	}
	push("late")
	f.expectRetention(t, "late", "false 0 0")
}

func TestOptionsOfANewQueueWinOverTheDefaultRetention(t *testing.T) {
	f := newFixture(t, nil)
	f.setDefaultRetention(t, state.DefaultRetention{Seconds: 600, Bytes: 9000})

	for i, c := range []struct{ fields, want string }{
		{fields: `"strict":true`, want: "true 600 9000"},
		{fields: `"strict":true,"mode":"replace"`, want: "true 600 9000"},
		{fields: `"strict":true,"retentionSeconds":5`, want: "true 5 9000"},
		{fields: `"strict":true,"retentionEnabled":true`, want: "true 600 9000"},
		{fields: `"strict":true,"retentionEnabled":false`, want: "false 0 0"},
		{fields: `"strict":true,"retentionSeconds":0,"retentionBytes":null`, want: "false 0 0"},
		{fields: `"retentionSeconds":0`, want: "true 0 9000"},
		{fields: pythonCreate, want: "true 0 9000"},
		{fields: pythonCreate + `,"mode":"replace"`, want: "true 0 9000"},
		{fields: pythonCreate + `,"retentionEnabled":false`, want: "false 0 0"},
	} {
		queue := fmt.Sprint("q", i)
		for range 2 { // an application sends the same request at each start
			f.contains(t, 200, "POST configure", `{"queue":"`+queue+`",`+c.fields+`}`)
			f.expectRetention(t, queue, c.want)
		}
	}

	f.contains(t, 200, "POST configure", `{"queue":"python",`+pythonCreate+`}`,
		"retentionSeconds=0 replaces the default of 600")
	f.contains(t, 400, "POST configure", `{"queue":"slow","strict":true,"delayedProcessing":600}`,
		"delays messages until retentionSeconds=600", "retentionSeconds=600 is the default for new queues")
	f.contains(t, 200, "POST configure", `{"queue":"slow","strict":true,"delayedProcessing":600,"retentionSeconds":0}`)
}

// A node may have a leader while it still registers its sink or stores the default retention.
func TestNodeThatIsStartingDoesNotBlameTheLeader(t *testing.T) {
	f := newFixture(t, func(o *options) { o.Ready = make(chan struct{}) })
	f.contains(t, 503, "POST push", `{"items":[{"queue":"q","payload":1}]}`, `"no_leader"`, "still starting")
}
