package columns

import (
	"slices"

	"queen/encode/infer"
	"queen/internal/console"
	"queen/stages/sinkapi"
)

// Suggest proposes the columns that the sink would add to a queue for a sample of payloads. The notices are
// those that apply once all these columns are added.
func Suggest(payloads [][]byte, queue console.QueueDetail) ([]Trial, []console.Notice) {
	existing, declared := Existing(queue)
	schema := infer.FromSample(sinkapi.Schema{Columns: existing}, payloads)

	var added []sinkapi.Column
	for _, c := range schema.Columns[len(existing):] {
		added = append(added, c.Column)
	}
	return Try(payloads, added), console.DescribeNotices(queue.Queue.Name, schema, slices.Concat(declared, added))
}

// Existing returns the columns with which the next window of a queue begins, and the queue option `columns`.
func Existing(queue console.QueueDetail) (next []sinkapi.LakeColumn, declared []sinkapi.Column) {
	var written []sinkapi.LakeColumn
	for _, c := range queue.Columns {
		if c.ID != 0 {
			written = append(written,
				sinkapi.LakeColumn{ID: c.ID, Column: c.Column, Version: c.Rules, Automatic: c.Automatic})
		}
		if !c.Automatic && c.State != console.ColumnKept {
			declared = append(declared, c.Column)
		}
	}

	slices.SortFunc(written, func(a, b sinkapi.LakeColumn) int { return a.ID - b.ID })
	return sinkapi.NextColumns(written, declared, 0), declared
}
