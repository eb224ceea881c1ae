package health

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/encode/infer"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// commitPayload commits an empty window with the schema of a payload, whose notices have the time at.
func (n *testNode) commitPayload(queue, payload string, at record.Micros) {
	n.do("POST", "/api/v1/configure", fmt.Sprintf(`{"queue":%q,"options":{}}`, queue))
	schema := infer.FromSample(typed.Schema{}, [][]byte{[]byte(payload)})
	for i := range schema.Notices {
		schema.Notices[i].At = at
	}
	pointer, err := sinkapi.Pointer{K: 1, Columns: schema.Columns, Notices: schema.Notices}.Encode()
	n.putSinkEntry("s3:s:"+queue+":committed", pointer, err)
}

func TestNoticeWarnsForADayOrUntilItIsSettled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		now := n.broker.State().Now()
		n.commitPayload("array", `{"tags":[]}`, now)
		n.commitPayload("earlier", `{"hour":5}`, 0)
		n.commitPayload("hidden", `{"hour":5}`, now.Add(20*time.Second-24*time.Hour))
		n.commitPayload("rounded", `{"wei":20000000000000000001}`, now)
		n.expectProblems(6*time.Second, "column_notice[rounded hidden]", "add rounded wei_string:string:wei`")

		n.do("POST", "/api/v1/configure", `{"queue":"rounded","options":{"columns":[{"name":"wei","type":"string"}]}}`)
		n.expectProblems(6*time.Second, "column_notice[hidden]", "field hour is hidden", "`payload_hour`")

		view := NewConsole(n.monitor)
		visitor := ConsoleRequest{Operator: true, Admin: true, Tenant: operatorRequest().Tenant, Queue: "hidden"}
		page, err := view.Queue(t.Context(), visitor)
		n.must(err)
		neighbour := ConsoleRequest{Operator: true, Tenant: record.TenantID{1}, OwnTenant: true}
		seen := fmt.Sprint(page, n.overview(visitor), n.overview(neighbour))
		if strings.Contains(seen, "hour") {
			t.Errorf("other tenants see the field: %s", seen)
		}

		n.expectProblems(12*time.Second, "")
		for queue, want := range map[string]string{"hidden": "is hidden", "earlier": "Another version"} {
			owner := ConsoleRequest{Tenant: visitor.Tenant, OwnTenant: true, Queue: queue}
			page, err = view.Queue(t.Context(), owner)
			n.must(err)
			n.expectTexts(fmt.Sprint(page), want)
		}
	})
}

func TestMismatchAndRoundingWarnForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.register(testRegistration())
		n.do("POST", "/api/v1/configure",
			`{"queue":"bills","options":{"columns":[{"name":"total","type":"decimal(10,2)"}]}}`)
		total := typed.Column{Name: "total", Type: typed.Decimal(10, 2), Path: []string{"total"}}
		dayAgo := n.broker.State().Now().Add(-24 * time.Hour)
		pointer, err := sinkapi.Pointer{
			K:       9,
			Columns: typed.NextColumns(nil, []typed.Column{total}, 0),
			ColumnNotices: []typed.ColumnNotice{
				{Column: 6, Reason: typed.NoticeMismatch, K: 8, At: dayAgo.Add(40 * time.Second), Count: 3},
				{Column: 6, Reason: typed.NoticeRounded, K: 7, At: dayAgo.Add(20 * time.Second), Scale: 4},
			},
		}.Encode()
		n.putSinkEntry("s3:s:bills:committed", pointer, err)

		n.expectProblems(6*time.Second, "column_notice[bills]", "column total (decimal(10,2)) is NULL for 3 values",
			"window 8", "add bills 'total_18_2:decimal(18,2):total'`",
			"window 7", "'total_18_4:decimal(18,4):total'`")
		n.expectProblems(20*time.Second, "column_notice[bills]", "window 8")
		if status := fmt.Sprint(n.overview(operatorRequest())); strings.Contains(status, "window 7") {
			t.Errorf("a notice lasts for more than a day: %s", status)
		}
		n.expectProblems(20*time.Second, "")
	})
}
