package node

import (
	"context"
	"strconv"

	"queen/broker/api"
	"queen/internal/config"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// fetchConcurrencyKey is the KV entry with the override of QUEEN_S3_FETCH_CONCURRENCY. The entry is
// in the sink namespace of the default tenant, which clients cannot write.
const fetchConcurrencyKey = "override:fetch-concurrency"

// overrideFetchConcurrency implements api.Options.OverrideFetchConcurrency. It also works on a node
// that runs no sink.
func (n *Node) overrideFetchConcurrency(ctx context.Context, value *int) error {
	op := sinkapi.Op{Kind: sinkapi.OpDelete, Key: fetchConcurrencyKey}
	if value != nil {
		if err := config.CheckFetchConcurrency(*value); err != nil {
			return api.RequestError(err.Error())
		}
		op = sinkapi.Op{Kind: sinkapi.OpPut, Key: op.Key, Value: []byte(strconv.Itoa(*value)), Forever: true}
	}
	_, _, err := n.broker.KV(record.DefaultTenant).Batch(ctx, []sinkapi.Op{op})
	return err
}

// fetchConcurrencyOverride returns the override in this node's copy of the KV store, or 0 if none
// is set.
// An override that cannot be read counts as none, because mirroring is correct at any concurrency.
func (n *Node) fetchConcurrencyOverride() int {
	entries, err := n.broker.LocalKV(record.DefaultTenant).Entries(context.Background(), []string{fetchConcurrencyKey})
	if err != nil || len(entries) == 0 {
		return 0
	}
	value, err := strconv.Atoi(string(entries[0].Value))
	if err != nil {
		return 0
	}
	return value
}
