// This program uses the Go client as an application would, until it gets SIGTERM:
//
//	application ADDRESSES push|consume PAUSE
//
// It pushes or consumes the numbers from 0, in four partitions, and pauses before each number.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"queen/broker/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	queen, err := client.New(client.Options{Address: os.Args[1]})
	check(err)
	pause, err := time.ParseDuration(os.Args[3])
	check(err)

	if os.Args[2] == "consume" {
		request := client.PopRequest{Queue: "orders", Group: "billing", Partitions: 4, LeaseTime: 5 * time.Second}
		check(queen.Consume(ctx, request, func(_ context.Context, m client.Message) error {
			time.Sleep(pause)
			fmt.Printf("handled %s at %d\n", m.Payload, time.Now().UnixMilli())
			return nil
		}))
		return
	}

	for n := int64(0); ctx.Err() == nil; n++ {
		time.Sleep(pause)
		item := client.Item{Partition: fmt.Sprint(n % 4), Payload: fmt.Append(nil, n)}
		result, err := queen.Push(context.Background(), "orders", item)
		check(err)
		if result.Offsets[0] != n/4 {
			log.Fatalf("number %d got the offset %d, so a record is lost or stored twice", n, result.Offsets[0])
		}
		fmt.Println("pushed", n)
	}
}

func check(err error) {
	if err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}
