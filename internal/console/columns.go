package console

import (
	"context"
	"encoding/json"
	"math"
	"slices"
	"strconv"

	"github.com/google/uuid"

	"queen/broker/api"
	"queen/broker/state"
	"queen/commit"
	"queen/encode/extract"
	"queen/internal/health"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// listColumns compares the columns of a queue with those of its last committed window.
func (c *Console) listColumns(ctx context.Context, s *health.Snapshot, config *state.QueueConfig) ([]Column, error) {
	tenant := uuid.UUID(config.Tenant).String()
	mirror := s.Mirror(config)
	sink := slices.IndexFunc(s.Sinks, func(sink *health.Sink) bool { return sink.Tenant == tenant })
	unwritten := ColumnPending
	var written []sinkapi.LakeColumn
	switch {
	case mirror == nil || sink < 0 || s.Sinks[sink].Format == "": // no node runs the sink
		unwritten = ColumnUnmirrored
	case s.Sinks[sink].Format != "parquet":
		unwritten = ColumnJSONL
	default:
		var err error
		if written, err = c.writtenColumns(ctx, config, s.Sinks[sink].Name); err != nil {
			return nil, err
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

// writtenColumns returns the columns of the last window that a sink has committed for a queue.
func (c *Console) writtenColumns(
	ctx context.Context, config *state.QueueConfig, sink string,
) (columns []sinkapi.LakeColumn, _ error) {
	key := commit.NewKeys(sink, record.EscapeName(config.Name)).Committed()
	entries, err := c.opts.Broker.LocalKV(uuid.UUID(config.Tenant).String()).Entries(ctx, []string{key})
	for _, entry := range entries {
		pointer, _ := sinkapi.ParsePointer(entry.Value) // the sink reports an invalid pointer
		columns = pointer.Columns
	}
	return columns, err
}

// TypedColumns implements api.Console. Like the sink's next window, it continues the columns of the
// last window, because a column that the lake already has keeps its rules.
func (c *Console) TypedColumns(
	ctx context.Context, config *state.QueueConfig,
) ([]sinkapi.Column, func([]byte) []api.ColumnValue, error) {
	var sinks sinkstate.Registrations
	err := c.opts.Broker.State().Read(func(rd *state.Reader) (err error) {
		sinks, err = rd.Registrations(config.Tenant)
		return err
	})
	var written []sinkapi.LakeColumn
	for i := 0; i < len(sinks) && len(written) == 0 && err == nil; i++ {
		written, err = c.writtenColumns(ctx, config, sinks[i].Name)
	}
	if err != nil {
		return nil, nil, err
	}
	next := sinkapi.NextColumns(written, config.Columns, 0)
	columns := make([]sinkapi.Column, len(next))
	for i := range next {
		columns[i] = next[i].Column
	}
	extractor := extract.New(next)
	return columns, func(payload []byte) []api.ColumnValue {
		values := make([]api.ColumnValue, len(columns))
		if len(columns) == 0 {
			return values
		}
		for i, v := range extractor.Extract(payload) {
			values[i].Mismatch = v.State == extract.Mismatch
			if v.State == extract.Present {
				values[i].Text = new(formatValue(v, columns[i].Type))
			}
		}
		return values
	}, nil
}

// formatValue returns the text of a value that is present. A double gets the fewest digits that
// identify it.
func formatValue(v extract.Value, t sinkapi.ColumnType) api.Text {
	switch t {
	case sinkapi.Long:
		return api.Text(strconv.FormatInt(int64(v.Bits), 10))
	case sinkapi.Double:
		text, _ := json.Marshal(math.Float64frombits(v.Bits)) // a column holds no NaN or infinity
		return api.Text(text)
	case sinkapi.Boolean:
		return api.Text(strconv.FormatBool(v.Bits != 0))
	case sinkapi.Timestamp:
		return api.Text(record.Micros(v.Bits).ISO())
	}
	return api.Shorten(v.Text)
}
