package cli

import (
	"context"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// HistoryBeginsAgain is the effect of a command after which offsets may repeat in the lake.
const HistoryBeginsAgain = "its history begins again, so consumers can no longer read the records that only " +
	"the lake has now"

// HistoryQueues returns the sorted names of a tenant's queues with the option sinkHistoryDays. If
// queue is not empty, it considers only that queue.
func HistoryQueues(ctx context.Context, c *adminclient.Client, tenant, queue string) []string {
	if tenant != "" && tenant != record.DefaultTenant.String() { // other tenants have no history
		return nil
	}
	return queuesWithHistory(registeredSinks(ctx, c), func(name string, _ sinkstate.QueueOptions) bool {
		return queue == "" || name == queue
	})
}

// HistoryQueuesOf returns the sorted names of the queues with sinkHistoryDays that a sink mirrors or has paused.
// If selector is not empty, it considers only the queues that the sink mirrors because of that name
// or pattern.
func HistoryQueuesOf(ctx context.Context, c *adminclient.Client, sink, selector string) []string {
	resp := registeredSinks(ctx, c)
	sinks := sinkstate.Registrations(resp.Sinks)
	rest, _ := sinks.Remove(sink, selector)
	return queuesWithHistory(resp, func(name string, o sinkstate.QueueOptions) bool {
		if resp.Relations[sink][name] == sinkstate.Paused {
			return selector == name || len(rest) < len(sinks)
		}
		return len(rest.Covering(name, o)) < len(sinks.Covering(name, o))
	})
}

// registeredSinks returns nothing if the request fails. The command's own request then reports the reason.
func registeredSinks(ctx context.Context, c *adminclient.Client) protocol.SinksResponse {
	resp, _ := c.Sinks(ctx)
	return resp
}

func queuesWithHistory(resp protocol.SinksResponse, wanted func(string, sinkstate.QueueOptions) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(resp.Options)), func(name string) bool {
		return resp.Options[name].HistoryDays == 0 || !wanted(name, resp.Options[name])
	})
}

// WarnAboutHistory says what a command does to the history of some queues.
func WarnAboutHistory(cmd *cobra.Command, queues []string, effect string) {
	for _, queue := range queues {
		Warnf(cmd, "queue %q has sinkHistoryDays: %s", queue, effect)
	}
}
