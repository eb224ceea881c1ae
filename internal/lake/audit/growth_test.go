package audit

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/internal/lake/sql"
	"queen/stages/record"
)

func TestOnlyVerifyRejectsUnknownManifestFields(t *testing.T) {
	m := validLake(t)
	o := allQueues
	var want, got bytes.Buffer
	if _, err := lake.Cat(t.Context(), m, o, lake.Filter{}, &want); err != nil {
		t.Fatal(err)
	}
	const key = manifestDir + "0000000002.json"
	m[key] = []byte(strings.NewReplacer(`,"k"`, `,"new":{"k":[9]},"k"`, `,"sha256"`, `,"crc":1,"sha256"`).
		Replace(string(m[key])))

	if _, err := lake.Cat(t.Context(), m, o, lake.Filter{}, &got); err != nil || got.String() != want.String() {
		t.Errorf("cat: %v\n%s", err, &got)
	}
	if s, err := lake.List(t.Context(), m, o, func(lake.Entry) {}); err != nil || s.Problems > 0 || s.Windows != 3 {
		t.Errorf("ls: %s, %v", s, err)
	}
	queues, _, err := lake.Windows(t.Context(), m, o, record.Beginning, lake.Never)
	if err != nil || len(queues[0].Windows) != 3 {
		t.Errorf("replay: %v, %v", queues, err)
	}
	if _, problems := verify(t, m, Options{Options: o}); len(problems) == 0 || !strings.Contains(problems[0], `"new`) ||
		!strings.Contains(problems[0], "newer version") {
		t.Errorf("verify: %q", problems)
	}
}

// convertToCSV makes window k of a lake look as if another program had written it in the format
// "csv". It returns the new key of the window's object.
func convertToCSV(m memStore, k int64, key string) string {
	manifestKey := manifestDir + "000000000" + itoa(k) + ".json"
	csvKey := strings.Replace(key, ".jsonl", ".csv", 1)
	m[csvKey] = m[key]
	delete(m, key)
	m[manifestKey] = bytes.ReplaceAll(m[manifestKey], []byte("jsonl"), []byte("csv"))
	return csvKey
}

func TestVerifyChecksSizeAndHashOfAnUnknownFormat(t *testing.T) {
	for want, damage := range map[string]func([]byte) []byte{
		"":                         func(b []byte) []byte { return b },
		"has sha256":               func(b []byte) []byte { b[0] ^= 1; return b },
		"bytes, its manifest says": func(b []byte) []byte { return append(b, 0) },
	} {
		m := validLake(t)
		key := convertToCSV(m, 2, key2)
		m[key] = damage(m[key])
		var warnings []lake.Problem
		warn := func(p lake.Problem) { warnings = append(warnings, p) }
		s, problems := verify(t, m, Options{Options: lake.Options{Warn: warn}})
		if (want == "") != (len(problems) == 0) || !strings.Contains(strings.Join(problems, "\n"), want) {
			t.Errorf("want %q, got %q", want, problems)
		}
		if s.Objects != 3 || len(warnings) != 1 || !strings.Contains(warnings[0].What, `unknown format "csv"`) {
			t.Errorf("%s, warnings %q", s, warnings)
		}
	}
}

func TestRecordsInAnUnknownFormatAreNotReportedMissing(t *testing.T) {
	next := strings.Replace(second1, `"offset":1`, `"offset":2`, 1)
	for k, key := range map[int64]string{1: key1, 2: key2} {
		m := recreatedLake(t, strings.Replace(next, "06:51", "06:50", 1), strings.Replace(next, `:2,`, `:3,`, 1))
		_, b := logOf()
		b["cust-1"] = append(b["cust-1"],
			strings.Replace(next, "06:51", "06:50", 1), strings.Replace(next, `:2,`, `:3,`, 1))
		convertToCSV(m, k, key)
		if s, problems := verify(t, m, Options{Log: b.log()}); len(problems) > 0 || s.Compared != 1+k {
			t.Errorf("window %d: %s, %q", k, s, problems)
		}
	}
}

func TestReadersRejectAnUnknownFormat(t *testing.T) {
	m := validLake(t)
	convertToCSV(m, 2, key2)
	o := allQueues
	_, catErr := lake.Cat(t.Context(), m, o, lake.Filter{}, io.Discard)
	queues, _, err := lake.Windows(t.Context(), m, o, record.Beginning, lake.Never)
	if err != nil {
		t.Fatal(err)
	}
	_, ddlErr := sql.DDL(t.Context(), m, sql.Options{Options: o}, "duckdb", sql.Location{Dir: "lake"}, io.Discard)
	for _, err := range []error{catErr, queues[0].Err, ddlErr} {
		if err == nil || !strings.Contains(err.Error(), `window 2 has the format "csv"`) {
			t.Errorf("got %v", err)
		}
	}
}

func TestStatsCountsWindowsOfAnUnknownFormat(t *testing.T) {
	m := validLake(t)
	convertToCSV(m, 2, key2)
	_, s, err := lake.Stats(t.Context(), m, allQueues)
	if err != nil || s.Problems > 0 || s.Windows != 3 {
		t.Errorf("%s, %d problems, %v", s, s.Problems, err)
	}
}
