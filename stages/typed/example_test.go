package typed_test

import (
	"fmt"
	"log"

	"queen/stages/typed"
)

// A column gets its id in the first window that contains it, and keeps that id in all later windows.
func ExampleNextColumns() {
	wanted, err := typed.ParseColumns([]byte(`[{"name":"total","type":"double"},{"name":"city","type":"string"}]`))
	if err != nil {
		log.Fatal(err)
	}

	first := typed.NextColumns(nil, wanted[:1], 1000)
	for _, c := range typed.NextColumns(first, wanted, 2000) {
		fmt.Printf("%s has the id %d since %d\n", c.Name, c.ID, c.Since)
	}

	// Output:
	// total has the id 6 since 1000
	// city has the id 7 since 2000
}
