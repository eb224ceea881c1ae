package window_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"queen/stages"
	"queen/stages/record"
	"queen/window"
)

// The cutter closes a window when it reaches the target size, and at each full hour.
func Example() {
	at := func(clock string) record.Micros {
		t, _ := time.Parse(time.DateTime, "2026-10-02 "+clock)
		return record.MicrosOf(t)
	}

	rules := window.Rules{Target: 1000, MaxAge: 5 * time.Minute, Align: window.Hour}
	cutter, err := window.New(rules, at("09:57:00"), 1, nil)
	if err != nil {
		log.Fatal(err)
	}

	batch := stages.Batch{
		Appends: []stages.AppendSize{
			{TS: at("09:57:10"), Weight: 600},
			{TS: at("09:58:00"), Weight: 600},
			{TS: at("09:59:00"), Weight: 100},
			{TS: at("10:01:00"), Weight: 100},
		},
		Watermark: at("10:02:00"),
	}
	err = cutter.Do(context.Background(), batch, func(w stages.Window) error {
		fmt.Printf("window %d ends at %s with %d bytes (%s)\n", w.K, w.End.ISO(), w.Weight, w.Reason)
		return nil
	})
	fmt.Println("still open:", cutter.HasPending(), "error:", err)

	// Output:
	// window 1 ends at 2026-10-02T09:59:00.000000Z with 1200 bytes (size)
	// window 2 ends at 2026-10-02T10:00:00.000000Z with 100 bytes (boundary)
	// still open: true error: <nil>
}
