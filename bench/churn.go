package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/cli/bench"
)

const (
	churnQueue = "churn"
	// The run has churnRounds rounds. Each round creates as many partitions as the limit allows. A
	// partition lives for up to 7 s: 1 s of retention, and then until the next retain command. So
	// about half of the limit is in use at the peak.
	churnRounds    = 5
	churnRoundTime = 15 * time.Second
	churnBatch     = 100 // partitions per push
)

// churnResult is what one round of the churn scenario has measured.
type churnResult struct {
	rejected  int     // pushes
	memoryMiB float64 // the peak
}

// churn creates partitions continuously, until it has made five times QUEEN_MAX_PARTITIONS. A sink
// mirrors the records, a group consumes them, and retention removes the empty partitions.
func (b *suite) churn(ctx context.Context, bin bench.Build) ([]row, error) {
	limit := churnBatch * b.SizeMB
	settings := b.NewSink(b.Destination(false), churnQueue).With(bench.Settings{
		"QUEEN_MAX_PARTITIONS":   strconv.Itoa(limit),
		"QUEEN_S3_SAFE_GUARD_MS": "0",
		"QUEEN_S3_MAX_WINDOW_MS": "1000",
	})
	var rounds [churnRounds]churnResult
	err := b.withBroker(ctx, bin, settings, func(p *bench.Process) error {
		options := `{"queue":"` + churnQueue + `","strict":true,"options":{"removeEmptyPartitions":true,` +
			`"retentionEnabled":true,"completedRetentionSeconds":1,"dedupWindowSeconds":1}}`
		if _, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/configure", nil, []byte(options)); err != nil {
			return err
		}
		group, ctx := errgroup.WithContext(ctx)
		consumeCtx, stopConsuming := context.WithCancel(ctx)
		defer stopConsuming()
		for range consumers {
			group.Go(func() error { return consumeChurn(consumeCtx, p) })
		}
		group.Go(func() (err error) {
			defer stopConsuming()
			for i := 0; i < len(rounds) && err == nil; i++ {
				rounds[i], err = pushChurn(ctx, p, i*limit, limit)
			}
			return err
		})
		return group.Wait()
	})
	if err != nil {
		return nil, err
	}
	rejected := 0
	for _, round := range rounds {
		rejected += round.rejected
	}
	name := fmt.Sprintf("%d new partitions, ", churnRounds*limit)
	memory := row{Name: name + "memory in the last fifth", Value: rounds[churnRounds-1].memoryMiB, Unit: "MiB"}
	growth := row{Name: name + "memory at the end", Value: memory.Value, Unit: "MiB"}
	rows := []row{
		{Name: name + "rejected", Value: float64(rejected), Unit: "pushes"},
		memory.compare(rounds[1].memoryMiB, "the second fifth"),
		// Pebble's 80 MiB of memtables and cache are still filling in the second fifth, so only
		// this row has a target.
		growth.atMost(1.1, rounds[churnRounds-2].memoryMiB, "the fourth fifth"),
	}
	if rejected > 0 {
		err = fmt.Errorf("%d pushes were rejected at the limit of %d partitions", rejected, limit)
	}
	return rows, err
}

// pushChurn creates n partitions of one record each, evenly over churnRoundTime. The partitions are
// numbered from first on.
func pushChurn(ctx context.Context, p *bench.Process, first, n int) (result churnResult, _ error) {
	begin := time.Now()
	for done := 0; done < n; done += churnBatch {
		due := begin.Add(churnRoundTime * time.Duration(done) / time.Duration(n))
		if err := bench.Sleep(ctx, time.Until(due)); err != nil {
			return result, err
		}
		body := []byte(`{"items":[`)
		for order := first + done; order < first+done+churnBatch; order++ {
			body = fmt.Appendf(body, `{"queue":%q,"partition":"order-%d","transactionId":"t","payload":"%0*d"},`,
				churnQueue, order, bench.EventBytes, order)
		}
		body = append(bytes.TrimSuffix(body, []byte(",")), "]}"...)
		resp, err := bench.Request(ctx, http.MethodPost, p.URL+"/api/v1/push", nil, body)
		if bytes.Contains(resp, []byte("QUEEN_MAX_PARTITIONS")) {
			result.rejected++
		} else if err != nil {
			return result, err
		}
		result.memoryMiB = max(result.memoryMiB, memoryMiB(p.PID()))
	}
	return result, nil
}

// consumeChurn completes messages until ctx ends.
func consumeChurn(ctx context.Context, p *bench.Process) error {
	url := popURL(p, churnQueue, "workers", "wait=true&autoAck=true&batch=64&partitions=64")
	for {
		_, err := bench.Request(ctx, http.MethodGet, url, nil, nil)
		if errors.Is(ctx.Err(), context.Canceled) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
