// Producer pushes three invoices. Each is stored once, however often the request is sent.
package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

var broker = cmp.Or(os.Getenv("QUEEN_BROKER"), "http://127.0.0.1:6632")

func main() {
	var items []map[string]any
	for i, customer := range []string{"ada", "ben", "ada"} {
		number := i + 1
		items = append(items, map[string]any{
			"queue":     "invoices",
			"partition": customer, // the invoices of one customer keep their order
			"payload":   map[string]int{"number": number, "total": 42},
			// The id comes from the data, so it is the same after a restart.
			"transactionId": fmt.Sprintf("invoice-%d", number),
		})
	}

	if err := push(items); err != nil {
		log.Fatal(err)
	}
	fmt.Println("stored", len(items), "invoices")
}

// push stores all items or none. After an error they may be stored: keep their ids.
func push(items []map[string]any) error {
	body, err := json.Marshal(map[string]any{"items": items})
	if err != nil {
		return err
	}

	client := http.Client{Timeout: 40 * time.Second} // the broker may take 30 s
	for _, delay := range []int{0, 1, 2, 4, 8, 16, 32} {
		time.Sleep(time.Duration(delay) * time.Second)
		resp, err := client.Post(broker+"/api/v1/push", "application/json", bytes.NewReader(body))
		if err != nil {
			log.Println("push failed:", err)
			continue
		}
		text, _ := io.ReadAll(resp.Body) // the status alone decides
		resp.Body.Close()

		switch code := resp.StatusCode; {
		case code == http.StatusCreated: // stored now, or by an earlier attempt
			return nil
		case code >= 500, code == http.StatusRequestTimeout, code == http.StatusTooManyRequests:
			log.Printf("push failed: %s: %s", resp.Status, text)
		default:
			return fmt.Errorf("push refused: %s: %s", resp.Status, text)
		}
	}
	return errors.New("giving up: push again later, with the same ids")
}
