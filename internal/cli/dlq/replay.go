package dlq

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"queen/broker/api"
	"queen/internal/cli/client"
)

// ReplayResult says what happened to each selected dead letter. Selected equals the sum of the
// other counts, including len(Failed).
type ReplayResult struct {
	Selected int `json:"selected"`
	Replayed int `json:"replayed"`
	// Duplicates counts the dead letters that were removed without a push, because the partition
	// already had a record with the replay's transaction ID, "dlq:<id>".
	Duplicates int       `json:"duplicates"`
	Gone       int       `json:"gone"` // replayed or deleted by someone else
	Failed     []Failure `json:"failed"`
	NotTried   int       `json:"notTried"`
}

// Failure is a dead letter whose replay failed.
type Failure struct {
	ID        string `json:"id"`
	Queue     string `json:"queue"`
	Partition string `json:"partition"`
	Error     string `json:"error"`
	// OutcomeUnknown means that the broker may have replayed the dead letter despite the error.
	OutcomeUnknown bool `json:"outcomeUnknown"`
}

// Replay replays the dead letters one at a time, in offset order within each partition, and calls
// advance after each dead letter. After a failure it skips the rest of that partition, because
// those messages would overtake the failed message. Replay stops early when ctx ends, or after an
// error that would also affect the other partitions, such as a full disk.
func (s *Selection) Replay(ctx context.Context, advance func()) ReplayResult {
	result := ReplayResult{Selected: s.Len(), NotTried: s.Len(), Failed: []Failure{}}
	failedPartition := ""
	for _, l := range s.letters {
		if ctx.Err() != nil {
			break
		}
		if l.partitionID == failedPartition {
			continue
		}
		result.NotTried--
		resp, unknown, err := s.replay(ctx, l)
		advance()
		switch {
		case err == nil && resp.Result == "duplicate":
			result.Duplicates++
		case err == nil:
			result.Replayed++
		case client.HasStatus(err, http.StatusNotFound) && !unknown:
			result.Gone++
		default:
			result.Failed = append(result.Failed, Failure{
				ID: l.id, Queue: l.queue, Partition: l.partition, Error: err.Error(), OutcomeUnknown: unknown,
			})
			if s.affectsAll(ctx, err) {
				return result
			}
			failedPartition = l.partitionID
		}
	}
	return result
}

// replay replays one dead letter. unknown reports whether it may have been replayed despite err.
//
// A retry is safe, because the broker pushes the message and removes the dead letter in one
// transaction. When ctx ends, replay stops retrying, but still waits for the response to the
// request that it has sent. Otherwise the outcome of every interrupted command would be unknown.
func (s *Selection) replay(ctx context.Context, l letter) (resp api.ReplayResponse, unknown bool, err error) {
	uninterrupted := context.WithoutCancel(ctx)
	err = s.broker.Retry(ctx, func() (err error) {
		resp, err = s.broker.ReplayDeadLetter(uninterrupted, l.id)
		unknown = unknown || client.OutcomeUnknown(err)
		return err
	})
	if unknown && client.HasStatus(err, http.StatusNotFound) {
		// A response was lost, and now the dead letter is gone. If the partition has a record with
		// the replay's transaction ID, the replay has succeeded.
		message := "/api/v1/messages/" + url.PathEscape(l.partitionID) + "/" + url.PathEscape("dlq:"+l.id)
		if s.broker.Get(uninterrupted, message, nil) == nil {
			return api.ReplayResponse{}, false, nil
		}
	}
	return resp, unknown, err
}

// affectsAll reports whether every other dead letter would fail with err too, for example because
// the broker is down or rejects the token.
func (s *Selection) affectsAll(ctx context.Context, err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return !ok || s.broker.IsTemporary(ctx, err) || e.Status == http.StatusUnauthorized ||
		e.Status == http.StatusForbidden || e.Status == http.StatusInsufficientStorage
}
