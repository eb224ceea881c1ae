package api

import (
	"context"
	"slices"
	"strconv"

	"queen/broker/command"
	"queen/broker/kv"
	"queen/broker/state"
	"queen/stages/record"
)

// TopicNamespace is the KV namespace of the Kafka listener's entries (docs/reference/formats.md).
const TopicNamespace = "queen-kafka"

// TopicKey returns the key of the entry that says that a queue is used as a Kafka topic. The key
// has the queue's ID, so a queue that is created again does not inherit the entry.
func TopicKey(queue record.QueueID) string { return "topic/" + strconv.FormatUint(uint64(queue), 10) }

// findTopicKey returns the TopicKey of a queue of the caller, or "" if there is no such entry.
func (s *server) findTopicKey(ctx context.Context, queue string) (key string, err error) {
	tenant := callerOf(ctx).tenantID
	err = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		q, ok := rd.Queue(tenant, queue)
		if !ok {
			return nil
		}
		entry, _, err := rd.Document(tenant, TopicNamespace, TopicKey(q.ID))
		key = entry.Key
		return err
	})
	return key, err
}

// checkTopicOptions rejects removeEmptyPartitions for a Kafka topic. A partition that is removed
// starts again at offset 0, so a consumer that has kept its offset would skip records.
func (s *server) checkTopicOptions(ctx context.Context, cmd *command.Configure) error {
	removes := func(o command.Option) bool { return o.Number == command.OptRemoveEmptyPartitions && o.Bool }
	if !slices.ContainsFunc(cmd.Options, removes) {
		return nil
	}
	s.tryCatchUp(ctx)
	key, err := s.findTopicKey(ctx, cmd.Queue)
	if key != "" {
		return badRequestf("removeEmptyPartitions cannot be set, because queue %q is a Kafka topic, "+
			"whose consumers keep offsets. Nothing was changed", cmd.Queue)
	}
	return err
}

// proposeKV runs one single-key operation of the caller, in any namespace.
func (s *server) proposeKV(ctx context.Context, op kv.Op) (kv.Result, error) {
	ops := []kv.Op{op}
	if err := kv.Validate(ops); err != nil {
		return kv.Result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, kvTimeout)
	defer cancel()
	cmd := command.KV{Tenant: callerOf(ctx).tenantID, Ops: ops}
	out, err := propose[*kv.Outcome](ctx, s, command.KindKV, cmd.Append(nil))
	if err != nil {
		return kv.Result{}, err
	}
	return out.Results[0], nil
}
