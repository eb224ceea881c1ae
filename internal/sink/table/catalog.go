package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"queen/broker/protocol"
	"queen/internal/iceberg"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/sinkapi"
)

// This file serves the Iceberg catalog. Any node that runs the
// tenant's sink can answer, even if another node owns the queue. If the sink's bucket or prefix has
// changed, the catalog hides the tables in the old location.

// catalogReadLimit returns how many metadata files the catalog reads at once for one sink. Each
// file takes up to 1 MiB outside the memory budget, for as long as the bucket likes. A node may run
// hundreds of tenants' sinks, which are the sinks with a limit on connections. They get at most 4.
func catalogReadLimit(tableWorkers, maxConns int) int64 {
	if maxConns > 0 {
		return int64(min(tableWorkers, 4))
	}
	return int64(tableWorkers)
}

// readTables reads the KV entries of tables through the raft log. The local state may be behind,
// and a client that asks two nodes could then see a table go back to an older version. Without
// allPages, it reads at most op.Limit entries.
func (s *Set) readTables(ctx context.Context, op sinkapi.Op, allPages bool) (tables []sinkstate.Table, err error) {
	for {
		results, _, err := s.env.KV.Batch(ctx, []sinkapi.Op{op})
		if err != nil {
			return nil, fmt.Errorf("read the KV entries of tables: %w", err)
		}

		for _, entry := range results[0].Entries {
			table, err := sinkstate.ParseTable(entry.Value)
			if err == nil && table.InCatalog() && table.Location == s.table(table.Queue).Location() {
				tables = append(tables, table)
			}
			op.After = entry.Key
		}
		if !results[0].More || !allPages {
			return tables, nil
		}
	}
}

// Tables returns the tables that have a published version, sorted by table name.
func (s *Set) Tables(ctx context.Context) ([]sinkstate.Table, error) {
	prefix := sinkstate.SinkTablesPrefix(s.env.Config.Name)
	return s.readTables(ctx, sinkapi.Op{Kind: sinkapi.OpGetPrefix, Key: prefix, Limit: 1000}, true)
}

// firstVisible returns the first table that op reads and whose queue is visible, or ErrNoTable.
// The name of a table does not decide that: the pattern "page_*" matches the table of "page-views",
// but not the queue.
func (s *Set) firstVisible(ctx context.Context, op sinkapi.Op, visible func(string) bool) (sinkstate.Table, error) {
	tables, err := s.readTables(ctx, op, false)
	for _, table := range tables {
		if visible == nil || visible(table.Queue) {
			return table, nil
		}
	}
	return sinkstate.Table{}, cmp.Or(err, sinkstate.ErrNoTable)
}

// LoadTable is sink.Manager.LoadTable for this sink.
func (s *Set) LoadTable(
	ctx context.Context, name string, visible func(queue string) bool,
) (sinkstate.Table, []byte, error) {
	if !sinkstate.IsTableName(name) {
		return sinkstate.Table{}, nil, sinkstate.ErrNoTable
	}

	entryKey := sinkstate.SinkTablesPrefix(s.env.Config.Name) + name
	table, err := s.firstVisible(ctx, sinkapi.Op{Kind: sinkapi.OpGetMany, Keys: []string{entryKey}}, visible)
	if errors.Is(err, sinkstate.ErrNoTable) {
		withHash := sinkapi.Op{Kind: sinkapi.OpGetPrefix, Key: entryKey + "__", Limit: 100}
		similar, _ := s.firstVisible(ctx, withHash, visible) // only a hint
		return similar, nil, err
	}
	if err != nil {
		return table, nil, err
	}

	if err := s.catalogReads.Acquire(ctx, 1); err != nil {
		return table, nil, fmt.Errorf("wait for other reads from the bucket: %w", err)
	}
	defer s.catalogReads.Release(1)

	key := s.table(table.Queue).MetadataKey(table.Published.Version)
	metadata, found, err := s.env.Client.Get(ctx, key, iceberg.MaxMetadataBytes)
	if err == nil && !found {
		err = fmt.Errorf("the table's metadata file %s is not in the bucket; "+
			"the sink rebuilds the table when it commits the queue's next window; "+
			"if you restored the broker from a backup, run `queen lake resume` so that the sink continues; "+
			"if the queue is deleted, run `queen lake drop --remove-table --queue QUEUE`", key)
	}
	if err == nil {
		err = s.table(table.Queue).CheckMetadata(metadata, table.Published.Version)
	}
	if err != nil {
		return table, nil, err
	}
	return table, s.table(table.Queue).WithDataPath(metadata), nil
}

// DropDays removes old days from one table or from all tables, or removes one table. It fails with
// sinkstate.ErrNoTable if req names a queue without a table. If a single table fails, its error is in the
// response.
func (s *Set) DropDays(ctx context.Context, req protocol.DropRequest) (protocol.DropResponse, error) {
	tables, err := s.Tables(ctx)
	if req.Queue != "" {
		tables = slices.DeleteFunc(tables, func(t sinkstate.Table) bool { return t.Queue != req.Queue })
		if err == nil && len(tables) == 0 {
			err = fmt.Errorf("queue %q: %w", req.Queue, sinkstate.ErrNoTable)
		}
	}
	if err != nil {
		return protocol.DropResponse{}, err
	}

	results := make([]protocol.DroppedTable, len(tables))
	var group errgroup.Group
	group.SetLimit(s.workers)
	for i, table := range tables {
		result := &results[i]
		*result = protocol.DroppedTable{Queue: table.Queue, Table: sinkstate.TableName(table.Queue)}
		// The count leaves out abandoned compacted files, and a restored broker may have an older
		// count.
		result.Compacted = s.env.Config.IcebergCompact || table.Compaction.Files > 0 || table.Fill != nil

		group.Go(func() (err error) {
			if req.Remove {
				result.Records = table.Published.Records
				err = s.removeTable(ctx, table.Queue, req.DryRun)
			} else {
				result.Records, err = s.dropDays(ctx, table.Queue, req.Before, req.DryRun)
				if err == nil && !req.DryRun {
					err = s.sendDropToGlue(ctx, table.Queue)
				}
			}
			if err != nil {
				result.Error = err.Error()
			}
			return nil
		})
	}

	_ = group.Wait() // errors are in the results
	return protocol.DropResponse{DryRun: req.DryRun, Tables: results}, nil
}

// dropDays removes the days before a date from a table. It works on any node.
func (s *Set) dropDays(ctx context.Context, queue, before string, dryRun bool) (records int64, _ error) {
	err := stages.CatchPanic(func() (err error) {
		records, err = s.publisher(s.env.Client, queue).DropDays(ctx, before, dryRun)
		return err
	})
	if err == nil && !dryRun {
		s.env.Reporter.DaysDropped(queue, before, records)
	}
	return records, err
}

// sendDropToGlue returns once readers of Glue no longer need the dropped objects, which the operator is
// about to delete.
func (s *Set) sendDropToGlue(ctx context.Context, queue string) error {
	if s.glue == nil {
		return nil
	}
	if err := stages.CatchPanic(func() error { return s.glue.send(ctx, queue) }); err != nil {
		return fmt.Errorf("the table has dropped them, but AWS Glue may name an older version: %w", err)
	}
	return nil
}

// removeTable takes the table of a deleted queue out of the catalog.
func (s *Set) removeTable(ctx context.Context, queue string, dryRun bool) error {
	check := func() error {
		if _, exists := s.env.Queues.Find(queue); exists {
			return errors.New("the queue exists, so its next window would bring the table back: delete the queue first")
		}
		hasWork := s.env.Queues.HasOpenIntent(queue) || s.env.Queues.UnreportedLosses(queue).Records > 0
		if hasWork && s.env.Queues.Options(queue).Mirrored(s.env.Config.Selects(queue)) {
			return errors.New("the sink has not written the queue's last window yet: try again later")
		}
		return nil
	}

	if dryRun {
		return check()
	}
	return s.publisher(s.env.Client, queue).Remove(ctx, check)
}
