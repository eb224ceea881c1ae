package envelope

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"queen/stages/record"
)

func TestIsSameRecord(t *testing.T) {
	const binary = `,"valueBase64":"AAAAAAEC"` // with the schema id 1
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{``, ``, true},
		{`,"value":1`, `,"value":1`, true},
		{binary, binary + `,"value":{"n":1}`, true},
		{binary, binary + `,"typed":true,"value":1.0`, true},
		{binary + `,"value":1`, binary + `,"typed":true,"value":1.0`, true},
		{`,"value":{"a":1` + binary + `,"value":1}`, `,"value":{"a":1` + binary + `,"value":2}`, false},
		{binary, `,"valueBase64":"AAAAAAECAAAA"`, false},
		{`,"text":"{NaN}"`, `,"text":"{NaN}","value":{}`, true},
		{`,"text":"{NaN}"`, `,"text":"{NaN} ","value":{}`, false},
		{``, `,"value":1`, false},
		{`,"key":"k"`, `,"key":"k","value":1`, false},
		{`,"value":1`, `,"value":12`, false},
		{binary, `,"valueBase64":"AAAAAAEE","value":{"n":2}`, false},
	} {
		a, b := []byte(record.EnvelopePrefix+"1"+c.a+"}"), []byte(record.EnvelopePrefix+"22"+c.b+"}")
		if IsSameRecord(a, b) != c.want || IsSameRecord(b, a) != c.want {
			t.Errorf("%s and %s: want %t", a, b, c.want)
		}
	}
}

// A bound that is too high reserves memory, and refuses large records that would fit.
func TestMaxEnvelopeSizeIsACloseUpperBoundForLargeFields(t *testing.T) {
	units := []string{"é", "\u2028", `{"a":"b"},`, `"\\\"",`}
	for c := range 256 {
		units = append(units, string([]byte{byte(c)}))
	}

	for _, unit := range units {
		for _, format := range []string{"%s", `"%s"`, "[%s1]", "[%s1]\n", " [%s1]", "[\n%s1]", "1%s"} {
			field := fmt.Appendf(nil, format, strings.Repeat(unit, 5000))
			for _, m := range []Message{{Key: field}, {Value: field}, {Key: field, Value: field}} {
				m.Timestamp = math.MinInt64
				v, isJSON := ScanJSON(m.Value)
				size, bound := len(m.AppendEnvelope(nil, v, isJSON)), m.MaxEnvelopeSize(v, isJSON)
				if bound < size || bound > size+128 {
					t.Fatalf("%q in %q: the envelope has %d bytes, and the bound is %d", unit, format, size, bound)
				}
			}
		}
	}
}
