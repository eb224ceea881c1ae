package sinkapi_test

import (
	"fmt"
	"log"

	"queen/stages/sinkapi"
)

// A commit pointer says up to which timestamp the lake has a queue.
func ExampleParsePointer() {
	pointer, err := sinkapi.ParsePointer([]byte(`{"k":7,"tEnd":"2026-10-02T10:00:00.000000Z","records":1200}`))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("window %d has %d records, and ends at %s\n", pointer.K, pointer.Records, pointer.End.ISO())

	// Output:
	// window 7 has 1200 records, and ends at 2026-10-02T10:00:00.000000Z
}
