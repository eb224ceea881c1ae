package console

import (
	"context"
	"slices"
	"strings"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/broker/service/groups"
	"queen/broker/state"
)

// maxPartitionOffset limits how many partitions a request may skip to reach its page. The request
// keeps the skipped partitions in memory, and a queue may have millions of partitions.
const maxPartitionOffset = 10_000

func partitionOrders() orders[GroupPartition] {
	byLag := largestFirst(func(p GroupPartition) int64 { return p.Lag })
	return orders[GroupPartition]{
		"":       byLag,
		"name":   alphabetical(func(p GroupPartition) string { return p.Name }),
		"lag":    byLag,
		"oldest": largestFirst(func(p GroupPartition) float64 { return p.LagSeconds }),
		"leased": largestFirst(func(p GroupPartition) int64 { return p.Leased }),
		"next":   largestFirst(func(p GroupPartition) int64 { return p.Next }),
		"end":    largestFirst(func(p GroupPartition) int64 { return p.End }),
	}
}

// Group returns a GroupDetail. By default, the partitions with the largest
// consumer lag come first.
func (c *Console) Group(ctx context.Context, req Request) (GroupDetail, error) {
	compare, err := partitionOrders().choose(req)
	if err != nil {
		return GroupDetail{}, err
	}
	if req.Offset > maxPartitionOffset {
		return GroupDetail{}, api.BadRequestf(
			"offset is %d, but must be at most %d: search or sort the partitions", req.Offset, maxPartitionOffset)
	}

	config, err := c.findGroup(ctx, req)
	if err != nil {
		return GroupDetail{}, err
	}

	out := GroupDetail{Offset: req.Offset}
	// Only the partitions up to the end of the page are wanted. To bound memory, the list is sorted
	// and cut whenever it has twice that many.
	var first []GroupPartition
	wanted := req.Offset + req.Limit
	search := strings.ToLower(req.Search)

	out.Group, _, err = c.measureGroup(ctx, config, Group{Name: req.Group, Kafka: req.Kafka}, func(p GroupPartition) {
		if !strings.Contains(strings.ToLower(p.Name), search) {
			return
		}
		out.Total++
		first = append(first, p)
		if len(first) == 2*wanted {
			slices.SortFunc(first, compare)
			first = first[:wanted]
		}
	})

	slices.SortFunc(first, compare)
	out.Partitions = pageOf(first, req)
	return out, err
}

// findGroup checks that the group of a request exists, and returns its queue.
func (c *Console) findGroup(ctx context.Context, req Request) (config *state.QueueConfig, err error) {
	exists := false
	err = c.opts.Broker.State().Read(func(rd *state.Reader) error {
		config, _ = rd.Queue(req.Tenant, req.Queue)
		return nil
	})
	if config != nil {
		exists, err = c.groupReader(config).Has(ctx, config, groups.ID{Name: req.Group, Kafka: req.Kafka})
	}
	if err == nil && !exists {
		err = service.Errorf(protocol.CodeNotFound, "there is no group %.256q of queue %.256q", req.Group, req.Queue)
	}
	return config, err
}
