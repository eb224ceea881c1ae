package commit

import (
	"context"
	"errors"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// ErrLakeAhead means that the bucket contains windows which the broker does not know, for example
// because the broker runs on a new or a restored data directory. Writing would overwrite them.
var ErrLakeAhead = errors.New("the bucket already holds windows that this broker has not written")

// Lake finds the windows of a queue that a bucket holds. upload.Lake implements it. Conflict and
// AnyAfter return the key of an object, or "" if they find none.
type Lake interface {
	// Location returns the key prefix and the name of the queue under which the Lake looks.
	Location() (prefix, queue string)
	// Conflict looks for a manifest of window k that does not describe the intent own, which may be nil.
	Conflict(ctx context.Context, k uint64, own *sinkapi.Intent) (key string, err error)
	// AnyAfter looks for an object of a window after window k, which ends at end.
	AnyAfter(ctx context.Context, k uint64, end record.Micros) (key string, err error)
}

// FindUnexplained looks in the bucket for an object that belongs neither to a committed window nor to
// the open intent. It returns the object's key, or "" if there is no such object.
func (p Position) FindUnexplained(ctx context.Context, lake Lake) (key string, err error) {
	if p.Redo == nil {
		return lake.AnyAfter(ctx, p.K, p.At)
	}
	if key, err := lake.Conflict(ctx, p.Redo.K, p.Redo); key != "" || err != nil {
		return key, err
	}
	return lake.AnyAfter(ctx, p.Redo.K, p.Redo.End)
}
