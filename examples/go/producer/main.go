// Producer pushes three invoices. Each is stored once, even if the program runs again within an hour.
package main

import (
	"context"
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

	var items []client.Item
	for i, customer := range []string{"ada", "ben", "ada"} {
		items = append(items, client.Item{
			Partition: customer,                    // the invoices of one customer keep their order
			TxID:      fmt.Sprint("invoice-", i+1), // from the data, so it is the same after a restart
			Payload:   fmt.Appendf(nil, `{"number":%d,"total":42}`, i+1),
		})
	}

	if _, err := queen.Push(context.Background(), "invoices", items...); err != nil {
		log.Fatal(err)
	}
	fmt.Println("stored", len(items), "invoices")
}
