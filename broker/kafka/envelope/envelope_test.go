package envelope

import (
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
