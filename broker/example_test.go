package broker_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"queen/broker"
	"queen/stages/record"
)

// A program embeds a broker, pushes records, and finds them in the log, as the source of a pipeline does.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "queen")
	check(err)
	defer os.RemoveAll(dir)
	b, err := broker.New(broker.Options{Dir: dir, NodeID: 1, Now: time.Now, Fatal: check})
	check(err)
	check(b.Open(ctx))
	defer b.Close()

	_, err = b.Push(ctx, record.DefaultTenant, "orders", "eu", []byte(`{"order":1}`), []byte(`{"order":2}`))
	check(err)

	queue, _ := b.FindQueue(record.DefaultTenant, "my-sink", "orders")
	records := b.Log(record.DefaultTenant)
	for h, err := range records.Headers(ctx, queue.ID, record.Beginning, records.SafeTime()+1) {
		check(err)
		fmt.Printf("%d records from offset %d\n", h.Count, h.Base)
	}

	// Output:
	// 2 records from offset 0
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
