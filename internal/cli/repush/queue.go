package repush

import (
	"context"

	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
)

// PushLeaseTime is the leaseTime, in seconds, that a queue gets if a push creates it.
const PushLeaseTime = 60

// QueueID returns the ID of a queue, or "" if the queue does not exist. A Writer's caller compares it
// at the end, because a transaction would create a deleted queue again, without the earlier records.
func QueueID(ctx context.Context, broker *adminclient.Client, queue string) (id string, _ error) {
	err := broker.Retry(ctx, func() error {
		q, err := broker.Queue(ctx, queue)
		if q != nil {
			id = q.ID
		}
		return err
	})
	return id, err
}

// AutoCreate creates a queue as a push would, and returns its ID.
func AutoCreate(ctx context.Context, broker *adminclient.Client, queue string) (id string, _ error) {
	// The broker does not publish QUEEN_AUTO_CREATE_QUEUES, so probe it with a transaction that is always
	// rolled back: it requires an entry that nobody writes.
	never := map[string]any{"op": "check", "ns": Namespace, "key": "never", "expect": 1, "required": true}
	probe := []Record[any]{{Item: brokerhttp.Item{Payload: []byte("null")}}}
	if _, err := transact(ctx, broker, never, queue, probe); err != nil {
		return "", err
	}

	created, err := broker.Configure(ctx, queue, map[string]any{"leaseTime": PushLeaseTime})
	return created.QueueID, err
}
