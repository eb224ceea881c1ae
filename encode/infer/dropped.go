package infer

import (
	"slices"

	"queen/stages/typed"
)

// A user who drops a column does not want it back with the next record:
//
//   - No automatic column has the field and the type of a dropped column.
//   - A field whose last column was dropped gets no automatic column at all. If it becomes an object, neither do
//     its fields, unless one of them still has a column.
//   - No object around such a field gets an automatic string column, which would hold the field in its JSON text.

// drops has the dropped columns of a lake.
type drops struct {
	all  []typed.Column
	last []typed.Column // those whose field has no column left
}

func newDrops(schema typed.Schema) drops {
	d := drops{all: schema.Dropped}
	for _, c := range schema.Dropped {
		dropped := typed.NewLakeColumn(0, c, 0)
		if !slices.ContainsFunc(schema.Columns, dropped.HasPathOf) {
			d.last = append(d.last, c)
		}
	}
	return d
}

// excludes reports whether the field at path gets no column.
func (d drops) excludes(path []string) bool {
	return slices.ContainsFunc(d.last, func(c typed.Column) bool { return c.Reads(path) })
}

// forbids reports whether the field at path must not get a column of type t.
func (d drops) forbids(path []string, t typed.ColumnType) bool {
	isSame := func(c typed.Column) bool { return c.Type == t && c.Reads(path) }
	isInside := func(c typed.Column) bool { return t == typed.String && c.ReadsInside(path) }
	return d.excludes(path) || slices.ContainsFunc(d.all, isSame) || slices.ContainsFunc(d.last, isInside)
}

// forbidsInEnvelope reports whether a column for a part of Kafka's envelope was dropped.
func (d drops) forbidsInEnvelope(column typed.Column) bool {
	hasPath := func(c typed.Column) bool { return c.From != typed.FromValue && slices.Equal(c.Path, column.Path) }
	isSame := func(c typed.Column) bool { return c.Type == column.Type && hasPath(c) }
	return slices.ContainsFunc(d.last, hasPath) || slices.ContainsFunc(d.all, isSame)
}

// hasColumnInside reports whether the lake has a column for a field of the object at path.
func (c *chooser) hasColumnInside(path []string) bool {
	return slices.ContainsFunc(c.existing, func(old typed.LakeColumn) bool { return old.ReadsInside(path) })
}
