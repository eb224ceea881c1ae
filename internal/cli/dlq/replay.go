package dlq

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"queen/broker/api"
	"queen/internal/cli/client"
)

// ReplayResult says what happened to each selected dead letter. Selected is the sum of the rest.
type ReplayResult struct {
	Selected int `json:"selected"`
	Replayed int `json:"replayed"`
	// Duplicates were removed without a push, because the partition already had a record with the
	// transaction ID of their replay.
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
	// OutcomeUnknown means that the broker may have replayed the dead letter all the same.
	OutcomeUnknown bool `json:"outcomeUnknown"`
}

// Replay replays the dead letters one at a time, in the order of each partition, and calls advance
// after each. After a failure it leaves the rest of that partition, because those messages would
// overtake the failed one. It ends early when ctx ends, or after a failure that the other
// partitions would have too.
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
		// A response was lost, and now the dead letter is gone. Look for the record of its replay.
		message := "/api/v1/messages/" + url.PathEscape(l.partitionID) + "/" + url.PathEscape("dlq:"+l.id)
		if s.broker.Get(uninterrupted, message, nil) == nil {
			return api.ReplayResponse{}, false, nil
		}
	}
	return resp, unknown, err
}

// affectsAll reports whether err is about the broker or the caller, and not about one dead letter.
func (s *Selection) affectsAll(ctx context.Context, err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return !ok || s.broker.IsTemporary(ctx, err) || e.Status == http.StatusUnauthorized ||
		e.Status == http.StatusForbidden || e.Status == http.StatusInsufficientStorage
}
