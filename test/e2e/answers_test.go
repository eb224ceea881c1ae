package e2e

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"

	"queen/test/answers"
	"queen/test/harness"
)

func duckDB(t *testing.T, l *answers.Lake) answers.DuckDB {
	return func(query string) string {
		cmd := l.Command("duckdb -bail -list -noheader")
		cmd.Stdin = strings.NewReader(query)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%.200s: %v", query, err)
		}
		return strings.TrimSpace(string(out))
	}
}

// numbered formats each number from 0 to n-1.
func numbered(format string, n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprintf(format, i))
	}
	return all
}

func TestColumnsGiveTheAnswerThatAUserExpects(t *testing.T) {
	t.Parallel()
	row := "{" + strings.Join(numbered(`"c%d":%[1]d`, 25), ",") + "}"
	// first and second are two windows over HTTP. The values in kafka belong to the second window.
	cases := map[string]struct{ first, second, kafka, query, want string }{
		"protocols": {first: `{"total":42} {"total":17.5}`, kafka: `{"total":100}`, query: "sum(total)", want: "159.5"},
		"wei": {
			first: `{"wei":1000000000000000000} {"wei":20000000000000000000}`, query: "sum(wei)", want: "2.1e+19",
		},
		"spans": {
			first: strings.Join(numbered(`{"span_id":92233720368547758%02d}`, 100), " "), // 2^63 ends in 08
			query: "count(DISTINCT span_id)", want: "100",
		},
		"case": {
			first: `{"orderTotal":1}`, second: `{"order_total":100}`,
			query: "max(orderTotal), max(order_total)", want: "1|100",
		},
		"letters": {first: `{"цена":2,"количество":3,"país":"Perú"}`, query: "цена * количество, país", want: "6|Perú"},
		"conversions": {
			first: `{"id":1,"total":1,"title":"Up"}`, second: `{"id":7.0,"total":"32.5","title":300}`,
			query: "max(id), max(total), min(title)", want: "7|32.5|300",
		},
		"debezium": {
			kafka: `{"before":` + row + `,"after":` + row + `,"op":"u"}`,
			query: "before__c24 + after__c24, op, kafka_key", want: "48|u|k",
		},
		"items": {
			first: `{"items":[{"sku":"a"},{"sku":"b"}]}`, kafka: strings.Repeat(`{"items":[1,2]} `, 9),
			query: "sum(json_array_length(items))", want: "20",
		},
		"rcpt":   {first: `{"rcpt":"a"}`, second: `{"rcpt":["a","b"]}`, query: "count(rcpt)", want: "2"},
		"stripe": {first: `{"data":{"object":{"amount":2000}}}`, query: "data__object__amount", want: "2000"},
		"digits": {first: `{"status_200":5}`, query: "status_200", want: "5"},
		"suggested": {
			first: `{"n":42} {"n":17} {"n":5}`, second: `{"n":19.99}`, query: "round(sum(n), 2)", want: "83.99",
		},
	}

	l := answers.Start(t)
	l.Run("queen queue create suggested sinkAutoColumns=false")
	for queue, c := range cases {
		if c.first != "" {
			l.Push(queue, strings.Fields(c.first)...)
		}
	}
	l.Run("queen queue columns suggest suggested > c.json; queen queue columns add suggested --file c.json --yes")
	l.Flush()

	for queue, c := range cases {
		if c.second != "" {
			l.Push(queue, c.second)
		}
		l.Produce(queue, strings.Fields(c.kafka)...)
	}
	l.Flush()

	views := l.Run("queen lake ddl --for duckdb queen-dev/lake")
	for queue, c := range cases {
		table := l.Files(queue)
		if queue == "suggested" { // a full hour may have closed its first window before it had the column
			table = queue
		}
		got := duckDB(t, l)(views + "SELECT " + c.query + " FROM " + table)
		if strings.ReplaceAll(got, ".0", "") != c.want {
			t.Errorf("%s: %s is %s, want %s", queue, c.query, got, c.want)
		}
	}
}

// generator returns a JSON value for the given window.
type generator func(window int) string

func pick[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

// randomScalar returns a generator of one kind of values. Each # becomes a digit other than 0.
func randomScalar(random *rand.Rand) generator {
	forms := strings.Fields(pick(random,
		`# -## 0`, `#`, `#.## ## -0.#`, `#.0 #e2 # #.#0`, `"#" "#.#" #`, `"##"`, `"00#" "" "+#" "#." "0x#"`,
		`900719925474099#`, `-922337203685477580#`, `1844674407370955161# #`, `#000000000000000000 #0000000000000000000`,
		`"123456789012345678#"`, `0.1234567890123456789# #E-30`, `true false`, `true "true" "false"`,
		`"n/a" "é#" "\u00e9#" "\"#\n" "NaN" "True"`, `"2026-01-1#T10:00:00Z" "2026-01-1#T11:00:00.#+01:00"`,
		`"2026-01-1#"`, `null [#] {}`, `[#] [] ["a#",#.0]`, `[{"sku":"é#","qty":#},{"sku":null}] [[#]]`))
	digit := func(c rune) rune {
		if c == '#' {
			return '1' + random.Int32N(9)
		}
		return c
	}
	return func(int) string { return strings.Map(digit, pick(random, forms...)) }
}

// randomValue returns a generator for a field at the given level. One field in four gets values of a second
// kind, from a random window on.
func randomValue(random *rand.Rand, level int) generator {
	usual := randomScalar(random)
	if level <= 3 && random.IntN(5) == 0 {
		usual = randomObject(random, level+1, 1+random.IntN(9))
	}
	if level <= 3 && random.IntN(25) == 0 {
		usual = randomMap(random, randomValue(random, level+1))
	}
	if random.IntN(4) > 0 {
		return usual
	}

	other, from, share := randomValue(random, level), random.IntN(4), pick(random, 0.1, 0.5, 1)
	return func(window int) string {
		if window >= from && random.Float64() < share {
			return other(window)
		}
		return usual(window)
	}
}

// randomMap returns a generator of objects whose keys are words or dates.
func randomMap(random *rand.Rand, value generator) generator {
	form, keys := pick(random, "k%d", "2026-01-%02d"), pick(random, 6, 12)
	return func(window int) string {
		var pairs []string
		for _, key := range random.Perm(keys)[:random.IntN(3)] {
			pairs = append(pairs, fmt.Sprintf(`"`+form+`":%s`, key, value(window)))
		}
		return "{" + strings.Join(pairs, ",") + "}"
	}
}

// randomObject returns a generator of objects, whose fields may be rare or begin late.
func randomObject(random *rand.Rand, level, fields int) generator {
	names := strings.Split("id,user_id,orderId,spanID,total,Total,orderTotal,order_total,order-total,Price (EUR),цена,"+
		"país,名前,status_200,2fa,_id,@type,a,b,a__b,a.b,select,hour,ts,payload,transaction_id,offset,total_string,"+
		"payload_hour,kafka,key,value,text,timestamp,headers,kafka_key,amount,city,count,name,state,title", ",")
	if level > 1 { // at the top, their warnings would excuse every field
		names = append(names, "u1234567", "line\nbreak")
	}
	chosen := random.Perm(len(names))[:fields]
	values, from, share := make([]generator, fields), make([]int, fields), make([]float64, fields)
	for i := range fields {
		values[i] = randomValue(random, level)
		from[i] = pick(random, 0, 0, 1, 3)
		share[i] = pick(random, 0.05, 0.5, 1, 1)
	}

	return func(window int) string {
		var pairs []string
		for _, i := range random.Perm(fields) {
			if window >= from[i] && random.Float64() < share[i] {
				pairs = append(pairs, fmt.Sprintf("%q:%s", names[chosen[i]], values[i](window)))
			}
		}
		return "{" + strings.Join(pairs, ",") + "}"
	}
}

// QUEEN_TEST_SEED chooses other payloads.
func TestColumnsAnswerLikeGeneratedJSON(t *testing.T) {
	t.Parallel()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("QUEEN_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("QUEEN_TEST_SEED: %v", err)
	}
	random := rand.New(rand.NewPCG(seed, 0))
	queues := numbered("q%d", 8)
	generators := map[string]generator{}
	for _, queue := range queues {
		generators[queue] = randomObject(random, 1, 15+random.IntN(25))
	}

	l := answers.Start(t)
	for window := range 6 {
		for _, queue := range queues {
			var payloads []string
			for range pick(random, 1, 2, 10, 60) {
				payloads = append(payloads, generators[queue](window))
			}
			l.Send(random, queue, payloads)
		}
		l.Flush()
	}

	var fields, byName, elsewhere int
	for _, queue := range queues {
		r := l.Compare(t, duckDB(t, l), queue, l.Files(queue))
		fields += r.Fields - r.InJSON
		byName += r.ByName
		elsewhere += r.Elsewhere
	}
	if 10*byName < 6*fields || 100*(byName+elsewhere) < 85*fields || elsewhere == 0 {
		t.Errorf("of %d fields, only %d were found by name, and %d through a warning", fields, byName, elsewhere)
	}
	harness.MustBeClean(t, l.Lake(), l.URL)
}
