package abuse

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// The limits of a request (docs/reference/limits.md).
const (
	maxBody        = 32 << 20
	maxPushRecords = 100_000
	maxQueues      = 1024 // queues per push; also entries per fetch, and timers per call
	maxGroups      = 1024
	maxAcks        = 50_000
	maxKVOps       = 256
)

// Sizes of the attacker's state at -scale 1.
const (
	widePartitions = 1_000_000
	smallQueues    = 4096
	copiesOfOneID  = 200_000
	deadLetters    = 50_000
	poisonMessages = 5000
	deletedKeys    = 200_000 // and as many cancelled timers
	largeMessages  = 100     // of 2 MiB
)

// mirroredQueue belongs to the default tenant, and has an Iceberg table.
const mirroredQueue = "mirrored"

// The broker's memory budgets for request bodies and for sinks.
const (
	bodyMiB = 128
	sinkMiB = 512
)

// memoryBoundMiB returns the sum of a node's memory budgets (docs/reference/limits.md) for this state.
func (a *abuser) memoryBoundMiB() float64 {
	// The attacker creates 500,000 partitions and 300,000 cursors at any scale. Every partition has
	// an append in its queue's newest segment. Each partition of the queue "wide" has two cursors.
	partitions := 500_000 + a.scale*widePartitions
	cursors := 300_000 + 2*a.scale*widePartitions
	// The filters may grow to an eighth of the machine's memory, which would hide a leak of gigabytes.
	// But they take at most 8 bytes per transaction id, so this is enough for 32 million records.
	const filters = 256
	budgets := 373 + 14.5*bodyMiB + filters + sinkMiB + 64
	return budgets + 0.2*abuseClients + (partitions+cursors)/2000 + partitions/20_000
}

func (a *abuser) scaled(n int) int { return max(abuseClients, int(a.scale*float64(n))) }

// list returns n comma-separated copies of element. In each copy, {n} is replaced by the copy's
// number, counted from first.
func list(first, n int, element string) string {
	var text strings.Builder
	for i := range n {
		if i > 0 {
			text.WriteByte(',')
		}
		text.WriteString(strings.ReplaceAll(element, "{n}", fmt.Sprint(first+i)))
	}
	return text.String()
}

// array returns the JSON object {"name":[...]}, with the elements that list generates.
func array(name string, first, n int, element string) string {
	return `{"` + name + `":[` + list(first, n, element) + `]}`
}

// largestPush returns a push with the maximum number of records, partitions and bytes.
func largestPush() string { return fullPush("p{n}") }

// fullPush returns a push with the maximum number of records and bytes. The partition name may be
// at most six bytes long.
func fullPush(partition string) string {
	payload := strings.Repeat("x", maxBody/maxPushRecords-len(`{"queue":"bulk","partition":"p99999","payload":""},`))
	return array("items", 0, maxPushRecords, `{"queue":"bulk","partition":"`+partition+`","payload":"`+payload+`"}`)
}

// sendAll sends n elements to a route, in arrays of the given size.
func (a *abuser) sendAll(ctx context.Context, req, name string, n, size int, element string) error {
	for first := 0; first < n; first += size {
		if _, err := a.send(ctx, req, array(name, first, min(size, n-first), element)); err != nil {
			return err
		}
	}
	return nil
}

func (a *abuser) pushAll(ctx context.Context, n, size int, item string) error {
	return a.sendAll(ctx, "POST /api/v1/push", "items", n, size, item)
}

// repeat sends req n times, several at once. {n} in req is replaced by 0, 1, 2 and so on.
func (a *abuser) repeat(ctx context.Context, n int, req string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for i := range n {
		group.Go(func() error {
			_, err := a.send(ctx, list(i, 1, req), "")
			return err
		})
	}
	return group.Wait()
}

func popRequest(queue, group, query string) string {
	return "GET /api/v1/pop/queue/" + queue + "?subscriptionMode=all&consumerGroup=" + group + "&" + query
}

// fill creates the first tenant's state.
func (a *abuser) fill(t *testing.T) {
	for _, step := range []struct {
		name string
		run  func(context.Context) error
	}{
		{name: "sinks", run: a.fillSinks},
		{name: "a queue with many partitions", run: a.fillWide},
		{name: "many groups and queues", run: a.fillGroups},
		{name: "copies of one transaction id, and large messages", run: a.fillRecords},
		{name: "dead letters", run: a.fillDeadLetters},
		{name: "deleted keys and timers", run: a.fillDeleted},
		{name: "Kafka topics and groups", run: a.fillKafka},
	} {
		t.Logf("creating %s", step.name)
		if err := step.run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	a.waitFor(t, "/iceberg/v1/namespaces/queen/tables/"+mirroredQueue)
}

// deadSink configures a sink whose bucket cannot be reached. The sink mirrors nothing, so deleting
// a queue has the extra work of recording which offsets were lost.
const deadSink = `{"endpoint":"http://127.0.0.1:1","region":"us-east-1","bucket":"dead","pathStyle":true,` +
	`"accessKey":"abuse","secretKey":"abuse-secret","queues":"*"}`

func (a *abuser) fillSinks(ctx context.Context) error {
	if _, err := a.send(ctx, "PUT /api/cp/clusters/t0/s3", deadSink); err != nil {
		return err
	}
	items := array("items", 0, 10_000, `{"queue":"`+mirroredQueue+`","partition":"p{n}","payload":1}`)
	_, err := call(ctx, http.MethodPost, a.URL+"/api/v1/push", nil, items)
	return err
}

// fillWide creates the queue "wide", and gives the group "g" a cursor in every partition.
func (a *abuser) fillWide(ctx context.Context) error {
	n := a.scaled(widePartitions)
	err := a.pushAll(ctx, n, maxPushRecords, `{"queue":"wide","partition":"p{n}","transactionId":"t","payload":1}`)
	if err != nil {
		return err
	}
	return a.repeat(ctx, n/64, popRequest("wide", "g", "partitions=64&batch=64&autoAck=true"))
}

func (a *abuser) fillGroups(ctx context.Context) error {
	if err := a.pushAll(ctx, 200, 200, `{"queue":"crowded","partition":"p{n}","payload":1}`); err != nil {
		return err
	}
	if err := a.repeat(ctx, maxGroups, popRequest("crowded", "c{n}", "partitions=64&leaseSeconds=3600")); err != nil {
		return err
	}
	n := a.scaled(smallQueues)
	if err := a.pushAll(ctx, n, maxQueues/4, `{"queue":"many.{n}","payload":1}`); err != nil {
		return err
	}
	return a.repeat(ctx, n, popRequest("many.{n}", "g", "autoAck=true"))
}

// createExpiringQueues is a prepare function. It creates queues whose groups expire after a second.
func (a *abuser) createExpiringQueues(ctx context.Context) ([]string, error) {
	for i := range maxQueues / 4 {
		body := fmt.Sprintf(`{"queue":"idle.%d","options":{"groupIdleSeconds":1}}`, i)
		if _, err := a.send(ctx, "POST /api/v1/configure", body); err != nil {
			return nil, err
		}
	}
	return numbers(abuseClients)(ctx)
}

func (a *abuser) fillRecords(ctx context.Context) error {
	setWindow := func(seconds int) error {
		_, err := a.send(ctx, "POST /api/v1/configure",
			fmt.Sprintf(`{"queue":"copies","options":{"dedupWindowSeconds":%d}}`, seconds))
		return err
	}
	if err := setWindow(0); err != nil {
		return err
	}
	if err := a.pushAll(ctx, a.scaled(copiesOfOneID), maxPushRecords, copyItem); err != nil {
		return err
	}
	if err := setWindow(3600); err != nil {
		return err
	}
	return a.pushAll(ctx, a.scaled(largeMessages), 10, `{"queue":"large","payload":"`+strings.Repeat("x", 2<<20)+`"}`)
}

const copyItem = `{"queue":"copies","transactionId":"same","payload":1}`

func (a *abuser) fillDeadLetters(ctx context.Context) error {
	return a.createLetters(ctx, "dead", "g", a.scaled(deadLetters))
}

// createLetters pushes n records to a new queue, and lets a group give them all up.
func (a *abuser) createLetters(ctx context.Context, queue, group string, n int) error {
	const batch = 4000 // one call stores at most 4,096 dead letters
	if err := a.pushAll(ctx, n, batch, `{"queue":"`+queue+`","transactionId":"d{n}","payload":1}`); err != nil {
		return err
	}
	for range (n + batch - 1) / batch {
		acks, err := a.lease(ctx, queue, group, fmt.Sprint("batch=", batch), "dlq")
		if err == nil {
			_, err = a.send(ctx, "POST /api/v1/ack/batch", acks.batch())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// createCrowdedLetters is a prepare function. It returns the IDs of new dead letters, whose group
// also exists in the queue "crowded".
func (a *abuser) createCrowdedLetters(ctx context.Context) ([]string, error) {
	if err := a.createLetters(ctx, "replayed", "c0", abuseClients); err != nil {
		return nil, err
	}
	return a.lookUp(fmt.Sprint("/api/v1/dlq?queue=replayed&limit=", abuseClients), "messages", "id")(ctx)
}

// createExpiringLetters is a prepare function. It creates dead letters that expire together.
func (a *abuser) createExpiringLetters(ctx context.Context) ([]string, error) {
	if err := a.createLetters(ctx, "expiring", "g", a.scaled(deadLetters)); err != nil {
		return nil, err
	}
	_, err := a.send(ctx, "POST /api/v1/configure", `{"queue":"expiring","options":{"deadLetterRetentionSeconds":1}}`)
	return []string{""}, err
}

// createExhaustedMessages is a prepare function. It creates messages that have reached their
// deliveryLimit, so that a pop has to give up one message after the other.
func (a *abuser) createExhaustedMessages(ctx context.Context) ([]string, error) {
	n := a.scaled(poisonMessages)
	if err := a.pushAll(ctx, n, maxPushRecords, `{"queue":"poison","partition":"p{n}","payload":1}`); err != nil {
		return nil, err
	}
	if _, err := a.send(ctx, "POST /api/v1/configure", `{"queue":"poison","options":{"deliveryLimit":1}}`); err != nil {
		return nil, err
	}
	if err := a.repeat(ctx, n, popRequest("poison/partition/p{n}", "g", "batch=1&leaseSeconds=1")); err != nil {
		return nil, err
	}
	time.Sleep(2 * time.Second) // the leases expire
	return []string{""}, nil
}

// createExpiringPartitions is a prepare function. It creates partitions that retention removes
// together. They belong to the default tenant, because the attacker's dead sink would keep them.
func (a *abuser) createExpiringPartitions(ctx context.Context) ([]string, error) {
	items := array("items", 0, maxPushRecords, `{"queue":"churn","partition":"p{n}","payload":1}`)
	if _, err := call(ctx, http.MethodPost, a.URL+"/api/v1/push", nil, items); err != nil {
		return nil, err
	}
	const configure = `{"queue":"churn","options":{"retentionEnabled":true,"retentionSeconds":1,` +
		`"dedupWindowSeconds":0,"removeEmptyPartitions":true}}`
	_, err := call(ctx, http.MethodPost, a.URL+"/api/v1/configure", nil, configure)
	return []string{""}, err
}

func (a *abuser) fillDeleted(ctx context.Context) error {
	n := a.scaled(deletedKeys)
	for _, op := range []string{`"op":"put","value":1,"forever":true`, `"op":"delete"`} {
		element := `{"ns":"gone","key":"k{n}",` + op + `}`
		if err := a.sendAll(ctx, "POST /api/v1/kv", "operations", n, maxKVOps, element); err != nil {
			return err
		}
	}
	for _, op := range []string{scheduleOp, `"op":"cancel"`} {
		element := `{"queue":"timed","timerKey":"k{n}",` + op + `}`
		if err := a.sendAll(ctx, "POST /api/v1/timers", "operations", n, maxQueues, element); err != nil {
			return err
		}
	}
	return nil
}

const scheduleOp = `"op":"schedule","delayMs":3600000,"txn":"t{n}","payload":"MQ=="`

// pendingAck is the ack of a leased message.
type pendingAck struct {
	ConsumerGroup string `json:"consumerGroup"`
	PartitionID   string `json:"partitionId"`
	TransactionID string `json:"transactionId"`
	LeaseID       string `json:"leaseId"`
	Status        string `json:"status"`
}

type pendingAcks []pendingAck

func (p pendingAck) single() string {
	body, _ := json.Marshal(p) // strings always marshal
	return string(body)
}

func (p pendingAcks) batch() string {
	body, _ := json.Marshal(map[string]any{"consumerGroup": p[0].ConsumerGroup, "acknowledgments": p})
	return string(body)
}

// lease pops at least one message, and returns acks with the given status.
func (a *abuser) lease(ctx context.Context, queue, group, query, status string) (pendingAcks, error) {
	body, err := a.send(ctx, popRequest(queue, group, "leaseSeconds=600&"+query), "")
	if err != nil {
		return nil, err
	}
	var popped struct{ Messages pendingAcks }
	if err := json.Unmarshal(body, &popped); err != nil || len(popped.Messages) == 0 {
		return nil, fmt.Errorf("a pop of %s for %s returned no message: %.300s", queue, group, body)
	}
	for i := range popped.Messages {
		popped.Messages[i].Status = status
	}
	return popped.Messages, nil
}

// leases returns the prepare function of a case in which each client has its own group and consumer
// lease. id derives the client's {id} from the client's pending acks.
func (a *abuser) leases(
	queue, group, query, status string, id func(pendingAcks) string,
) func(context.Context) ([]string, error) {
	return func(ctx context.Context) (ids []string, err error) {
		for i := range abuseClients {
			acks, err := a.lease(ctx, queue, fmt.Sprint(group, i), query, status)
			if err != nil {
				return nil, err
			}
			ids = append(ids, id(acks))
		}
		return ids, nil
	}
}

// lookUp returns a prepare function that takes the values of {id} from the response to GET path.
// The parameter array names a list in the response, and field says what to take from each
// object in that list.
func (a *abuser) lookUp(path, array, field string) func(context.Context) ([]string, error) {
	return func(ctx context.Context) (ids []string, err error) {
		body, err := a.send(ctx, http.MethodGet+" "+path, "")
		if err != nil {
			return nil, err
		}
		var fields map[string]json.RawMessage
		var objects []map[string]any
		err = errors.Join(json.Unmarshal(body, &fields), json.Unmarshal(fields[array], &objects))
		if err != nil || len(objects) == 0 {
			return nil, fmt.Errorf("%s lists no %s: %.300s", path, array, body)
		}
		for _, object := range objects {
			ids = append(ids, fmt.Sprint(object[field]))
		}
		return ids, nil
	}
}
