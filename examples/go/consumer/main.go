// Consumer bills invoices until it is stopped, and acks each batch in one request.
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

const query = "consumerGroup=billing&subscriptionMode=all&batch=100&partitions=25&wait=true"

type message struct {
	ConsumerGroup, PartitionID, TransactionID, LeaseID string
	Data                                               json.RawMessage
}

func main() {
	for {
		if err := consumeBatch(); err != nil {
			log.Fatal(err)
		}
	}
}

// bill is your work. It must tolerate repeats, and finish a batch within the lease of 60 s.
func bill(data []byte) error {
	var invoice struct {
		Number int
		Total  float64
	}
	if err := json.Unmarshal(data, &invoice); err != nil {
		return err
	}
	if invoice.Total < 0 {
		return errors.New("negative total")
	}
	fmt.Println("billed invoice", invoice.Number)
	return nil
}

func consumeBatch() error {
	var batch struct{ Messages []message }
	if err := call("GET", "/api/v1/pop/queue/invoices?"+query, nil, &batch); err != nil || len(batch.Messages) == 0 {
		return err
	}

	var acks []map[string]string
	failed := map[string]bool{}
	for _, m := range batch.Messages {
		if failed[m.PartitionID] {
			continue // it is delivered again, after the message that failed
		}

		ack := map[string]string{"consumerGroup": m.ConsumerGroup, "partitionId": m.PartitionID,
			"transactionId": m.TransactionID, "leaseId": m.LeaseID, "status": "completed"}
		if err := bill(m.Data); err != nil {
			ack["status"] = "failed"
			ack["error"] = err.Error()
			failed[m.PartitionID] = true
		}
		acks = append(acks, ack)
	}

	var results []struct {
		Success              bool
		TransactionID, Error string
	}
	body, _ := json.Marshal(map[string]any{"acknowledgments": acks}) // strings cannot fail
	if err := call("POST", "/api/v1/ack/batch", body, &results); err != nil {
		return err
	}

	for _, result := range results {
		if !result.Success { // despite status 200; the message may be delivered again
			log.Println("ack rejected:", result.TransactionID, result.Error)
		}
	}
	return nil
}

// call sends a request until the broker accepts or refuses it. Pops and acks are safe to repeat.
func call(method, path string, body []byte, result any) error {
	client := http.Client{Timeout: 40 * time.Second} // a pop waits for 30 s, then gets 204
	for ; ; time.Sleep(time.Second) {
		req, err := http.NewRequest(method, broker+path, bytes.NewReader(body))
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/json")

		resp, err := client.Do(req)
		if err != nil {
			log.Println("retrying:", err)
			continue
		}
		text, err := io.ReadAll(resp.Body)
		resp.Body.Close()

		switch code := resp.StatusCode; {
		case err != nil:
			log.Println("retrying:", err)
		case code == http.StatusNoContent:
			return nil
		case code == http.StatusOK:
			return json.Unmarshal(text, result)
		case code >= 500, code == http.StatusRequestTimeout, code == http.StatusTooManyRequests:
			log.Printf("retrying: %s: %s", resp.Status, text)
		default:
			return fmt.Errorf("request refused: %s: %s", resp.Status, text)
		}
	}
}
