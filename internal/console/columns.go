package console

import (
	"cmp"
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
func (c *Console) listColumns(
	ctx context.Context, s *health.Snapshot, config *state.QueueConfig,
) ([]Column, []LeftOut, error) {
	tenant := uuid.UUID(config.Tenant).String()
	mirror := s.Mirror(config)
	sink := slices.IndexFunc(s.Sinks, func(sink *health.Sink) bool { return sink.Tenant == tenant })
	unwritten := ColumnPending
	var written sinkapi.Pointer
	switch {
	case mirror == nil || sink < 0 || s.Sinks[sink].Format == "": // no node runs the sink
		unwritten = ColumnUnmirrored
	case cmp.Or(config.SinkOptions().Format, s.Sinks[sink].Format) != "parquet":
		unwritten = ColumnJSONL
	default:
		var err error
		if written, err = c.lastCommit(ctx, config, s.Sinks[sink].Name); err != nil {
			return nil, nil, err
		}
	}

	var columns []Column
	for _, wanted := range config.Columns {
		columns = append(columns, Column{
			Name: wanted.Name, Type: wanted.Type, Unit: wanted.Unit, Path: wanted.Path, State: unwritten,
		})
	}
	for _, w := range written.Columns {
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
		column.Automatic = w.Automatic
		if !w.Automatic {
			column.State = ColumnKept
		}
		columns = append(columns, column)
	}
	markSecondColumns(columns)
	return columns, describeLeftOut(written.Notices), nil
}

// markSecondColumns sets SecondOf. A member's first column is the one that the user has declared, or else the
// automatic column with the shortest name: the sink appends the type to the names of the others.
func markSecondColumns(columns []Column) {
	for i, c := range columns {
		first := c
		for _, other := range columns {
			isBefore := first.Automatic && (!other.Automatic || len(other.Name) < len(first.Name))
			if isBefore && other.Type != c.Type && slices.Equal(other.Path, c.Path) {
				first = other
			}
		}
		if first.Name != c.Name {
			columns[i].SecondOf = first.Name
		}
	}
}

func describeLeftOut(members []sinkapi.Notice) (out []LeftOut) {
	reasons := map[sinkapi.NoticeReason]string{
		sinkapi.NoticeLimit: "all 64 columns are taken",
		sinkapi.NoticeArray: "an array",
		sinkapi.NoticeDeep:  "an object, whose members are below the second level",
		sinkapi.NoticeKeys:  "names that look like data, or like the keys of a map",
		sinkapi.NoticeNames: "names that are too long, or have control characters",
	}
	for _, m := range members {
		if m.Reason == sinkapi.NoticeKeys || m.Reason == sinkapi.NoticeNames {
			m.Path = append(m.Path, "*")
		}
		out = append(out, LeftOut{Path: m.Path, Reason: reasons[m.Reason]})
	}
	return out
}

// lastCommit returns a sink's commit pointer for a queue, or the zero value.
func (c *Console) lastCommit(
	ctx context.Context, config *state.QueueConfig, sink string,
) (pointer sinkapi.Pointer, _ error) {
	key := commit.NewKeys(sink, record.EscapeName(config.Name)).Committed()
	entries, err := c.opts.Broker.LocalKV(uuid.UUID(config.Tenant).String()).Entries(ctx, []string{key})
	for _, entry := range entries {
		pointer, _ = sinkapi.ParsePointer(entry.Value) // the sink reports an invalid pointer
	}
	return pointer, err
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
	var written sinkapi.Pointer
	for i := 0; i < len(sinks) && len(written.Columns) == 0 && err == nil; i++ {
		written, err = c.lastCommit(ctx, config, sinks[i].Name)
	}
	if err != nil {
		return nil, nil, err
	}
	next := sinkapi.NextColumns(written.Columns, config.Columns, 0)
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
