package record_test

import (
	"fmt"
	"log"
	"time"

	"queen/stages/record"
)

// A timestamp of the log has microseconds, and decides in which hour of the lake a record is.
func Example() {
	ts, err := record.ParseISO("2026-10-02T09:57:10.123456Z")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ts.Floor(time.Hour).ISO())
	fmt.Println("queue=" + record.EscapeName("orders/eu"))

	// Output:
	// 2026-10-02T09:00:00.000000Z
	// queue=orders%2Feu
}
