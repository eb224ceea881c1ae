package hints

import (
	"fmt"
	"testing"

	"queen/stages/record"
	"queen/stages/typed"
)

// Stored Iceberg schemas have these texts.
func TestFirstEditionForAFieldWithADecimalColumnNamesThatColumn(t *testing.T) {
	const double, text = `{"name":"n","type":"double"}`, `{"name":"s","type":"string","path":["n"]}`
	const decimal = `{"name":"d","type":"decimal(9,2)","path":["n"]}`
	const rounded = `try_cast(cast("n" AS VARCHAR) AS DECIMAL(38,2))`
	d := StandardSQL()
	d.FirstEdition = true
	for list, want := range map[string]string{
		double + "," + decimal:                           `For numbers, use coalesce("d", ` + rounded + `).`,
		decimal + "," + double:                           `For numbers, use coalesce("d", ` + rounded + `).`,
		decimal + `,{"name":"n","type":"decimal(18,0)"}`: `For numbers, use coalesce("d", ` + rounded + `).`,

		double + "," + decimal + "," + text: `For numbers, use coalesce("d", try_cast("s" AS DECIMAL(38,2)), ` +
			rounded + `). For all values, use coalesce("s", cast("d" AS VARCHAR), ` +
			`cast("n" AS VARCHAR)).`,
	} {
		wanted, err := typed.ParseColumns([]byte("[" + list + "]"))
		var columns []typed.LakeColumn
		for i := range wanted { // each column begins in a window of its own
			columns = typed.NextColumns(columns, wanted[:i+1], record.Micros(i))
		}
		if _, got := d.DescribeSplit(nil, columns, nil); err != nil || got != want {
			t.Errorf("%s: %s, %v", list, got, err)
		}
	}
}

func TestReplaceSQLLeavesNoExpressionOfAnyType(t *testing.T) {
	wanted, err := typed.ParseColumns([]byte(`[{"name":"s","type":"string","path":["n"]}, {"name":"n","type":"double"},
		{"name":"d","type":"date","path":["n"]}, {"name":"b","type":"boolean","path":["n"]},
		{"name":"t","type":"timestamptz","path":["n"]}, {"name":"c","type":"decimal(9,2)","path":["n"]},
		{"name":"x","type":"long","path":["n","x"]}, {"name":"y","type":"long","path":["n","y"]}]`))
	if err != nil {
		t.Fatal(err)
	}
	var all []typed.LakeColumn
	for i := range wanted {
		all = typed.NextColumns(all, wanted[:i+1], record.Micros(i))
	}

	d := StandardSQL()
	d.Code = "`%s`"
	const command = "For all digits, run `queen`. "
	for _, inner := range [][]typed.LakeColumn{nil, all} {
		_, advice := d.DescribeSplit([]string{"n"}, all[:6], inner)
		if got := ReplaceSQL(command+advice, "No SQL."); got != command+"No SQL." {
			t.Errorf("%s becomes %s", advice, got)
		}
	}
}

func TestHintReadsARoundedValueLast(t *testing.T) {
	columns, err := typed.ParseColumns([]byte(`[{"name":"n","type":"double"},
		{"name":"cents","type":"decimal(18,2)","path":["n"]}, {"name":"fine","type":"decimal(8,4)","path":["n"]},
		{"name":"whole","type":"decimal(18,0)","path":["n"]}, {"name":"b","type":"boolean","path":["n"]}]`))
	if err != nil {
		t.Fatal(err)
	}

	withoutCasts := Dialect{Code: "%s", Name: "%s", ToString: "%s", ToDecimal: func(int) string { return "%s" }}
	const want = "For numbers, use coalesce(fine, n, cents, whole). " +
		"For all values, use coalesce(b, fine, n, cents, whole)."
	if _, got := withoutCasts.DescribeSplit(nil, typed.NextColumns(nil, columns, 0), nil); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestHintsJoinOnlyTheColumnsOfOneField(t *testing.T) {
	const n, key = `{"name":"n","type":"long"},`, `{"name":"key","type":"string"},`
	for list, want := range map[string]string{
		n + `{"name":"N_2","type":"long","path":["N"]}`:                        "[hidden[N N_2]]",
		n + `{"name":"m","type":"double","from":"value","path":["n"]}`:         "[split[n m]]",
		n + `{"name":"at","type":"timestamptz","unit":"s","path":["n"]}`:       "[]",
		key + `{"name":"at","type":"timestamptz","unit":"utc","path":["key"]}`: "[split[key at]]",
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
