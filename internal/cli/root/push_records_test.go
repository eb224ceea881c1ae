package root_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"queen/internal/base/jsontext"
	"queen/internal/cli"
	"queen/internal/testutil/clitest"
)

func recordLine(partition, id, payload string) string {
	return fmt.Sprintf(`{"partition":%q,"offset":0,"transactionId":%q,"ts":"2026-10-02T10:00:01.000000Z","payload":%s}`,
		partition, id, payload) + "\n"
}

// numberedRecords returns the lines of records whose payloads are clitest.Numbers.
func numberedRecords(first, end int) string {
	var lines strings.Builder
	for n := first; n < end; n++ {
		lines.WriteString(recordLine("p", fmt.Sprint("id-", n), fmt.Sprint(n)))
	}
	return lines.String()
}

func TestPushRecordsCopiesWhatTailAndCatPrint(t *testing.T) {
	t.Parallel()
	source := clitest.StartLake(t)
	deep := strings.Repeat("[", jsontext.MaxDepth) + strings.Repeat("]", jsontext.MaxDepth)
	long := `{"payload":"` + strings.Repeat("日本語 отзыв ", 9000) + `","partition":"x"}`
	payloads := clitest.OddPayloads + "null\n" + deep + "\n" + long + "\n"
	source.Run(cli.ExitOK, payloads, `push q --jsonl -p é"\`)
	source.Run(cli.ExitOK, "1", "push q")
	source.Wait(int64(strings.Count(payloads, "\n")) + 1)

	times := regexp.MustCompile(`"ts":"[^"]*"`)
	read := func(sh clitest.Shell, queue string) (lines string) {
		for _, partition := range []string{`é"\`, "Default"} {
			out, _ := sh.Run(cli.ExitOK, "", "tail --from start --json "+queue+" -p "+partition)
			lines += times.ReplaceAllString(out, "")
		}
		return lines
	}

	target, _ := clitest.StartBroker(t)
	tail, _ := source.Run(cli.ExitOK, "", "tail q --from start --json")
	cat, _ := source.Run(cli.ExitOK, "", "lake cat s3://lake")
	for queue, input := range map[string]string{
		"tail": tail, "cat": cat, "windows": "\ufeff" + strings.ReplaceAll(cat, "\n", "\r\n\r\n"),
	} {
		target.Run(cli.ExitOK, input, "push --records "+queue)
		if got, want := read(target, queue), read(source.Shell, "q"); got != want {
			t.Errorf("%s: got\n%.2000s\nwant\n%.2000s", queue, got, want)
		}
	}
}

func TestPushRecordsContinuesOnlyTheSameInput(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t, "QUEEN_MAX_BODY_BYTES=100000")
	sh.Expect(cli.ExitOK, "queue create q dedupWindowSeconds=0")
	all := numberedRecords(0, 7000)

	cut := numberedRecords(0, 6001)
	_, stderr := sh.Run(cli.ExitData, cut[:len(cut)-3], "push q --records")
	if !strings.Contains(stderr, "line 6001: not one JSON") || !strings.Contains(stderr, "Lines 1 to 6000 are stored") {
		t.Error(stderr)
	}
	for _, other := range []string{
		numberedRecords(0, 5999),
		numberedRecords(0, 10) + numberedRecords(11, 7000),
		numberedRecords(0, 5999) + "\n" + numberedRecords(6000, 7000),
		strings.Replace(cut, "id-5", "id-x", 1),
	} {
		sh.Expect(cli.ExitData, "push q --records --json "+clitest.WriteFile(t, other),
			"lines 1 to 6000 of another input", `"stored": 0, "duplicates": 0`)
	}

	file := clitest.WriteFile(t, all)
	sh.Expect(cli.ExitOK, "push q --records "+file, "pushed 1000 records to q; skipped 6000 more")
	sh.Expect(cli.ExitOK, "push q --records "+file, "pushed 0 records to q; skipped 7000 more")
	sh.ExpectPayloads("q", clitest.Numbers(0, 7000))
	sh.Expect(cli.ExitOK, "push q --records --id again "+file, "pushed 7000 records")

	sh.Expect(cli.ExitOK, "queue delete q --yes")
	sh.Expect(cli.ExitOK, "push q --records "+file, "pushed 7000 records")
}

func TestPushRecordsStoresNothingTwice(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t, "QUEEN_MAX_BODY_BYTES=100000")
	file := clitest.WriteFile(t, numberedRecords(0, 7000))

	lossy := sh.LoseResponses(broker, "/api/v1/transaction", func(n int64) bool { return n%2 == 1 })
	lossy.Expect(cli.ExitOK, "push retried --records "+file, "retrying")
	sh.ExpectPayloads("retried", clitest.Numbers(0, 7000))

	var runs sync.WaitGroup
	for range 3 {
		runs.Go(func() { sh.Expect(cli.ExitOK, "push concurrent --records "+file) })
	}
	runs.Wait()
	sh.ExpectPayloads("concurrent", clitest.Numbers(0, 7000))
}

func TestPushRecordsReplacesTakenIDs(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	older := sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		response := httptest.NewRecorder()
		forward(response, r)
		w.WriteHeader(response.Code)
		fmt.Fprint(w, strings.Replace(response.Body.String(), `"duplicates":`, `"unknown":`, 1))
	})

	file := clitest.WriteFile(t, recordLine("p", "b", "1")+recordLine("other", "a", "9")+recordLine("p", "a", "2")+
		recordLine("p", "b", "3")+recordLine("p", "c", "4"))
	for queue, sh := range map[string]clitest.Shell{"new": sh, "older": older} {
		sh.Run(cli.ExitOK, recordLine("p", "a", "0"), "push --records "+queue)
		sh.Expect(cli.ExitOK, "push --records --json "+queue+" "+file, `"stored": 5`, `"newIds": 2`, "2 records got")
		sh.ExpectPayloads(queue+" -p p", clitest.Numbers(0, 5))
		sh.Expect(cli.ExitOK, "tail --json -p other "+queue, `"transactionId":"a"`)
	}
}

func TestPushRecordsReplacesAllTakenIDsOfABatchAtOnce(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	sh.Run(cli.ExitOK, numberedRecords(100, 300), "push q --records")

	var requests atomic.Int64
	counting := sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		requests.Add(1)
		forward(w, r)
	})
	counting.Expect(cli.ExitOK, "push q --records --json "+clitest.WriteFile(t, numberedRecords(0, 400)),
		`"stored": 400`, `"newIds": 200`)
	if n := requests.Load(); n > 20 {
		t.Errorf("the push took %d requests", n)
	}
}

func TestPushRecordsNoticesADeletedQueue(t *testing.T) {
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	sh.Expect(cli.ExitOK, "queue create q")
	deleting := sh.Intercept(broker, func(w http.ResponseWriter, r *http.Request, forward http.HandlerFunc) {
		if r.URL.Path == "/api/v1/transaction" {
			sh.Expect(cli.ExitOK, "queue delete q --yes")
		}
		forward(w, r)
	})
	deleting.Expect(cli.ExitFailed, "push q --records "+clitest.WriteFile(t, numberedRecords(0, 2)), "was deleted")
}

func TestPushRecordsRefusesOtherInput(t *testing.T) {
	t.Parallel()
	sh, _ := clitest.StartBroker(t, "QUEEN_AUTO_CREATE_QUEUES=false", "QUEEN_MAX_BODY_BYTES=100000")
	good := recordLine("p", "a", "1")
	sh.Expect(cli.ExitFailed, "push q --records "+clitest.WriteFile(t, good), "QUEEN_AUTO_CREATE_QUEUES is false",
		"Nothing was stored")
	sh.Expect(cli.ExitOK, "queue create q")

	for line, want := range map[string]string{
		`7`:                                   "it is not an object",
		`{"order":1}`:                         `unknown field "order"`,
		`{"payload":1}`:                       `the field "partition" is missing`,
		`{"partition":3}`:                     `the field "partition" cannot be 3`,
		recordLine("p", "b", `1,"payload":2`): "payload is given twice",
		recordLine("", "b", "1"):              "the partition is empty",
		recordLine("p", "b", `"`+strings.Repeat("x", 99_900)+`"`): "the broker returned 413",
	} {
		sh.Expect(cli.ExitData, "push q --records "+clitest.WriteFile(t, good+line), "line 2: "+want,
			"Nothing was stored")
	}
	for _, flag := range []string{"-p a", "--partition-field a", "--id-field a", "--skip 1"} {
		sh.Expect(cli.ExitUsage, "push q --records "+flag, "leave out")
	}
	sh.Expect(cli.ExitOK, "push q --records "+clitest.WriteFile(t, ""), "pushed 0 records")
	sh.ExpectPayloads("q", "")
}
