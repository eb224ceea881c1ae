package erasetest

import (
	"fmt"
	"strings"
	"testing"

	"queen/internal/lake"
)

func TestCompareFindsEachViolation(t *testing.T) {
	row := func(offset int64) lake.Row {
		return lake.Row{Partition: "p", Offset: offset, TS: 7, TxID: fmt.Sprint(offset), Payload: []byte("1")}
	}
	stays, begun, gone := row(0), row(1), row(2)
	changed := stays
	changed.Payload = []byte("2")
	erased := Erased{MayBeGone: Names([]lake.Row{begun, gone}), Gone: Names([]lake.Row{gone})}

	for name, c := range map[string]struct {
		rows []lake.Row
		want string // in the error; "" expects none
	}{
		"before the second erasure": {rows: []lake.Row{stays, begun}},
		"after the second erasure":  {rows: []lake.Row{stays}},
		"brought back":              {rows: []lake.Row{stays, gone}, want: "has an erased record"},
		"twice":                     {rows: []lake.Row{stays, begun, begun}, want: "twice"},
		"never committed":           {rows: []lake.Row{stays, row(3)}, want: "not committed"},
		"changed":                   {rows: []lake.Row{changed}, want: "has a changed record"},
		"missing":                   {rows: []lake.Row{begun}, want: "no erasure names"},
	} {
		err := erased.Compare(c.rows, []lake.Row{stays, begun, gone})
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: the error is %v, want %q", name, err, c.want)
		}
	}
}
