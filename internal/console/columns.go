package console

import (
	"context"
	"slices"

	"github.com/google/uuid"

	"queen/broker/state"
	"queen/commit"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// listColumns compares the columns of a queue with those of its last committed window.
func (c *Console) listColumns(ctx context.Context, s *snapshot, config *state.QueueConfig) ([]Column, error) {
	tenant := uuid.UUID(config.Tenant).String()
	mirror := s.mirrors[tenant][config.Name]
	sink := slices.IndexFunc(s.sinks, func(sink *Sink) bool { return sink.Tenant == tenant })
	unwritten := ColumnPending
	var written []sinkapi.LakeColumn
	switch {
	case mirror == nil || sink < 0 || s.sinks[sink].Format == "": // no node runs the sink
		unwritten = ColumnUnmirrored
	case s.sinks[sink].Format != "parquet":
		unwritten = ColumnJSONL
	default:
		key := commit.NewKeys(s.sinks[sink].Name, record.EscapeName(config.Name)).Committed()
		entries, err := c.opts.Broker.LocalKV(tenant).Entries(ctx, []string{key})
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			pointer, _ := sinkapi.ParsePointer(entry.Value) // the sink reports an invalid pointer
			written = pointer.Columns
		}
	}

	var columns []Column
	for _, wanted := range config.Columns {
		columns = append(columns, Column{
			Name: wanted.Name, Type: wanted.Type, Unit: wanted.Unit, Path: wanted.Path, State: unwritten,
		})
	}
	for _, w := range written {
		column := Column{
			Name: w.Name, Type: w.Type, Unit: w.Unit, Path: w.Path, State: ColumnFilled, Since: max(w.Since, 0).ISO(),
		}
		if mirror.Mismatches != nil {
			column.Mismatches = new(mirror.Mismatches[w.Name])
		}
		i := slices.IndexFunc(config.Columns, w.Equal)
		if i >= 0 {
			columns[i] = column
			continue
		}
		column.State = ColumnKept
		columns = append(columns, column)
	}
	return columns, nil
}
