package roster

import (
	"context"

	"queen/internal/config"
	"queen/upload/s3client"
)

// CountQueues returns how many queues the roster of a sink lists, or 0 if there is no roster. It needs no broker.
func CountQueues(ctx context.Context, client *s3client.Client, sink *config.Sink) (int, error) {
	k := Keeper{opts: Options{Sink: sink, Client: client}}
	stored, err := k.read(ctx)
	if err != nil {
		return 0, err
	}
	return len(stored.Queues), nil
}
