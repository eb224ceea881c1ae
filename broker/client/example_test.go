package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"queen/broker/client"
)

func ExampleClient_Push() {
	queen, err := client.New(client.Options{Address: os.Getenv("QUEEN_BROKER")})
	if err != nil {
		log.Fatal(err)
	}

	order := client.Item{Partition: "ada", TxID: "order-1", Payload: []byte(`{"total":42}`)}
	for range 2 {
		result, err := queen.Push(context.Background(), "orders", order)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(result.Stored, "stored,", result.Duplicates, "duplicate, at", result.Offsets)
	}
	// Output:
	// 1 stored, 0 duplicate, at [0]
	// 0 stored, 1 duplicate, at [0]
}

func ExampleClient_Consume() {
	queen, err := client.New(client.Options{Address: os.Getenv("QUEEN_BROKER")})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background()) // or signal.NotifyContext
	defer stop()
	if _, err := queen.Push(ctx, "emails", client.Item{Payload: []byte(`"hello"`)}); err != nil {
		log.Fatal(err)
	}

	busy := true
	send := func(_ context.Context, m client.Message) error {
		fmt.Printf("sending %s\n", m.Payload)
		if busy {
			busy = false
			return errors.New("the mail server is busy")
		}
		stop()
		return nil
	}
	fmt.Println(queen.Consume(ctx, client.PopRequest{Queue: "emails", Group: "mailer"}, send))
	// Output:
	// sending "hello"
	// sending "hello"
	// context canceled
}

// Pop, Extend and Ack suit work on a whole batch, such as one insert into a database.
func ExampleClient_Pop() {
	queen, err := client.New(client.Options{Address: os.Getenv("QUEEN_BROKER")})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	_, err = queen.Push(ctx, "clicks", client.Item{Payload: []byte("1")}, client.Item{Payload: []byte("2")})
	if err != nil {
		log.Fatal(err)
	}

	lease, err := queen.Pop(ctx, client.PopRequest{Queue: "clicks", Group: "loader", Wait: 30 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	if err := queen.Extend(ctx, lease, 10*time.Minute); err != nil {
		log.Fatal(err)
	}

	fmt.Println("loaded", len(lease.Messages), "clicks")
	if err := queen.Ack(ctx, lease, lease.Acks(client.Completed)...); err != nil {
		log.Fatal(err)
	}
	// Output: loaded 2 clicks
}

func ExampleClient_Fetch() {
	queen, err := client.New(client.Options{Address: os.Getenv("QUEEN_BROKER")})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	if _, err := queen.Push(ctx, "prices", client.Item{Partition: "tea", Payload: []byte("4.50")}); err != nil {
		log.Fatal(err)
	}

	entry := client.FetchEntry{Queue: "prices", Partition: "tea", Offset: 0}
	results, err := queen.Fetch(ctx, client.FetchRequest{Entries: []client.FetchEntry{entry}})
	if err != nil {
		log.Fatal(err)
	}
	if results[0].Err != nil {
		log.Fatal(results[0].Err)
	}
	for _, r := range results[0].Records {
		fmt.Printf("offset %d: %s\n", r.Offset, r.Payload)
	}
	// Output: offset 0: 4.50
}

func ExampleClient_Configure() {
	queen, err := client.New(client.Options{Address: os.Getenv("QUEEN_BROKER")})
	if err != nil {
		log.Fatal(err)
	}

	options := map[string]any{"retentionEnabled": true, "retentionSeconds": 24 * time.Hour, "retryLimit": 10}
	fmt.Println(queen.Configure(context.Background(), "invoices", options))
	// Output: <nil>
}
