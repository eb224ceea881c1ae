package rows_test

import (
	"context"
	"fmt"
	"iter"
	"log"
	"os"
	"time"

	"queen/encode/rows"
	"queen/stages/record"
)

// Pump does the concurrent part of a format with one line per record. The format only writes lines.
func ExamplePump() {
	input := rows.Rows{
		Appends: []record.Append{{Weight: order{}.Header().Weight}},
		List:    &record.Listing{Partitions: []record.Partition{{Name: "eu"}}, Records: 1},
		Read: func(_ context.Context, _ []record.Append, into func(int, record.Body) error) error {
			return into(0, order{})
		},
	}
	newFormatter := func(reserve rows.ReserveFunc) rows.Formatter { return tabSeparated{reserve: reserve} }
	if err := rows.Pump(context.Background(), os.Stdout, input, newFormatter); err != nil {
		log.Fatal(err)
	}

	// Output:
	// eu	{"total":42}
}

type tabSeparated struct{ reserve rows.ReserveFunc }

func (f tabSeparated) Append(dst []byte, partition string, _ *record.Header, body record.Body) ([]byte, error) {
	for r, err := range body.Records() {
		if err != nil {
			return dst, err
		}
		if dst, err = f.reserve(dst, len(partition)+len(r.Payload)+2); err != nil {
			return dst, err
		}
		dst = fmt.Appendf(dst, "%s\t%s\n", partition, r.Payload)
	}
	return dst, nil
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
