package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/internal/base/retry"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/record"
)

// Any node takes the request for a fill, and stores it in the table's entry (internal/iceberg/fill.go). The
// queue's owner does the work, as a series of compactions.

// fillPollInterval is how soon an owner notices that a fill was requested or cancelled.
const fillPollInterval = 250 * time.Millisecond

// useViews is what a user can do if a fill is impossible.
const useViews = "query a view from `queen lake ddl --broker`, which has the column for earlier records too"

// WithoutTables returns the status of a fill on a node that publishes no tables for the tenant.
func WithoutTables(queue string) protocol.FillResponse {
	return protocol.FillResponse{
		Queue:   queue,
		Refusal: "only an Iceberg table can be filled, and this node's sink publishes none: " + useViews,
	}
}

func (s *Set) isTenants() bool { return s.env.Config.Tenant != record.DefaultTenant }

// refuseFill says why a queue's table cannot be filled now, and what to do instead. It returns "" if
// the table can be filled, provided that it exists.
func (s *Set) refuseFill(queue string) sinkstate.Refusal {
	cfg := s.env.Config
	options := s.env.Queues.Options(queue)
	_, exists := s.env.Queues.Created(queue)
	switch {
	case s.isTenants(): // the Parquet library can allocate gigabytes for a crafted file
		return "the table of a tenant cannot be filled, because Queen reads no Parquet from a tenant's bucket: " +
			useViews
	case !exists:
		return "the queue does not exist: create it again, or " + useViews
	case !options.Mirrored(cfg.Selects(queue)):
		return "the queue is not mirrored, so nothing is written to its table: " +
			"set its option sinkEnabled=true, or " + useViews
	case cmp.Or(options.Format, cfg.Format) != "parquet":
		return "the queue is mirrored as JSONL, so its table gets no new columns: " +
			"set its option sinkFormat=parquet, or " + useViews
	case cfg.MemoryBytes < config.MinCompactionMemory:
		return sinkstate.Refusef("a fill needs a larger memory budget than %d MiB: "+
			"set QUEEN_S3_MEMORY_MB to at least %d on every node, or %s",
			cfg.MemoryBytes>>20, config.MinCompactionMemory>>20, useViews)
	case s.env.ClusterVersion == nil || s.env.ClusterVersion() < 11:
		return "a fill needs cluster version 11: run this release on every node, " +
			"without QUEEN_RAFT_CLUSTER_VERSION_MS=0, or " + useViews
	}
	return ""
}

// FillStatus is sink.Manager.FillStatus for this sink. It reads this node's copy of the table's entry.
func (s *Set) FillStatus(ctx context.Context, queue, from string, count bool) (protocol.FillResponse, error) {
	resp := protocol.FillResponse{Queue: queue, Refusal: string(s.refuseFill(queue))}
	entry, err := s.findTable(ctx, s.table(queue).EntryKey())
	if err != nil && !errors.Is(err, sinkstate.ErrNoTable) {
		return resp, err
	}

	isThisTable := entry.Queue == queue && entry.Location == s.table(queue).Location()
	if isThisTable {
		resp.Fill = entry.FillProgress()
	}
	resp.HasTable = isThisTable && entry.InCatalog()
	if resp.HasTable {
		resp.TableFiles = entry.Published.Files
		resp.TableBytes = entry.Published.Bytes
	}

	switch {
	case !resp.HasTable && !resp.Fill.Running(): // a table that is being built again repeats its fill
		resp.Refusal = cmp.Or(resp.Refusal, "the queue has no Iceberg table yet, and gets one with its first window: "+
			"if the queue has records, run `queen sink flush`, and try again")
	case resp.HasTable && count:
		resp.Unfilled, err = s.countUnfilled(ctx, queue, from)
		return resp, err
	}
	return resp, nil
}

func (s *Set) countUnfilled(ctx context.Context, queue, from string) (files *protocol.UnfilledFiles, _ error) {
	if err := s.counting.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("wait for another count: %w", err)
	}
	defer s.counting.Release(1)

	err := stages.CatchPanic(func() error {
		u, err := s.publisher(s.env.Client, queue).CountUnfilled(ctx, from)
		files = (*protocol.UnfilledFiles)(u)
		return err
	})
	return files, err
}

// Fill is sink.Manager.Fill for this sink. It sends no request to the bucket.
func (s *Set) Fill(ctx context.Context, req protocol.FillRequest) (protocol.FillResponse, error) {
	resp, err := s.FillStatus(ctx, req.Queue, "", false)
	if err != nil {
		return resp, err
	}

	var fill *sinkstate.TableFill
	publisher := s.publisher(s.env.Client, req.Queue)
	switch {
	case req.Cancel && !resp.Fill.Running():
		return resp, nil
	case req.Cancel:
		fill, err = publisher.CancelFill(ctx)
	case len(req.Acknowledge) > 0 && resp.HasTable:
		fill, err = publisher.AcknowledgeNulls(ctx, req.Acknowledge)
	case len(req.Acknowledge) > 0:
		return resp, nil
	case resp.Refusal != "":
		return resp, sinkstate.Refusal(resp.Refusal)
	case req.Delay:
		fill, err = publisher.RequestFill(ctx, req.From, protocol.FillDelay)
	default:
		fill, err = publisher.RequestFill(ctx, req.From, 0)
	}

	resp.Fill = fill.Progress()
	return resp, err
}

// watchFillRequests wakes the table of each new request, until ctx ends.
func (s *Set) watchFillRequests(ctx context.Context) {
	prefix := sinkstate.FillRequestPrefix(s.env.Config.Name)
	var seen map[string]uint64
	for range retry.Ticks(ctx, fillPollInterval) {
		entries, err := s.env.Applied.Prefix(ctx, prefix)
		if err != nil {
			continue // the next poll sees the same entries
		}

		previous := seen
		seen = make(map[string]uint64, len(entries))
		for _, entry := range entries {
			seen[entry.Key] = entry.Version
			queue, _ := url.PathUnescape(strings.TrimPrefix(entry.Key, prefix))
			// A later owner looks at the table anyway, after its claim.
			t := s.get(queue)
			if t != nil && entry.Version != previous[entry.Key] && t.queue.Lease.Held() {
				t.onFillRequested()
			}
		}
	}
}

// onFillRequested ends the delay of the next compaction.
func (t *Runner) onFillRequested() {
	t.fillRequested.Store(true)
	if !t.queue.Owner.LakeChecked() { // after a restore, nothing is written before that check has passed
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.task.Active() {
		t.task.StopTimer()
		t.sleepLocked(t.untilCompaction(publishInterval))
	}
}

// localFill returns the table's latest fill from this node's copy of the KV store, or nil.
func (t *Runner) localFill(ctx context.Context) *sinkstate.TableFill {
	entry, _ := t.set.findTable(ctx, t.set.table(t.queue.Name).EntryKey()) // publishing reports an invalid entry
	return entry.Fill
}
