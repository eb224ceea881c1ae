package envelope

import (
	"encoding/json"
	"strings"
	"testing"

	"queen/internal/base/jsontext"
)

func repairCases() map[string]string {
	return map[string]string{
		`{"a": NaN, "b": Infinity, "c": -Infinity, "d": -1e-5}`: `{"a": null, "b": null, "c": null, "d": -1e-5}`,
		`{"a":[NaN,{"b":NaN}],"n":42.00}`:                       `{"a":[null,{"b":null}],"n":42.00}`,
		`{"NaN":"NaN \" -Infinity \\","I":NaN}`:                 `{"NaN":"NaN \" -Infinity \\","I":null}`,
		" {\"a\":\nNaN}\n":                                      "{\"a\":\nnull}",
		"\ufeff{\"a\":\"\ufeff\"}":                              "{\"a\":\"\ufeff\"}",
		"\ufeff\r\n{\"a\":NaN}":                                 `{"a":null}`,

		// These values get no decoded value.
		``: "", `NaN`: "", `[NaN]`: "", "\ufeff": "", "\ufeff[1]": "", "\ufeff\ufeff{}": "", `{NaN:1}`: "",
		`{"a":NaN`: "", `{"a":NaN}{}`: "", `{"a":NaNa}`: "", `{"a":1NaN}`: "", `{"a":--Infinity}`: "",
		`{"a":nan,"b":NaN}`: "", `{"NaN\`: "", "{\"\xff\":NaN}": "",
	}
}

func TestRepairChangesOnlyTheMarkAndTheNumbersThatJSONLacks(t *testing.T) {
	cases := repairCases()
	const levels = jsontext.MaxDepth - 1 // with the object and the envelope, one too many
	cases[`{"a":`+strings.Repeat("[", levels)+"NaN"+strings.Repeat("]", levels)+"}"] = ""

	for value, want := range cases {
		if got := Repair([]byte(value)); string(got) != want || (got == nil) != (want == "") {
			t.Errorf("%.100q gives %.100q, want %q", value, got, want)
		}
	}
}

func FuzzRepair(f *testing.F) {
	for value := range repairCases() {
		f.Add([]byte(value))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		got := Repair(value)
		if got == nil {
			return
		}
		if !json.Valid(got) || got[0] != '{' || len(got) > len(value)+len(value)/3 {
			t.Errorf("%q gives %q", value, got)
		}
		if json.Valid(value) && string(got) != strings.TrimSpace(string(value)) {
			t.Errorf("the JSON %q becomes %q", value, got)
		}
	})
}
