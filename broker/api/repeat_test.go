package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"queen/broker/state/dedup"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
)

const oneHour = record.Micros(3600_000_000)

type pushedItem struct {
	MessageID string `json:"message_id"`
	Status    string `json:"status"`
	Offset    int64  `json:"offset"`
}

func (f *fixture) pushItems(t *testing.T, items []string) (results []pushedItem) {
	t.Helper()
	body := f.expect(t, http.StatusCreated, "POST", "/api/v1/push", `{"items":[`+strings.Join(items, ",")+`]}`)
	if err := json.Unmarshal([]byte(body), &results); err != nil {
		t.Fatal(err)
	}
	return results
}

func itemWithID(queue int, id string) string {
	return fmt.Sprintf(`{"queue":"q%d","transactionId":%q,"payload":1}`, queue, id)
}

// spreadIDs returns a fixture whose deduplication index has more than dedup.MaxEntries entries. It
// pushes one transaction ID per queue and hour, and each ID gets its own entry. A real queue needs
// millions of IDs for that many entries.
func spreadIDs(t *testing.T) (f *fixture, items []string, results []pushedItem) {
	const queues = 512
	f = newFixture(t, nil)
	for q := range queues {
		f.expect(t, http.StatusOK, "POST", "/api/v1/configure",
			fmt.Sprintf(`{"queue":"q%d","options":{"dedupWindowSeconds":86400}}`, q))
	}
	for hour := range dedup.MaxEntries/queues + 1 {
		f.clock += oneHour
		for q := range queues {
			items = append(items, itemWithID(q, fmt.Sprint("hour ", hour)))
		}
		results = append(results, f.pushItems(t, items[len(results):])...)
	}
	f.proposed = 0
	return f, items, results
}

func TestRepeatedPushIsLookedUpInSeveralCommands(t *testing.T) {
	f, items, first := spreadIDs(t)
	// The first command finds all duplicates of q0, and none of q511.
	items = append(items, itemWithID(0, "new"), itemWithID(511, "new"), itemWithID(511, "new"))
	again := f.pushItems(t, items)
	if f.proposed != 2 {
		t.Errorf("%d commands, want 2", f.proposed)
	}

	for i, want := range first {
		want.Status = "duplicate"
		if again[i] != want {
			t.Fatalf("item %d is %+v, want %+v", i, again[i], want)
		}
	}

	added := again[len(first):]
	next := first[len(first)-1].Offset + 1
	for i, status := range []string{"queued", "queued", "duplicate"} {
		if added[i].Status != status || added[i].Offset != next {
			t.Errorf("new item %d is %+v, want %s at offset %d", i, added[i], status, next)
		}
	}

	// These items use exactly the limit of one command, so nothing is left for a second
	// command.
	for i, got := range f.pushItems(t, items[:dedup.MaxEntries]) {
		if got != again[i] {
			t.Fatalf("item %d is %+v, want %+v", i, got, again[i])
		}
	}
}

func TestTransactionWithTooManyRepeatsNamesADuplicate(t *testing.T) {
	f, items, _ := spreadIDs(t)
	body := f.expect(t, http.StatusOK, "POST", "/api/v1/transaction",
		`{"operations":[{"type":"push","items":[`+strings.Join(items, ",")+`]}]}`)
	if !strings.Contains(body, `"reason":"duplicate"`) {
		t.Error(body)
	}
}

func TestTooManyIDsThatHaveJustLeftTheWindowAreRejected(t *testing.T) {
	rounds.Slow(t)
	f := newFixture(t, nil)
	for q := range maxPushQueues {
		f.expect(t, http.StatusOK, "POST", "/api/v1/configure",
			fmt.Sprintf(`{"queue":"q%d","options":{"dedupWindowSeconds":7200}}`, q))
	}

	// pushRound pushes new IDs to some queues, and returns the first few items of each queue, for
	// the test to push again.
	pushRound := func(name string, queues, ids, repeated int) (repeats []string) {
		var items []string
		for q := range queues {
			for i := range ids {
				items = append(items, itemWithID(q, fmt.Sprint(name, i)))
			}
			repeats = append(repeats, items[q*ids:][:repeated]...)
		}
		f.pushItems(t, items)
		return repeats
	}

	// Each round of the first hour goes to a new level of the deduplication index. Together, these
	// rounds fill more than 2,048 index entries.
	f.clock += oneHour - f.clock%oneHour
	expired := slices.Concat(pushRound("a", maxPushQueues, 1, 1), pushRound("b", maxPushQueues, 64, 1),
		pushRound("c", 1, 17_000, 100))
	f.clock += oneHour + oneHour/2
	duplicates := pushRound("d", maxPushQueues, 1, 1)
	f.clock += oneHour
	duplicates = append(duplicates, pushRound("e", maxPushQueues, 1, 1)...)

	f.proposed = 0
	all := `{"items":[` + strings.Join(slices.Concat(expired, duplicates), ",") + `]}`
	body := f.expect(t, http.StatusRequestEntityTooLarge, "POST", "/api/v1/push", all)
	if f.proposed != 1 || !strings.Contains(body, "left the deduplication window") {
		t.Errorf("%d commands, and the response %s", f.proposed, body)
	}

	for i, got := range f.pushItems(t, expired) { // the rejected push has stored nothing
		if got.Status != "queued" {
			t.Fatalf("item %d of a smaller push is %+v", i, got)
		}
	}
}

func TestPushIsLimitedByItsIDsTimesTheHoursOfTheWindow(t *testing.T) {
	rounds.Slow(t)
	const hours = 2500
	f := newFixture(t, nil)
	f.expect(t, http.StatusOK, "POST", "/api/v1/configure", `{"queue":"q0","options":{"dedupWindowSeconds":31536000}}`)
	for range hours {
		f.clock += oneHour
		f.pushItems(t, []string{`{"queue":"q0","payload":1}`})
	}
	items := []string{`{"queue":"q0","payload":"has no id, so it is not looked up"}`}
	for i := range maxPushLookups / hours {
		items = append(items, itemWithID(0, fmt.Sprint(i)))
	}
	f.proposed = 0
	tooMany := `{"items":[` + strings.Join(items, ",") + "," + itemWithID(0, "one more") + `]}`
	f.expect(t, http.StatusRequestEntityTooLarge, "POST", "/api/v1/push", tooMany)
	f.checkNoProposals(t, "a push with too many lookups")
	f.pushItems(t, items)
}
