package sink

import (
	"context"
	"fmt"
	"iter"
	"net/url"
	"strings"

	"queen/commit"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

func (o *output) lake(client *s3client.Client, queue string) upload.Lake {
	return upload.Lake{Client: client, Identity: o.identity(queue), Prefix: o.cfg.Prefix}
}

// lakeGuard returns the checks that keep the queue from overwriting windows in its lake, for example
// after a restore from a backup. They block the queue until an operator resumes it (resume.go).
func (o *queueOutput) lakeGuard() commit.LakeGuard {
	return commit.LakeGuard{Lease: o.lease, Lake: o.lake(o.leased, o.name)}
}

// explainLakeAhead returns the error that the operator of a blocked queue sees.
func (o *output) explainLakeAhead(ahead *commit.LakeAheadError) error {
	position := "has no commit pointer for it"
	if ahead.Committed > 0 {
		position = fmt.Sprintf("has committed only up to window %d", ahead.Committed)
	}
	command := "queen lake resume"
	if o.cfg.Tenant != record.DefaultTenant {
		command += " --tenant " + o.cfg.Tenant.String()
	}

	return fmt.Errorf(
		"the bucket already holds windows of queue %q (%s), but this broker %s: "+
			"if the broker runs on the wrong data directory, correct QUEEN_RAFT_DIR; "+
			"if the lake belongs to another broker or sink, use another QUEEN_S3_PREFIX; "+
			"only after a restore or a loss of data, run `%s` to continue after the lake's last window",
		ahead.Queue, ahead.Key, position, command)
}

// FindBlockedQueue returns the first queue that cfg selects and that the sink of a new broker would
// block, or "" if there is none. It needs no broker. The number of requests grows with the number
// of queues, so ctx should have a deadline.
func FindBlockedQueue(ctx context.Context, client *s3client.Client, cfg *config.Sink) (string, error) {
	for queue, err := range selectedQueues(ctx, client, cfg) {
		if err != nil {
			return "", err
		}

		identity := upload.Identity{Sink: cfg.Name, Tenant: cfg.Tenant, Queue: queue}
		lake := upload.Lake{Client: client, Identity: identity, Prefix: cfg.Prefix}
		key, err := commit.Position{}.FindUnexplained(ctx, lake)
		if err != nil {
			return "", err
		}
		if key != "" {
			return queue, nil
		}
	}
	return "", nil
}

// selectedQueues yields the queues that cfg names, and then those with objects in the lake that its
// patterns match. It may yield a queue more than once.
func selectedQueues(ctx context.Context, client *s3client.Client, cfg *config.Sink) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for _, queue := range cfg.Queues {
			if !yield(queue, nil) {
				return
			}
		}

		if !cfg.All && len(cfg.Patterns) == 0 {
			return
		}
		for queue, err := range queuesInLake(ctx, client, cfg) {
			isSelected := queue != "" && cfg.MatchesPattern(queue) != sinkstate.NotSelected
			if (isSelected || err != nil) && !yield(queue, err) {
				return
			}
		}
	}
}

// queuesInLake yields the queues that have objects in the tenant's part of the lake, and ends after an error.
// It may yield a queue twice, and yields "" for a directory with an invalid name.
func queuesInLake(ctx context.Context, client *s3client.Client, cfg *config.Sink) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for _, root := range []string{
			sinkapi.MetadataRoot(cfg.Prefix, cfg.Tenant, ""), sinkapi.DataRoot(cfg.Prefix, cfg.Tenant, ""),
		} {
			root = strings.TrimSuffix(root, "/") // now it ends in queue=
			for dir, err := range client.ListDirectories(ctx, root) {
				if err != nil {
					yield("", err)
					return
				}

				escaped, _, _ := strings.Cut(strings.TrimPrefix(dir.Key, root), "/")
				queue, _ := url.PathUnescape(escaped)
				if !yield(queue, nil) {
					return
				}
			}
		}
	}
}
