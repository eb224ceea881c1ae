package console

import (
	"context"
	"encoding/json"
	"math"
	"math/big"
	"strconv"
	"time"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/encode/extract"
	"queen/internal/health"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// typedColumns is an api.ColumnsFunc. Like the sink's next window, it continues the columns of the
// last window, because a column that the lake already has keeps its rules.
func (c *Console) typedColumns(
	ctx context.Context, config *state.QueueConfig,
) ([]typed.Column, func([]byte) []protocol.ColumnValue, error) {
	sinks, err := c.opts.Broker.State().Registrations(config.Tenant)

	var written sinkapi.Pointer
	key := health.QueueKey{Tenant: config.Tenant, Queue: config.Name}
	for i := 0; i < len(sinks) && len(written.Columns) == 0 && err == nil; i++ {
		written, _, err = c.monitor.LastCommit(ctx, key, sinks[i].Name)
	}
	if err != nil {
		return nil, nil, err
	}

	next := written.Schema().Next(config.ColumnOptions(), 0).Columns
	columns := make([]typed.Column, len(next))
	for i := range next {
		columns[i] = next[i].Column
	}

	extractor := extract.New(next)
	return columns, func(payload []byte) []protocol.ColumnValue {
		values := make([]protocol.ColumnValue, len(columns))
		if len(columns) == 0 {
			return values
		}

		for _, v := range extractor.Extract(payload) {
			i := v.Column
			values[i].Mismatch = v.State == extract.Mismatch
			if v.State == extract.Present {
				values[i].Text = new(formatValue(v, columns[i].Type, len(columns)))
			}
		}
		return values
	}, nil
}

// formatValue returns the text of a value that is present. A double gets the fewest digits that
// identify it.
func formatValue(v extract.Value, t typed.ColumnType, columns int) protocol.Text {
	switch t {
	case typed.Long:
		return protocol.Text(strconv.FormatInt(int64(v.Bits), 10))
	case typed.Double:
		text, _ := json.Marshal(math.Float64frombits(v.Bits)) // a column holds no NaN or infinity
		return protocol.Text(text)
	case typed.Boolean:
		return protocol.Text(strconv.FormatBool(v.Bits != 0))
	case typed.Timestamp:
		return protocol.Text(record.Micros(v.Bits).ISO())
	case typed.Date:
		return protocol.Text(time.Unix(0, 0).UTC().AddDate(0, 0, int(int64(v.Bits))).Format(time.DateOnly))
	}

	precision, scale := t.Digits()
	if precision > 0 {
		unit := int64(math.Pow10(scale)) // exact up to 10^22
		return protocol.Text(big.NewRat(int64(v.Bits), unit).FloatString(scale))
	}
	return api.Shorten(v.Text, columns)
}
