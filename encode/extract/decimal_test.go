package extract

import (
	"fmt"
	"math/big"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"queen/stages/typed"
)

// integerOf returns the unscaled value or the days that a new column has for a JSON value, or "!" for a mismatch.
func integerOf(t typed.ColumnType, value string) string {
	c := typed.NewLakeColumn(typed.FirstColumnID, typed.Column{Type: t, Path: []string{"v"}}, 0)
	v := extractAll(New([]typed.LakeColumn{c}), `{"v":`+value+`}`)[0]
	return [...]string{Missing: "-", Mismatch: "!", Present: fmt.Sprint(int64(v.Bits))}[v.State]
}

func TestDecimalsAreRoundedHalfAwayFromZeroAndMustFit(t *testing.T) {
	zeros := strings.Repeat("0", 100_000)
	for columnType, cases := range map[typed.ColumnType]map[string]string{
		typed.Decimal(5, 2): {
			`42`: "4200", `42.00`: "4200", `1.75e1`: "1750", `"17.50"`: "1750", `"1\u0037"`: "1700", `-0`: "0",
			`59.970000000000006`: "5997", `1.005`: "101", `-1.005`: "-101", `1.00499999999999999999`: "100",
			`0.005`: "1", `5e-3`: "1", `5e-4`: "0", `999.994`: "99999", `999.995`: "!", `-1000`: "!",
			`1e100000000`: "!", `0e100000000`: "0", `1e-100000000`: "0", `1e18446744073709551617`: "!",
			"1" + zeros + "e-100000": "100", "0." + zeros + "1e+100001": "100", "1e" + zeros: "100",
			`""`: "!", `"n/a"`: "!", `"017"`: "!", `"1,50"`: "!", `" 1"`: "!", `"NaN"`: "!", `true`: "!",
			`"false"`: "!", `[1]`: "!", `null`: "-",
		},
		typed.Decimal(18, 0): {
			`999999999999999999`: "999999999999999999", `-999999999999999999.49`: "-999999999999999999",
			`999999999999999999.5`: "!", `18446744073709551617`: "!", `9007199254740993`: "9007199254740993",
		},
		typed.Decimal(18, 18): {`0`: "0", `0.5`: "500000000000000000", `1`: "!", `19`: "!", `-1e-18`: "-1"},
	} {
		for value, want := range cases {
			if got := integerOf(columnType, value); got != want {
				t.Errorf("%.40s as %s: got %s, want %s", value, columnType, got, want)
			}
		}
	}
}

func TestOnlyADecimalOrADateHidesTheMismatchOfSuchAColumn(t *testing.T) {
	e := newColumns(t, `[{"name":"v","type":"double"},{"name":"s","type":"string","path":["v"]},
		{"name":"small","type":"decimal(3,2)","path":["v"]},{"name":"large","type":"decimal(5,2)","path":["v"]}]`)
	for value, want := range map[string][]State{
		"1":     {Present, Present, Present, Present},
		"100":   {Present, Present, Missing, Present},
		"1000":  {Present, Present, Mismatch, Mismatch},
		`"n/a"`: {Missing, Present, Mismatch, Mismatch},
	} {
		for i, got := range extractAll(e, `{"v":`+value+`}`) {
			if got.State != want[i] {
				t.Errorf("%s: column %d has the state %d, want %d", value, i, got.State, want[i])
			}
		}
	}
}

// checkDecimal compares a column's value for a JSON number, with and without quotes, with the result of math/big.
func checkDecimal(t *testing.T, number string, precision, scale int) {
	t.Helper()
	exact, _ := new(big.Rat).SetString(number)
	rounded := exact.FloatString(scale) // halves are rounded away from zero
	unscaled, _ := new(big.Int).SetString(strings.Replace(rounded, ".", "", 1), 10)
	want := unscaled.String()
	if len(strings.TrimPrefix(want, "-")) > precision {
		want = "!"
	}

	columnType := typed.Decimal(precision, scale)
	for _, value := range []string{number, `"` + number + `"`} {
		if got := integerOf(columnType, value); got != want {
			t.Fatalf("%s as %s: got %s, want %s", value, columnType, got, want)
		}
	}
}

func TestDecimalsAgreeWithMathBig(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	pick := func(texts ...string) string { return texts[random.IntN(len(texts))] }
	digits := func(n int) (text string) {
		alphabet := pick("0123456789", "0", "9", "09", "459") // runs give ties and carries
		for range n {
			text += string(alphabet[random.IntN(len(alphabet))])
		}
		return text
	}

	for range 20_000 {
		precision := 1 + random.IntN(typed.MaxPrecision)
		scale := random.IntN(precision + 1)
		number := pick("", "-") + pick("0", pick("1", "5", "9")+digits(random.IntN(precision-scale+1)))
		if random.IntN(4) > 0 {
			number += "." + digits(1+random.IntN(scale+3))
		}
		if random.IntN(4) == 0 {
			number += fmt.Sprint(pick("e", "E", "e+", "e-", "e-0"), random.IntN(25))
		}
		checkDecimal(t, number, precision, scale)
	}
}

func FuzzDecimal(f *testing.F) {
	for _, number := range []string{"17.50", "-1.75e1", "59.970000000000006", "999.995", "1e100000000", "-", "1e"} {
		f.Add(number, uint8(4), uint8(2))
	}
	f.Fuzz(func(t *testing.T, text string, p, s uint8) {
		precision := 1 + int(p)%typed.MaxPrecision
		scale := int(s) % (precision + 1)
		integerOf(typed.Decimal(precision, scale), text) // no text may cause a panic

		_, exponent, _ := strings.Cut(strings.ToLower(text), "e")
		if isNumber([]byte(text)) && len(exponent) <= 4 { // math/big computes the whole power of ten
			checkDecimal(t, text, precision, scale)
		}
	})
}

func TestDateIsExactlyYearMonthAndDay(t *testing.T) {
	for value, want := range map[string]string{
		`"1970-01-01"`: "0", `"1969-12-31"`: "-1", `"2026\u002d01-12"`: "20465", `"0001-01-01"`: "-719162",
		`"9999-12-31"`: "2932896", `"2000-02-29"`: "11016", `"1900-02-29"`: "!", `"2026-02-30"`: "!", `""`: "!",
		`"0000-00-00"`: "!", `"0000-12-31"`: "!", `"2026-00-10"`: "!", `"2026-13-01"`: "!", `"2026-01-00"`: "!",
		`"03/04/2026"`: "!", `"2026-1-12"`: "!", `"+026-01-12"`: "!", `"20x6-01-12"`: "!", `"2026-01-12 "`: "!",
		`"2026-01-12T00:00:00Z"`: "!", `20465`: "!", `"20465"`: "!", `true`: "!", `{}`: "!", `null`: "-",
	} {
		if got := integerOf(typed.Date, value); got != want {
			t.Errorf("%s: got %s, want %s", value, got, want)
		}
	}
}

// The calendar repeats after 400 years.
func TestDatesAgreeWithPackageTime(t *testing.T) {
	for year := 1800; year < 2200; year++ {
		for month := 1; month <= 12; month++ {
			for _, day := range []int{1, 28, 29, 30, 31, 32} {
				text := fmt.Sprintf("%d-%02d-%02d", year, month, day)
				want, err := time.Parse(time.DateOnly, text)
				days, ok := typed.ParseDate([]byte(text))
				if ok != (err == nil) || (ok && days*86_400 != want.Unix()) {
					t.Fatalf("%s: got %d, %t", text, days, ok)
				}
			}
		}
	}
}

func TestRoundingCountsWithinFifteenSignificantDigits(t *testing.T) {
	e := newColumns(t, `[{"name":"v","type":"decimal(18,2)"}]`)
	for value, want := range map[string]uint8{
		`0.0042`: 4, `-0.0042`: 4, `"0.0042"`: 4, `"0.004\u0032"`: 4, `42e-4`: 4, `4200E-6`: 4, `0.000042e+2`: 4,
		`1.2300`: 0, `100`: 0, `0.000`: 0, `-0.000`: 0, `0e-9`: 0, `1.234e1`: 0, `1e17`: 0, `true`: 0,
		`59.970000000000006`: 0, `59.9700000000001`: 13, `59.97000000000009`: 0, `0.004200000000000001`: 4,
		`59.969999999999999`: 0, `0.7999999999999999`: 0, `99.99999999999999`: 0, `0.999999999999999`: 15,
		`0.9999999999999990`: 15, `0.0041999999999999997`: 4, `1234567890123.456`: 0, `123456789012.456`: 3,
		`12345678901234567890e-10`: 5, `1e-18`: 18, `1e-19`: 19, `1e-100000000`: 19,
	} {
		if got := extractAll(e, `{"v":`+value+`}`)[0].NeededScale; got != want {
			t.Errorf("%s needs the scale %d, want %d", value, got, want)
		}
	}
}

func TestValueCountsAsRoundedOnlyInTheFinestColumnThatAcceptsIt(t *testing.T) {
	e := newColumns(t, `[{"name":"v","type":"double"},{"name":"cents","type":"decimal(9,2)","path":["v"]},
		{"name":"finer","type":"decimal(5,4)","path":["v"]}]`)
	for value, want := range map[string][]uint8{"0.0042": {0, 0, 0}, "0.00421": {0, 0, 5}, "10.0042": {0, 4, 0}} {
		for i, got := range extractAll(e, `{"v":`+value+`}`) {
			if got.NeededScale != want[i] {
				t.Errorf("%s: column %d needs the scale %d, want %d", value, i, got.NeededScale, want[i])
			}
		}
	}
}
