// Consumer bills invoices until it is stopped.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"

	"queen/broker/client"
)

func main() {
	queen, err := client.New(client.Options{Address: os.Getenv("QUEEN_BROKER")})
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(queen.Consume(context.Background(), client.PopRequest{Queue: "invoices", Group: "billing"}, bill))
}

// bill is your work, and must tolerate repeats. A message that fails four times becomes a dead letter.
func bill(_ context.Context, m client.Message) error {
	var invoice struct {
		Number int
		Total  float64
	}
	if err := json.Unmarshal(m.Payload, &invoice); err != nil {
		return err
	}
	if invoice.Total < 0 {
		return errors.New("negative total")
	}
	fmt.Println("billed invoice", invoice.Number)
	return nil
}
