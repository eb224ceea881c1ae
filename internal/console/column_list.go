package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"queen/broker/state"
	"queen/internal/health"
	"queen/internal/lake/sql"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// describeColumns sets the fields of a queue's detail that are about its typed columns.
func (c *Console) describeColumns(
	ctx context.Context, s *health.Snapshot, config *state.QueueConfig, out *QueueDetail,
) (err error) {
	key := health.QueueKey{Tenant: config.Tenant, Queue: config.Name}
	list := columnList{config: config, unwritten: ColumnUnmirrored}
	i := slices.IndexFunc(s.Sinks, func(sink *health.Sink) bool { return sink.Tenant == config.Tenant })
	if i < 0 {
		list.describe(out)
		return nil
	}

	sink := s.Sinks[i]
	switch {
	case c.mirror(s, config) == nil || sink.Format == "": // no node runs the sink
	case cmp.Or(config.SinkOptions().Format, sink.Format) != "parquet":
		list.unwritten = ColumnJSONL
	default:
		list.unwritten = ColumnPending
	}
	if list.written, list.table, err = c.monitor.LastCommit(ctx, key, sink.Name); err != nil {
		return err
	}
	list.hasTable = sink.AllowedTableLagSeconds > 0 && list.table.Queue == config.Name && list.table.InCatalog()
	list.describe(out)

	next, declared, err := c.monitor.NextSchema(ctx, key, sink.Name)
	out.Notices = DescribeNotices(config.Name, next, declared)
	return err
}

// columnList compares the columns of a queue with those of its last committed window, and of its table.
type columnList struct {
	config    *state.QueueConfig
	unwritten ColumnState // of a column that no Parquet window has
	written   sinkapi.Pointer
	table     sinkstate.Table
	hasTable  bool
}

func (l columnList) describe(out *QueueDetail) {
	options := l.config.ColumnOptions()
	next := l.written.Schema().Next(options, l.written.End)
	out.Dropped = next.Dropped
	out.IsDropping = l.unwritten != ColumnUnmirrored && slices.ContainsFunc(l.written.Columns, options.Drops)
	out.LakeRecords = l.written.Series.Records

	for _, wanted := range options.Columns {
		rules := typed.NewLakeColumn(0, wanted, 0).Version
		out.Columns = append(out.Columns, Column{Column: wanted, State: l.unwritten, Rules: rules})
	}
	for _, w := range l.written.Columns {
		i := slices.IndexFunc(options.Columns, w.Equal)
		if i >= 0 {
			out.Columns[i] = l.describeWritten(w, true)
		} else if !options.Drops(w) {
			out.Columns = append(out.Columns, l.describeWritten(w, false))
		}
	}

	for i := range out.Columns {
		column := &out.Columns[i]
		j := slices.IndexFunc(next.Columns, func(c typed.LakeColumn) bool { return c.Equal(column.Column) })
		if j >= 0 { // otherwise the column is about to be replaced
			l.describeEarlierRecords(column, next.Columns[j])
		}
		if column.NeedsFill && !l.table.Fill.Running() {
			out.FillAdvice = health.FillAdvice(l.config.Tenant, l.config.Name)
		}
	}
}

func (l columnList) describeWritten(w typed.LakeColumn, isDeclared bool) Column {
	column := Column{
		Column: w.Column, State: ColumnFilled, Since: max(w.Since, 0).ISO(), ID: w.ID, Rules: w.Rules(),
		Mismatches: new(typed.FindColumnNotice(l.written.ColumnNotices, w.ID, typed.NoticeMismatch).Count),
		Automatic:  w.Automatic && !isDeclared,
	}
	switch {
	case !isDeclared && !w.Automatic:
		column.State = ColumnKept
	case l.unwritten != ColumnPending:
		column.State = l.unwritten
	}
	return column
}

// describeEarlierRecords says what a column has for the records from before it. next is the column in the next window.
func (l columnList) describeEarlierRecords(column *Column, next typed.LakeColumn) {
	switch {
	case !l.hasTable:
	case !l.table.HasFileCounts():
		column.Table = TableUnknown
	case l.table.FileCounts.Without(next.ID) == 0:
		column.Table = TableFilled
	default:
		column.Table = TableUnfilled
		column.UnfilledFiles = l.table.FileCounts.Without(next.ID)
		column.NeedsFill = l.table.LacksValues(next, l.written.Unscanned)
	}

	// A fill checks the records of the table's files.
	hasAllRecords := l.table.Published.ExcludedRecords == 0
	isChecked := l.hasTable && hasAllRecords && (column.Table == TableFilled || l.table.Fill.Running())
	isLate := l.written.Series.Records > 0 && next.Since > l.written.Series.From
	if next.Type.IsDecimalOrDate() && isLate && !isChecked {
		column.CheckQuery = sql.CheckQuery(l.config.Name, next)
	}
}

// nameUnfilledColumns adds the columns of its first queue to a problem with health.CauseColumnUnfilled.
func (c *Console) nameUnfilledColumns(ctx context.Context, tenant record.TenantID, p *health.Problem) {
	const maxNames = 8
	key := health.QueueKey{Tenant: tenant, Queue: p.Queues[0]}
	// Ignore the errors: a state that has failed is a problem of its own.
	next, _, _ := c.monitor.NextSchema(ctx, key, p.Sink)
	last, table, _ := c.monitor.LastCommit(ctx, key, p.Sink)

	var names []string
	for _, column := range table.UnfilledColumns(next.Columns, last.Unscanned) {
		names = append(names, column.Name)
	}
	if len(names) == 0 {
		return
	}

	p.Detail = fmt.Sprintf("In the table of queue %.256q, these columns are NULL for earlier records: %s",
		key.Queue, strings.Join(names[:min(len(names), maxNames)], ", "))
	if len(names) > maxNames {
		p.Detail += fmt.Sprintf(", and %d more", len(names)-maxNames)
	}
	p.Detail += "."
}
