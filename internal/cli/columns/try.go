package columns

import (
	"fmt"

	"queen/encode/extract"
	"queen/stages/sinkapi"
)

// Trial is what a column would hold for a sample of payloads.
type Trial struct {
	sinkapi.Column
	Filled, Mismatches int
	Warning            string // empty if the column seems right
}

// Try extracts columns from payloads, as the sink would. The columns must be valid.
func Try(payloads [][]byte, columns []sinkapi.Column) []Trial {
	trials := make([]Trial, len(columns))
	for i, c := range columns {
		trials[i].Column = c
	}
	extractor := extract.New(sinkapi.NextColumns(nil, columns, 0))
	for _, payload := range payloads {
		for i, v := range extractor.Extract(payload) {
			switch v.State {
			case extract.Present:
				trials[i].Filled++
			case extract.Mismatch:
				trials[i].Mismatches++
			}
		}
	}
	for i, t := range trials {
		if t.Mismatches > 0 {
			trials[i].Warning = fmt.Sprintf("%d of %d values are not a %s, and would be NULL",
				t.Mismatches, t.Mismatches+t.Filled, FormatType(t.Type, t.Unit))
		} else if t.Filled == 0 {
			trials[i].Warning = "no sampled record has a value at " + FormatPath(t.Path)
		}
	}
	return trials
}
