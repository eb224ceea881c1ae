package console

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"queen/encode/infer"
	"queen/internal/health"
	"queen/internal/hints"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file has the wording of notices, for the status, the queue's page, `columns list` and `columns suggest`.

// maxNoticesInStatus is how many notices the status spells out. Each has another reason.
const maxNoticesInStatus = 3

const (
	queryPayload = "Read it from `payload` with your engine's JSON functions. In a Kafka record, it is below `value`."
	forEarlier   = " For earlier records, the new column needs a new view of `queen lake ddl`, " +
		"or the fill of an Iceberg table."
	onlyInPayload = " For earlier records, the exact digits are in the text of `payload`."
)

var plainArgument = regexp.MustCompile(`^[` + typed.NameCharacters + `][` + typed.NameCharacters + `./:@-]*$`)

// nameFields adds the latest notices of its first queue to a problem with health.CauseColumnNotice.
func (c *Console) nameFields(ctx context.Context, tenant record.TenantID, p *health.Problem) {
	queue := p.Queues[0]
	// Ignore the error: a state that has failed is a problem of its own.
	schema, declared, _ := c.monitor.NextSchema(ctx, health.QueueKey{Tenant: tenant, Queue: queue}, p.Sink)
	schema.Notices = schema.Warnings()
	warnings := schema.Notices
	total := len(warnings) + len(schema.ColumnNotices)
	if total == 0 {
		return
	}

	slices.SortStableFunc(warnings, func(a, b typed.Notice) int { return cmp.Compare(b.At, a.At) })

	p.Detail = fmt.Sprintf("In queue %.256q:", queue)
	var remedies []string
	isShown := map[typed.NoticeReason]bool{}
	for _, n := range DescribeNotices(queue, schema, declared) {
		if len(remedies) < maxNoticesInStatus && !isShown[n.Reason] {
			isShown[n.Reason] = true
			p.Detail += " " + n.Detail
			remedies = append(remedies, n.Advice)
		}
	}

	if total > len(remedies) {
		p.Detail += fmt.Sprintf(" And %d more.", total-len(remedies))
	}
	p.Advice = strings.Join(append(remedies, p.Advice), " ")
}

// DescribeNotices puts the notices of a schema into words. declared is the queue option `columns`.
func DescribeNotices(queue string, schema typed.Schema, declared []typed.Column) (out []Notice) {
	w := noticeWriter{queue: "QUEUE", columns: schema.Columns, notices: schema.ColumnNotices, declared: declared}
	if plainArgument.MatchString(queue) {
		w.queue = queue
	}
	if len(declared) < typed.MaxColumns {
		w.room = typed.MaxColumnBytes
	}
	for _, c := range declared {
		w.room -= c.Size()
	}

	for _, n := range schema.ColumnNotices {
		if described, ok := w.describeColumn(n); ok {
			out = append(out, described)
		}
	}
	for _, n := range schema.Notices {
		if n.IsObsolete() {
			continue
		}
		if n.At == 0 { // the rules that gave the reason no longer apply
			n.Reason = ""
		}
		described := Notice{Path: n.Path, Reason: n.Reason}
		described.Detail, described.Advice = w.describe(n)
		out = append(out, described)
	}
	return out
}

// noticeWriter describes the notices of one queue.
type noticeWriter struct {
	queue    string // as an argument of a command
	columns  []typed.LakeColumn
	notices  []typed.ColumnNotice
	declared []typed.Column
	room     int // bytes for another declared column
}

// noticeSQL returns the dialect of the SQL in notices.
func noticeSQL() hints.Dialect {
	sql := hints.StandardSQL()
	sql.Code = "`%s`"
	return sql
}

func (w noticeWriter) describe(n typed.Notice) (detail, advice string) {
	fields := "Some fields"
	if len(n.Path) > 0 {
		fields += " of " + hints.FormatPath(n.Path)
	}
	addSome := fmt.Sprintf("Add those that you need with `queen queue columns add %s NAME:TYPE:PATH`.", w.queue)

	readSome := "Read them from `payload`, or add a column for a name that `queen queue columns add` accepts."
	i := slices.IndexFunc(w.columns, func(c typed.LakeColumn) bool { return c.HoldsJSON() && c.Reads(n.Path) })
	if i >= 0 {
		readSome = fmt.Sprintf("Read them from the JSON in the column `%s`.", w.columns[i].Name) + forEarlier
		addSome = readSome
	}

	switch n.Reason {
	case typed.NoticeSplit, typed.NoticeRounded, typed.NoticeHidden, typed.NoticeLimit:
		detail, advice = w.describeScalar(n)
		return hints.NameField(n.Path) + " " + detail + ".", advice
	case typed.NoticeKeys:
		return fields + " have no room: their names look like the keys of a map.", addSome
	case typed.NoticeNames:
		return fields + " have no room: their names look like numbers, dates or ids, are too long, or have control " +
			"characters.", readSome
	case typed.NoticeMore:
		return "This list has no room for further fields.", "Read a field from `payload` if its column lacks values."
	case typed.NoticeValue:
		return "Some records fill no column, because they are not JSON objects.",
			"To get columns, set the producer to send one JSON object per record. Read the other records from " +
				"`payload`, or their Kafka values from `_kafka_value` in a view of `queen lake ddl`. " +
				"For values with a schema id, set QUEEN_KAFKA_SCHEMA_REGISTRY_URL and QUEEN_KAFKA_DECODE_TOPICS. " +
				"If the queue needs no columns, its option sinkAutoColumns=false ends this notice with the next window."
	}
	return fmt.Sprintf("Another version has left out values of %s.", cmp.Or(hints.FormatPath(n.Path), "the payload")),
		"The sink decides again when more such values arrive."
}

// describeScalar describes a notice about one field. The field may have gained or lost columns since the
// notice was written.
func (w noticeWriter) describeScalar(n typed.Notice) (predicate, advice string) {
	var columns []typed.LakeColumn
	var names []string
	var times []string // columns for Unix times, which no expression joins with the others
	var newest string
	byType := map[typed.ColumnType]string{} // of the columns that convert
	for _, c := range w.columns {
		mayReadEnvelope := c.From == "" && record.IsEnvelopeField(c.Path[0])
		reads := c.Reads(n.Path) && (!mayReadEnvelope || slices.Contains(n.Columns, c.Name))
		if reads && c.Unit.IsNumeric() {
			times = append(times, c.Name)
		} else if reads {
			columns = append(columns, c)
			names = append(names, c.Name)
			newest = c.Name
			if c.Rules() >= typed.Converts {
				byType[c.Type] = c.Name
			}
		}
	}

	widest := cmp.Or(byType[typed.String], byType[typed.Double], newest)
	sql := noticeSQL()

	switch {
	case n.Reason == typed.NoticeHidden && len(names) > 0:
		return sql.DescribeHidden(columns)
	case n.Reason == typed.NoticeSplit && len(names) > 1:
		return sql.DescribeSplit(n.Path, columns, w.columns)
	case n.Reason == typed.NoticeSplit && len(names) > 0 && len(n.Columns) == 1:
		return "had arrays or objects before it got the column " + newest,
			fmt.Sprintf("Query `%s`, because the columns of an object's fields are NULL for an array.", newest) +
				forEarlier
	case n.Reason == typed.NoticeSplit && len(names) > 0 && len(times) > 0:
		return "is split over the columns " + strings.Join(append(times, newest), ", "),
			fmt.Sprintf("Query `%s` for times, and `%s` for other values.", strings.Join(times, "` or `"), newest)
	case n.Reason == typed.NoticeRounded && len(names) > 0:
		predicate = "is rounded in the column " + cmp.Or(byType[typed.Double], names[0])
		for _, c := range columns {
			if c.Type.IsDecimal() { // the newest
				advice = fmt.Sprintf("`%s` is exact for numbers that fit a %s. ", c.Name, c.Type)
			}
		}
		if byType[typed.String] != "" {
			return predicate, advice + fmt.Sprintf("Query `%s` for the exact digits.", widest) + onlyInPayload
		}
		if byType[typed.Long] != "" {
			advice += fmt.Sprintf("`%s` is exact for integers of 64 signed bits. ", byType[typed.Long])
		}
		return predicate, advice + w.adviseColumn(n, "For all digits, run `%s`.", onlyInPayload)
	}

	// Adding a column that differs only in its rules would remove the one that users query.
	missing := infer.ColumnFor(n, w.columns)
	i := slices.IndexFunc(w.columns, func(c typed.LakeColumn) bool { return c.Duplicates(missing) })
	if i >= 0 {
		return "has arrays or objects, but an earlier version has added its column " + w.columns[i].Name +
			", which is NULL for those", queryPayload
	}

	predicate = "has no room for a column"
	if len(names) > 0 {
		predicate += " for the values that do not fit " + widest
	} else if n.Reason == typed.NoticeHidden {
		predicate += ", and a query by its name reads another column"
	}
	return predicate, w.adviseColumn(n, "Run `%s`.", forEarlier)
}

// adviseColumn puts the command into format that adds a column for the field of a notice. It names the
// columns that the command removes, and ends with note.
func (w noticeWriter) adviseColumn(n typed.Notice, format, note string) string {
	c := infer.ColumnFor(n, w.columns)
	if c.Size() > w.room {
		return queryPayload
	}
	return fmt.Sprintf(format, w.addCommand(c)) + w.describeRemoval(c) + note
}

// addCommand returns the command that adds a column.
func (w noticeWriter) addCommand(c typed.Column) string {
	argument := FormatColumn(c)
	if !plainArgument.MatchString(argument) {
		argument = "'" + argument + "'"
	}
	if c.From != "" {
		argument += " --from " + string(c.From)
	}
	return "queen queue columns add " + w.queue + " " + argument
}

// describeRemoval returns a sentence that names the columns that adding c removes, or "" if there are none.
func (w noticeWriter) describeRemoval(c typed.Column) string {
	isKept := map[int]bool{}
	for _, next := range typed.NextColumns(w.columns, append(slices.Clip(w.declared), c), 0) {
		isKept[next.ID] = true
	}

	var removed []string
	for _, old := range w.columns {
		if !isKept[old.ID] {
			removed = append(removed, "`"+old.Name+"`")
		}
	}
	if len(removed) == 0 {
		return ""
	}
	return " That removes " + strings.Join(removed, " and ") + "."
}

// FormatColumn returns a column without its root, as `queen queue columns add` takes it: NAME:TYPE:PATH.
func FormatColumn(c typed.Column) string {
	return fmt.Sprintf("%s:%s:%s", c.Name, FormatType(c.Type, c.Unit), hints.FormatPath(c.Path))
}

// FormatType returns a type with its unit, if there is one: timestamptz/ms.
func FormatType(t typed.ColumnType, unit typed.TimeUnit) string {
	if unit == "" {
		return string(t)
	}
	return string(t) + "/" + string(unit)
}
