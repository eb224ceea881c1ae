package columns

import (
	"fmt"
	"slices"
	"strings"

	"queen/encode/extract"
	"queen/internal/console"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Trial is what a column would hold for a sample of payloads.
type Trial struct {
	sinkapi.Column
	Filled, Mismatches int
	Warnings           []string // empty if the column seems right
}

// Try extracts columns from payloads, as the sink would. The columns must be valid.
func Try(payloads [][]byte, columns []sinkapi.Column) []Trial {
	fromValue := slices.Clone(columns)
	for i := range fromValue {
		fromValue[i].From = sinkapi.FromValue
	}
	inValue := count(payloads, fromValue)

	trials := count(payloads, columns)
	for i, t := range trials {
		warn := func(format string, args ...any) {
			trials[i].Warnings = append(trials[i].Warnings, fmt.Sprintf(format, args...))
		}

		path := FormatSource(t.Column)
		switch {
		case t.Mismatches > 0:
			warn("%d of %d values are not a %s, and would be NULL",
				t.Mismatches, t.Mismatches+t.Filled, console.FormatType(t.Type, t.Unit))
		case t.Filled > 0 || len(payloads) == 0:
		case strings.ContainsAny(path, ".["):
			warn("no sampled record has a value at %s; %s", path, noArrays)
		default:
			warn("no sampled record has a value at %s", path)
		}

		mayMeanValue := t.Filled == 0 || inValue[i].Filled+inValue[i].Mismatches > 0
		if t.From == "" && record.IsEnvelopeField(t.Path[0]) && mayMeanValue {
			warn("in a Kafka record, the path %s begins at the envelope. For the field %[1]s of the record's value, "+
				"add --from value", path)
		}
	}
	return trials
}

func count(payloads [][]byte, columns []sinkapi.Column) []Trial {
	lake := make([]sinkapi.LakeColumn, len(columns))
	trials := make([]Trial, len(columns))
	for i, c := range columns {
		trials[i].Column = c
		lake[i] = sinkapi.NewLakeColumn(sinkapi.FirstColumnID+i, c, 0)
	}

	extractor := extract.New(lake)
	for _, payload := range payloads {
		for _, v := range extractor.Extract(payload) {
			switch v.State {
			case extract.Present:
				trials[v.Column].Filled++
			case extract.Mismatch:
				trials[v.Column].Mismatches++
			}
		}
	}
	return trials
}
