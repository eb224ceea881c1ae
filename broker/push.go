package broker

import (
	"context"
	"fmt"
	"unicode/utf8"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// Push stores payloads in a partition, all or none, and returns the offset of the first. It is for a program
// that embeds the broker, so no access level and no quota applies. A missing queue or partition is created.
// The broker must be open.
//
// Each payload is one JSON value in UTF-8. It is stored as it is, without the white space around
// it. Push refuses a reserved tenant, and a queue with encryptionEnabled.
// If the error matches sinkapi.ErrOutcomeUnknown, the records may have been stored.
func (b *Broker) Push(
	ctx context.Context, tenant record.TenantID, queue, partition string, payloads ...[]byte,
) (int64, error) {
	limit := command.MaxNameBytes - command.TenantNameBytes
	switch {
	case tenant.IsReserved():
		return 0, fmt.Errorf("tenant %s is reserved for internal use", tenant)
	case queue == "" || partition == "" || !utf8.ValidString(queue) || !utf8.ValidString(partition):
		return 0, fmt.Errorf("queue %.100q, partition %.100q: a name must be UTF-8, and not empty", queue, partition)
	case len(queue)+len(partition) > limit:
		return 0, fmt.Errorf("queue and partition have %d bytes together, at most %d are allowed",
			len(queue)+len(partition), limit)
	case len(payloads) == 0 || len(payloads) > command.MaxAppends:
		return 0, fmt.Errorf("a push needs 1 to %d payloads, not %d", command.MaxAppends, len(payloads))
	}

	records := command.PushAppend{Partition: partition, Count: len(payloads)}
	for i, payload := range payloads {
		value, err := jsontext.Scan(payload)
		if err != nil {
			return 0, fmt.Errorf("payload %d is not JSON in UTF-8: %w", i+1, err)
		}
		if value.HasLineBreaks {
			records.Flags |= record.FlagLineBreaks
		}

		id, err := uuid.NewV7()
		if err != nil {
			return 0, fmt.Errorf("message id: %w", err)
		}
		records.Times.Add(value.Text)
		records.Block = segment.AppendMessage(records.Block, segment.Message{ID: id, Payload: value.Text})
	}

	// Without the version of the queue's configuration, the push is stale if the queue is encrypted.
	cmd := command.Push{
		Tenant: tenant, Queues: []command.PushQueue{{Name: queue}}, Appends: []command.PushAppend{records},
	}
	applied, err := b.Propose(ctx, command.KindPush, cmd.Append(nil))
	if err != nil {
		return 0, err
	}

	result := applied.(*state.PushResult)
	if result.Stale {
		return 0, fmt.Errorf("queue %q has encryptionEnabled, so nothing was stored: push over HTTP", queue)
	}
	return result.Appends[0].Base, nil
}
