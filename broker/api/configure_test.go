package api

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// A strict request rejects an option that does not do what it says. Any other request stores the
// option. A warning then appears in the response, in the log and in the queue's details.
func TestIneffectiveOptionsAreRejectedOrReported(t *testing.T) {
	var lines bytes.Buffer
	f := newFixture(t, func(o *options) { o.Log = zerolog.New(&lines).Level(zerolog.WarnLevel) })
	const day = `"retentionEnabled":true,"retentionSeconds":86400,`
	for i, c := range []struct{ options, want string }{
		{options: `"leaseTime":null,"retentionEnabled":false,"retentionSinkHold":"","priority":0,"ttl":3600`},
		{options: `"dedupWindowSeconds":0,"retryLimit":0,"maxWaitTimeSeconds":5`},
		{options: day + `"completedRetentionSeconds":5,"maxWaitTimeSeconds":86400,"delayedProcessing":60`},
		{options: `"deadLetterQueue":false,"dlqAfterMaxRetries":false`},
		{options: `"encryptionEnabled":true`, want: "encryptionEnabled=true has no key"},
		{options: `"retentionSeconds":60`, want: "retentionSeconds=60 has no effect: set retentionEnabled"},
		{options: `"completedRetentionSeconds":5`, want: "completedRetentionSeconds=5 has no effect: set retentionEn"},
		{options: `"retentionEnabled":true,"retentionBytes":1000`},
		{options: `"retentionBytes":1000`, want: "retentionBytes=1000 has no effect: set retentionEnabled"},
		{options: `"retentionEnabled":true`, want: "retentionEnabled=true has no effect"},
		{options: day + `"maxWaitTimeSeconds":60`, want: "retentionSeconds=86400 has no effect, because maxWait"},
		{options: day + `"completedRetentionSeconds":86401`, want: "because retentionSeconds=86400 removes"},
		{options: `"retentionSinkHold":"lake"`, want: "retentionSinkHold=lake has no effect: set retentionEnabled"},
		{options: day + `"retentionSinkHold":"typo"`, want: "retentionSinkHold=typo names no sink"},
		{options: `"retentionSinkHoldMaxSeconds":60`, want: "set retentionEnabled=true too"},
		{options: day + `"retentionSinkHoldMaxSeconds":60`},
		{options: `"removeEmptyPartitions":true`, want: "removeEmptyPartitions=true has no effect without retention"},
		{options: `"deadLetterQueue":false`, want: "set dlqAfterMaxRetries=false too"},
		{options: `"dlqAfterMaxRetries":false`, want: "set deadLetterQueue=false too"},
		{options: day + `"delayedProcessing":86400`, want: "delays messages until retentionSeconds=86400"},
		{options: `"maxWaitTimeSeconds":5,"windowBuffer":9`, want: "delays messages until maxWaitTimeSeconds=5"},
		{options: `"leaseTime":0`, want: "leaseTime=0 counts as 60"},
		{options: `"retryLimit":-1`, want: "retryLimit=-1 counts as 0"},
		{options: `"retryDelay":1000,"retryDelayMax":1001,"retryLimit":2,"deliveryLimit":3`},
		{options: `"retryDelay":1000,"retryLimit":0`, want: "retryDelay=1000 has no effect without retries"},
		{options: `"retryDelay":5000,"maxWaitTimeSeconds":5`, want: "failed messages until maxWaitTimeSeconds=5"},
		{options: `"retryDelayMax":5000`, want: "retryDelayMax=5000 has no effect: set retryDelay too"},
		{options: `"retryDelay":9,"retryDelayMax":9`, want: "use more than retryDelay=9"},
		{options: `"retryDelay":1,"retryDelayMax":9,"retryLimit":1`, want: "before the second retry"},
		{options: `"retryDelay":1,"retryDelayMax":9,"deliveryLimit":2`, want: "before the third delivery"},
		{options: `"retryLimit":5,"deliveryLimit":5`, want: "because deliveryLimit=5 ends the retries earlier"},
		{options: `"maxQueueSize":9`, want: "maxSize=9 has no effect in this version"},
	} {
		body := func(strict bool) string {
			return fmt.Sprintf(`{"queue":"q%d","strict":%t,"options":{%s}}`, i, strict, c.options)
		}
		detail := fmt.Sprint("GET resources/queues/q", i)
		lines.Reset()

		if c.want == "" {
			text := f.contains(t, 200, "POST configure", body(true)) + f.contains(t, 200, detail, "")
			if strings.Contains(text, "warnings") || strings.Contains(lines.String(), "ineffective") {
				t.Errorf("%s: %s%s", c.options, text, &lines)
			}
			continue
		}

		f.contains(t, 400, "POST configure", body(true), c.want)
		f.contains(t, 404, detail, "")
		resp := decodeAs[protocol.ConfigureResponse](t, f.contains(t, 200, "POST configure", body(false), c.want))
		f.contains(t, 200, detail, "", c.want)
		if len(resp.Warnings) != 1 || !strings.Contains(lines.String(), c.want) {
			t.Errorf("%s: warnings %q, log %s", c.options, resp.Warnings, &lines)
		}
	}
}

func TestStrictConfigureChecksItsOwnOptionsAgainstTheQueue(t *testing.T) {
	f := newFixture(t, nil)
	configure := func(status int, fields string, parts ...string) {
		t.Helper()
		f.contains(t, status, "POST configure", `{"queue":"q","strict":true,`+fields+"}", parts...)
	}
	configure(200, `"retentionEnabled":true,"retentionSeconds":60`)
	configure(200, `"retentionSeconds":90`)
	configure(400, `"mode":"replace","retentionSeconds":30`)
	configure(200, `"retentionEnabled":false`, `"warnings":["retentionSeconds=90 has no effect`)
	configure(400, `"retentionSeconds":30`)
	configure(200, `"delayedProcessing":600`) // the problem of retentionSeconds is not new
	configure(400, `"retentionEnabled":true`, "delayedProcessing=600 delays messages until retentionSeconds=90")
}

func TestOnlyAStrictRequestOfAnAdministratorTurnsEncryptionOff(t *testing.T) {
	f := newFixture(t, nil)
	writer := &service.Principal{Tenant: record.DefaultTenant, Levels: []service.Access{service.AccessReadWrite}}

	for _, c := range []struct {
		caller       *service.Principal // nil is an administrator
		fields, want string
		staysOn      bool
	}{
		{nil, pythonCreate, "encryption stays on", true},
		{writer, pythonCreate + `,"mode":"replace"`, "encryption stays on", true},
		{nil, `"encryptionEnabled":null`, "encryption stays on", true},
		{nil, `"strict":true,"mode":"replace"`, "configured", true},
		{writer, `"strict":true,"encryptionEnabled":false`, "needs admin access", true},
		{nil, `"strict":true,"encryptionEnabled":false`, "configured", false},
		{nil, `"strict":true,"mode":"replace","encryptionEnabled":null`, "configured", false},
	} {
		f.setEncryption(t, "q", true)
		text := f.send(c.caller, "POST", "/api/v1/configure", `{"queue":"q",`+c.fields+"}").Body.String()
		meta := f.queueMeta(t, "q")
		if !strings.Contains(text, c.want) || meta.EncryptionEnabled() != c.staysOn {
			t.Errorf("%s: %s", c.fields, text)
		}
	}
}

func TestCreateAndReplaceKeepWhatProtectsRecords(t *testing.T) {
	f := newFixture(t, nil)
	configure := func(queue, fields string, parts ...string) {
		t.Helper()
		f.contains(t, 200, "POST configure", `{"queue":"`+queue+`",`+fields+"}", parts...)
	}
	const protection = `"dedupWindowSeconds":9000,"encryptionEnabled":true,"retentionSinkHold":"lake",` +
		`"retentionSinkHoldMaxSeconds":700000`
	for i, fields := range []string{pythonCreate, `"mode":"replace"`} {
		queue := fmt.Sprint("q", i)
		// The protection arrives after the first request has read the queue.
		f.beforeConfigure = func() { configure(queue, protection+`,"retentionSeconds":5`) }
		for range 2 {
			configure(queue, fields, protection, `"retentionSeconds":0`)
		}
	}

	const less = `"dedupWindowSeconds":0,"retentionSinkHold":null,"retentionSinkHoldMaxSeconds":60`
	configure("q1", `"mode":"replace",`+less, `"dedupWindowSeconds":0`, `"retentionSinkHold":""`)
	const noLimit = `"retentionSinkHold":"","retryDelayMax"`
	configure("q1", `"mode":"replace"`, `"dedupWindowSeconds":3600`, noLimit)

	// Without a hold, a limit only ever loses records.
	for _, reset := range []string{`"mode":"replace"`, `"retentionSinkHoldMaxSeconds":null`} {
		configure("q1", `"retentionSinkHoldMaxSeconds":700000`, `"retentionSinkHoldMaxSeconds":700000`)
		configure("q1", reset, noLimit)
	}
}

func TestColumnsOnlyGrow(t *testing.T) {
	f := newFixture(t, nil)
	configure := func(status int, fields string, parts ...string) {
		t.Helper()
		f.contains(t, status, "POST configure", `{"queue":"q",`+fields+"}", parts...)
	}
	const id = `{"name":"id","type":"long","path":["id"]}`
	const total = `{"name":"total","type":"double","path":["order","total"]}`
	configure(400, `"columns":[`+id+`,{"name":"n","type":"int"}]`, `columns[1] (\"n\"): the type`)
	configure(400, `"columns":[{"name":"at","type":"timestamptz","unit":"min"}]`, `the unit \"min\"`)
	configure(400, `"columns":"[]"`, "expected a list")
	f.contains(t, 404, "GET resources/queues/q", "")

	configure(200, `"columns":[]`, `"deadLetterRetentionSeconds":0,"namespace"`)
	configure(200, `"columns":[ {"name":"id", "type":"long"} ]`, `"columns":[`+id+`]`)
	// A client that has read the list before the first column was added must not drop that column.
	configure(400, `"leaseTime":7,"columns":[`+total+`]`, `lacks the queue's column {\"name\":\"id\"`)
	configure(400, `"columns":null`, "queen queue columns drop")
	configure(400, `"columns":[`+total+`,{"name":"id","type":"string"}]`, `columns[1] (\"id\")`, "a new name")
	configure(200, `"columns":[`+total+`,`+id+`]`, `"leaseTime":300`)
	configure(200, `"mode":"replace"`, `"columns":[`+total+`,`+id+`]`)
	configure(200, `"columns":[`+id+`,`+total+`,{"name":"id2","type":"string","path":["id"]}]`)
	f.contains(t, 200, "GET resources/queues/q", "", `"columns":[`+id)
}

func TestDropAddsToTheDroppedColumns(t *testing.T) {
	f := newFixture(t, nil)
	configure := func(status int, fields string, parts ...string) {
		t.Helper()
		f.contains(t, status, "POST configure", `{"queue":"q",`+fields+"}", parts...)
	}
	const a, b = `{"name":"a","type":"long","path":["a"]}`, `{"name":"b","type":"long","path":["b"]}`
	const automatic = `{"name":"card","type":"string","path":["card"]}`
	configure(200, `"columns":[`+a+`,`+b+`]`)
	configure(400, `"droppedColumns":[{"name":"a"}]`, `droppedColumns[0] (\"a\"): the type`)
	configure(200, `"droppedColumns":[{"name":"twin","type":"long","path":["a"]}]`, `"columns":[`+a+`,`+b+`]`)
	configure(200, `"droppedColumns":null`)
	configure(200, `"droppedColumns":[`+a+`]`, `"columns":[`+b+`]`, `"droppedColumns":[`+a+`]`)
	configure(200, `"droppedColumns":[`+automatic+`]`, `"droppedColumns":[`+a+`,`+automatic+`]`)
	for _, keeps := range []string{`"mode":"replace"`, `"droppedColumns":[]`} {
		configure(200, keeps, `"columns":[`+b+`]`, `"droppedColumns":[`+a+`,`+automatic+`]`)
	}

	// An earlier drop is no licence to leave the column out once it is back.
	configure(200, `"columns":[`+b+`,`+a+`]`, `"droppedColumns":[`+automatic+`]`)
	configure(400, `"columns":[`+b+`]`, "lacks the queue's column")
	configure(200, `"columns":[`+b+`],"droppedColumns":[`+a+`]`, `"columns":[`+b+`]`)

	var many []string
	for i := range 300 {
		many = append(many, fmt.Sprintf(`{"name":"c%040d","type":"long"}`, i))
	}
	configure(400, `"droppedColumns":[`+strings.Join(many, ",")+`]`, "cannot remember 302 dropped columns")
	configure(200, `"droppedColumns":null`, `"columns":[`+b+`],"namespace"`)
}

func TestLongestListOfColumnsIsAccepted(t *testing.T) {
	f := newFixture(t, nil)
	var list []string
	for i := range typed.MaxColumns {
		list = append(list, fmt.Sprintf(`{"name":"c%040d","type":"long","path":["c%040d"]}`, i, i))
	}
	option := `"columns":[` + strings.Join(list, ",") + "]"

	f.contains(t, 400, "POST configure", `{"queue":"q",`+strings.ReplaceAll(option, "c0", "c00")+"}", "shorter names")
	f.contains(t, 200, "POST configure", `{"queue":"q",`+option+"}")
	f.contains(t, 200, "GET resources/queues", "", option)
}

func TestQueueChangesAreLogged(t *testing.T) {
	var lines bytes.Buffer
	var broker *fakeBroker
	f := newFixture(t, func(o *options) {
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
