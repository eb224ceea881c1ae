package hints

import (
	"fmt"
	"testing"

	"queen/stages/typed"
)

func TestHintsJoinOnlyTheColumnsOfOneField(t *testing.T) {
	const n, key = `{"name":"n","type":"long"},`, `{"name":"key","type":"string"},`
	for list, want := range map[string]string{
		n + `{"name":"N_2","type":"long","path":["N"]}`:                  "[hidden[N N_2]]",
		n + `{"name":"m","type":"double","from":"value","path":["n"]}`:   "[split[n m]]",
		n + `{"name":"at","type":"timestamptz","unit":"s","path":["n"]}`: "[]",
		// The first column has the key of a Kafka record, and the second a field of its value.
		key + `{"name":"k","type":"string","from":"value","path":["key"]}`: "[hidden[key k]]",
	} {
		columns, err := typed.ParseColumns([]byte("[" + list + "]"))
		var got []string
		for _, h := range For(typed.NextColumns(nil, columns, 0), StandardSQL()) {
			got = append(got, fmt.Sprintf("%s%v", h.Reason, h.Columns))
		}
		if err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s: %v, %v", list, got, err)
		}
	}
}
