package columns

import (
	"queen/encode/infer"
	"queen/stages/sinkapi"
)

// Suggestion is the result of Suggest.
type Suggestion struct {
	Proposed []Trial // in the order in which the payloads have the fields
	Omitted  []Omission
}

// Omission is a field for which no column is proposed.
type Omission struct{ Path, Reason string }

// Suggest proposes the columns that the sink would choose for a sample of payloads, so that the queue has
// at most limit columns in all.
func Suggest(payloads [][]byte, existing []sinkapi.Column, limit int) (out Suggestion) {
	before := sinkapi.NextColumns(nil, existing, 0)
	schema := infer.FromSample(sinkapi.Schema{Columns: before}, payloads)

	var added []sinkapi.Column
	for _, c := range schema.Columns[len(before):] {
		if len(before)+len(added) < limit {
			added = append(added, c.Column)
		}
	}
	out.Proposed = Try(payloads, added)

	for _, n := range schema.Notices {
		out.Omitted = append(out.Omitted, Omission{Path: FormatPath(n.Path), Reason: string(n.Reason)})
	}
	return out
}
