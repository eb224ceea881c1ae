package roster

import (
	"context"
	"errors"
	"fmt"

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

// MayExist reports whether an error of CountQueues leaves a roster possible that a new cluster needs. A denial
// does so only if a listing shows the roster, because a key that cannot list also gets 403 for a missing object.
func MayExist(err error) bool {
	return err != nil && (errors.Is(err, errDenied) || !s3client.IsAccessDenied(err))
}

// CheckAccess fails if a node that waits for the roster of a sink could neither read it nor learn that there is
// none. It needs no broker.
func CheckAccess(ctx context.Context, client *s3client.Client, sink *config.Sink) error {
	k := Keeper{opts: Options{Sink: sink, Client: client}}
	const wouldWait = "with QUEEN_S3_WAIT_FOR_ROSTER=true, an empty cluster would wait"
	switch _, err := k.list(ctx); {
	case s3client.IsRejected(err):
		return fmt.Errorf("QUEEN_S3_WAIT_FOR_ROSTER=true needs s3:ListBucket, to tell that there is no roster: %w", err)
	case err != nil:
		return fmt.Errorf("%s: %w", wouldWait, err)
	}

	switch _, err := k.read(ctx); {
	case s3client.IsAccessDenied(err): // the error names only s3:GetObject
		return fmt.Errorf("%s, because %s: %w", wouldWait, waitReason(err), err)
	case err != nil:
		return fmt.Errorf("%s: %w", wouldWait, err)
	}
	return nil
}
