package console

import (
	"fmt"
	"slices"

	"queen/encode/infer"
	"queen/internal/base/human"
	"queen/stages/typed"
)

// This file has the wording of the notices about the values that a declared column lacks or rounds.

// describeColumn returns false if the lake no longer has the column, or if a later version has written the notice.
func (w noticeWriter) describeColumn(n typed.ColumnNotice) (_ Notice, ok bool) {
	i := slices.IndexFunc(w.columns, func(c typed.LakeColumn) bool { return c.ID == n.Column })
	if i < 0 {
		return Notice{}, false
	}

	c := w.columns[i]
	described := Notice{Path: c.Path, Reason: n.Reason}
	column := fmt.Sprintf("The column %s (%s)", c.Name, FormatType(c.Type, c.Unit))
	window := fmt.Sprintf("window %d (committed at %s)", n.K, n.At.ISO())
	if n.K == 0 {
		window = fmt.Sprintf("records from before the column (filled at %s)", n.At.ISO())
	}
	switch n.Reason {
	case typed.NoticeMismatch:
		described.Detail = fmt.Sprintf("%s is NULL for %s that it does not accept, most recently in %s.",
			column, human.Count(n.Count, "value"), window)
		described.Advice = w.adviseOnMismatch(c, n.K)
	case typed.NoticeSplit:
		described.Detail = fmt.Sprintf("%s is NULL for values that only an automatic column accepts, most recently "+
			"in %s.", column, window)
		described.Advice = w.adviseOnSplit(c)
	case typed.NoticeRounded:
		described.Detail = fmt.Sprintf("%s has rounded values, most recently in %s.", column, window)
		described.Advice = w.adviseOnRounding(c, n.Scale)
	default:
		return Notice{}, false
	}
	described.Advice += w.adviseOnDrop(c)
	return described, true
}

// adviseOnDrop returns a further sentence for a column that the user may prefer to replace, or "".
func (w noticeWriter) adviseOnDrop(c typed.LakeColumn) string {
	drop := fmt.Sprintf("`queen queue columns drop %s %s`", w.queue, c.Name)
	switch {
	case c.Type.IsDecimal():
		return " If the column's type was a mistake, remove it with " + drop + ", and add it again under its name."
	case c.Type == typed.Timestamp && c.Rules() < typed.CommaFraction:
		return " If the times have a comma before the fraction, remove the column with " + drop + ", and add it again."
	}
	return ""
}

// adviseOnMismatch does not know the values, so it names the likely causes. k is the latest window with a mismatch.
func (w noticeWriter) adviseOnMismatch(c typed.LakeColumn, k uint64) string {
	const otherwise = "Otherwise read them with your engine's JSON functions."
	advice := "The values are in `payload`. If they are wrong, correct the producer. "
	if objects := noticeSQL().DescribeObjects(c.Path, w.columns); objects != "" {
		return advice + objects + " " + otherwise
	}
	advice += w.adviseOnOffset(c)
	if !c.HoldsJSON() {
		inner := c.Column
		inner.Name = "NAME"
		inner.Path = append(slices.Clip(c.Path), "FIELD")
		advice += fmt.Sprintf("If they are objects, add only a column for the inner field: `%s`. "+
			"If they are arrays, expand them in SQL. ", w.addCommand(inner))
	}

	wider, purpose := widerColumn(c)
	columns, command, ok := w.withColumn(c, wider)
	if !ok || len(columns) == 1 || w.hasWideningFailed(c, k) {
		return advice + otherwise
	}
	return advice + adviseSteps(purpose, command) + combine(c, columns, w.columns)
}

// adviseOnOffset returns the sentences that suggest the unit utc for a timestamptz column without a unit, or "".
func (w noticeWriter) adviseOnOffset(c typed.LakeColumn) string {
	if c.Type != typed.Timestamp || c.Unit != "" {
		return ""
	}
	columns, command, ok := w.withColumn(c, typed.Column{Type: typed.Timestamp, Unit: typed.UTC})
	if !ok {
		return ""
	}

	i := slices.IndexFunc(columns, func(c typed.LakeColumn) bool { return c.Unit == typed.UTC })
	return adviseSteps("If they are times in UTC without an offset", command) +
		fmt.Sprintf("Query `%s` for all times. ", columns[i].Name)
}

// hasWideningFailed reports whether c is the wider column of an earlier one, or has a wider column that has also
// rejected values since window k. The guess about the values was then wrong, and a further column would be another.
func (w noticeWriter) hasWideningFailed(c typed.LakeColumn, k uint64) bool {
	widens := func(later, earlier typed.LakeColumn) bool {
		wider, _ := widerColumn(earlier)
		isWider := later.Type == wider.Type && later.Unit == wider.Unit
		return isWider && later.ID > earlier.ID && !earlier.Automatic && later.HasPathOf(earlier)
	}
	return slices.ContainsFunc(w.columns, func(other typed.LakeColumn) bool {
		rejects := typed.FindColumnNotice(w.notices, other.ID, typed.NoticeMismatch).K >= k
		return widens(c, other) || (widens(other, c) && rejects)
	})
}

// widerColumn returns the type and the unit that most likely accept the mismatches of c, and when they do.
func widerColumn(c typed.LakeColumn) (wider typed.Column, purpose string) {
	wider.Type = typed.String
	purpose = "To query other values as text"

	precision, scale := c.Type.Digits()
	switch {
	case precision > 0 && precision < typed.MaxPrecision:
		wider.Type = typed.Decimal(typed.MaxPrecision, scale)
		purpose = "If they are larger numbers"
	case precision > 0 && scale > 2:
		wider.Type = typed.Decimal(typed.MaxPrecision, 2)
		purpose = "If they are larger numbers"
	case c.Type == typed.Long:
		wider.Type = typed.Double
		purpose = "If they are other numbers"
	case c.Type == typed.Timestamp && !c.Unit.IsNumeric():
		wider = typed.Column{Type: typed.Timestamp, Unit: typed.Milliseconds}
		purpose = "If they are Unix times in milliseconds"
	}
	return wider, purpose
}

func (w noticeWriter) adviseOnSplit(c typed.LakeColumn) string {
	columns := slices.DeleteFunc(slices.Clone(w.columns), func(other typed.LakeColumn) bool {
		return !c.HasPathOf(other) || (other.Unit.IsNumeric() && other.ID != c.ID)
	})
	if c.Unit.IsNumeric() || len(columns) == 1 { // no expression joins a time with the numbers that it was made from
		return "The values are in `payload`. If they are wrong, correct the producer."
	}

	advice := "If the values are wrong, correct the producer. "
	if onOffset := w.adviseOnOffset(c); onOffset != "" {
		advice += onOffset + "Otherwise combine the columns. "
	}
	return advice + combine(c, columns, w.columns)
}

func (w noticeWriter) adviseOnRounding(c typed.LakeColumn, scale int) string {
	finer := typed.Column{Type: typed.Decimal(typed.MaxPrecision, scale)}
	if scale > typed.MaxAdvisedScale {
		finer.Type = typed.String
	}

	columns, command, ok := w.withColumn(c, finer)
	switch {
	case !ok:
		return "The exact digits are in the text of `payload`."
	case finer.Type == typed.String:
		i := slices.IndexFunc(columns, func(c typed.LakeColumn) bool { return c.Type == typed.String })
		return adviseSteps("To keep all digits as text", command) +
			fmt.Sprintf("Query `%s` for the digits.", columns[i].Name)
	}
	return adviseSteps(fmt.Sprintf("To keep %d places", scale), command) + combine(c, columns, nil)
}

// adviseSteps returns the sentences that lead to a view with a new column. command is empty if the column exists.
func adviseSteps(purpose, command string) string {
	const newView = "generate new views with `queen lake ddl`, which compute a new column for earlier records too. "
	if command == "" {
		return purpose + ", " + newView
	}
	return fmt.Sprintf("%s, run `%s`. Then %s", purpose, command, newView)
}

// combine says how to query the columns of a field together. The new column alone may lack values: a larger scale
// leaves fewer digits before the point. all has the columns of all fields, or is nil if the values are known to be
// numbers.
func combine(c typed.LakeColumn, columns, all []typed.LakeColumn) string {
	_, advice := noticeSQL().DescribeSplit(c.Path, columns, all)
	return advice
}

// withColumn returns the columns that the field of c would have with a column of the type and the unit of added, and
// the command that adds that column. The command is empty if the field has the column already. ok is false if the
// queue has no room for it.
func (w noticeWriter) withColumn(
	c typed.LakeColumn, added typed.Column,
) (columns []typed.LakeColumn, command string, ok bool) {
	added.From = c.From
	added.Path = c.Path
	added.Name = infer.FreeName(c.Name+"_"+nameOfType(added), w.columns)
	next := typed.NewLakeColumn(0, added, 0)

	exists := false
	for _, other := range w.columns {
		isSame := other.Type == added.Type && other.Unit == added.Unit
		if other.Duplicates(added) || (isSame && next.HasPathOf(other)) {
			exists = true
		} else if other.ID != c.ID && (other.Automatic || !next.HasPathOf(other)) {
			continue
		}
		columns = append(columns, other)
	}

	if exists {
		return columns, "", true
	}
	return append(columns, next), w.addCommand(added), added.Size() <= w.room && added.Check() == nil
}

// nameOfType returns the type of c as a part of a column's name, such as 18_4 for decimal(18,4). Two remedies for
// one column then never advise the same name for different types.
func nameOfType(c typed.Column) string {
	if precision, scale := c.Type.Digits(); precision > 0 {
		return fmt.Sprintf("%d_%d", precision, scale)
	}
	if c.Unit == typed.UTC {
		return string(c.Unit)
	}
	return string(c.Type)
}
