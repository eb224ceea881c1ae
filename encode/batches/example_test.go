package batches_test

import (
	"context"
	"fmt"
	"log"

	"github.com/apache/arrow-go/v18/arrow"
	"github.com/apache/arrow-go/v18/arrow/array"

	"queen/encode/batches"
	"queen/stages/typed"
)

// A format calls Read in its method Encode, with the rows that it was given.
func ExampleRead() {
	input := newRows(`{"total":42.00}`, `{"note":"free"}`, `{"total":17.50}`)
	input.Columns = typed.NextColumns(nil, []typed.Column{
		{Name: "total", Type: typed.Double, Path: []string{"total"}},
	}, 0)

	_, err := batches.Read(context.Background(), input, func(batch arrow.RecordBatch) error {
		totals := batch.Column(batch.Schema().FieldIndices("total")[0]).(*array.Float64)
		fmt.Println(totals)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}

	// Output:
	// [42 (null) 17.5]
}
