package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// keepPushing pushes an order on each tick and prints a line per committed window, until ctx ends.
func keepPushing(ctx context.Context, url string, tick <-chan time.Time, out io.Writer) error {
	fmt.Fprintf(out, "\nPushing two orders per second until you press Ctrl-C. Watch %s/status or the lake.\n", url)
	seen, err := fetchStatus(ctx, url)
	for pushed := len(sampleRecords()); err == nil; { // the samples cover orders 1 and 2, so the next is 3
		select {
		case <-tick:
		case <-ctx.Done():
			return nil
		}
		if err = pushOrder(ctx, url, pushed); err != nil {
			break
		}
		pushed++
		var now queueStatus
		if now, err = fetchStatus(ctx, url); err == nil && now.K > seen.K {
			seen = now
			fmt.Fprintf(out, "    window %d is in the bucket: %d records pushed, %d mirrored\n",
				now.K, pushed, now.Records)
		}
	}
	if ctx.Err() != nil {
		return nil // cancelled during a request
	}
	return err
}

// pushOrder pushes one more order of one of seven customers.
func pushOrder(ctx context.Context, url string, n int) error {
	body := fmt.Sprintf(
		`{"items":[{"queue":"orders","partition":"cust-%d","payload":{"order":%d,"status":"new","total":%d.50}}]}`,
		1+n%7, n, n%90)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/api/v1/push", strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	_, err = send(req)
	return err
}
