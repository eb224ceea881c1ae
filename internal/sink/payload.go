package sink

import (
	"context"
	"iter"
	"sync/atomic"

	"queen/encode"
	"queen/stages/record"
)

// payloadCounter adds up the payload bytes that an encoder reads. The log knows only the weight of
// a window, which also counts transaction ids, partition names and 64 bytes per record.
type payloadCounter struct{ bytes, records atomic.Int64 }

// take returns the payload bytes of the window that has just been read, and resets the counter. A
// format may read a window more than once (Parquet reads it twice), so the sum is divided by the
// number of passes.
func (c *payloadCounter) take(list *record.Listing) int64 {
	bytes := c.bytes.Swap(0)
	records := c.records.Swap(0)
	if records == 0 {
		return 0
	}
	passes := float64(records) / float64(list.Records)
	return int64(float64(bytes) / passes)
}

// count wraps read. The returned function also counts each payload that its caller iterates over.
func (c *payloadCounter) count(read encode.ReadFunc) encode.ReadFunc {
	return func(
		ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
	) error {
		counted := newCountedBody()
		err := read(ctx, list, appends, func(i int, body record.Body) error {
			counted.Body = body
			return into(i, counted)
		})
		c.bytes.Add(counted.bytes)
		c.records.Add(counted.records)
		return err
	}
}

// countedBody wraps a record.Body and counts its payload bytes. A window can have millions of
// bodies, so one countedBody and its closures are reused for body after body.
type countedBody struct {
	record.Body
	bytes, records int64
	iterator       iter.Seq2[record.Record, error]
}

func newCountedBody() *countedBody {
	b := &countedBody{}
	var next func(record.Record, error) bool
	count := func(r record.Record, err error) bool {
		b.bytes += int64(len(r.Payload))
		b.records++
		return next(r, err)
	}
	b.iterator = func(yield func(record.Record, error) bool) {
		next = yield
		b.Body.Records()(count)
	}
	return b
}

func (b *countedBody) Records() iter.Seq2[record.Record, error] { return b.iterator }
