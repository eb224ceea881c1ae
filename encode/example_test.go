package encode_test

import (
	"context"
	"iter"
	"log"
	"os"
	"time"

	"queen/encode"
	"queen/stages/record"
)

// A format turns the records of a window into the bytes of an object. The payload is copied as it is.
func Example() {
	format, err := encode.NewRegistry().Lookup("jsonl", "none", 0)
	if err != nil {
		log.Fatal(err)
	}
	input := encode.Rows{
		Appends: []record.Append{{Weight: order{}.Header().Weight}},
		List:    &record.Listing{Partitions: []record.Partition{{Name: "eu"}}, Records: 1},
		Read: func(_ context.Context, _ []record.Append, into func(int, record.Body) error) error {
			return into(0, order{})
		},
	}
	if _, err := format.Encode(context.Background(), os.Stdout, input); err != nil {
		log.Fatal(err)
	}

	// Output:
	// {"partition":"eu","offset":0,"transactionId":"id-1","ts":"2026-10-02T10:00:00.000000Z","payload":{"total":42}}
}

// order is the body of an append with one record. A program gets bodies from sinkapi.Log.Bodies.
type order struct{}

const payload = `{"total":42}`

func (order) Header() record.Header {
	ts := record.MicrosOf(time.Date(2026, 10, 2, 10, 0, 0, 0, time.UTC))
	return record.Header{TS: ts, Count: 1, Weight: int32(record.Weight(len("id-1"), len("eu"), len(payload)))}
}

func (order) Records() iter.Seq2[record.Record, error] {
	return func(yield func(record.Record, error) bool) {
		yield(record.Record{TxID: []byte("id-1"), Payload: []byte(payload)}, nil)
	}
}
