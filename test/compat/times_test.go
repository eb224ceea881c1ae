package compat

import (
	"fmt"
	"os"
	"testing"

	"queen/test/harness"
)

// timeSamples returns the payloads for the columns of TestViewsComputeEventTimesAsTheSinkDoes.
func timeSamples() (samples []sample) {
	const nine, andAHalf = "2026-01-12T09:00:00.000000Z", "2026-01-12T09:00:00.500000Z"
	withoutOffset := map[string]string{ // only the column utc accepts these
		"2026-01-12 09:00:00":           nine,
		"2026-01-12T09:00":              nine,
		"2026-01-12t09:00:00.5":         andAHalf,
		"2026-01-12 09:00:00.500000999": andAHalf,
		"2026-03-08 02:30:00":           "2026-03-08T02:30:00.000000Z", // New York skips this hour
		"0001-01-01 00:00:00":           "0001-01-01T00:00:00.000000Z",
		"9999-12-31 23:59:59.999999":    "9999-12-31T23:59:59.999999Z",
		"0000-12-31 23:59:59":           null,
		"2026-01-12":                    null,
		"2026-01-12 09":                 null,
		"2026-01-12 09:00.5":            null,
		"2026-01-12 09:00:00.":          null,
		"2026-01-12 09:00:00 ":          null,
		"2026-01-12 24:00:00":           null,
		"2026-02-30 09:00:00":           null,
		`2026-01-12 09:00:00\n`:         null,
		"2 Dec 2026 09:00":              null,

		"2026-01-12 09:00:00,123": "2026-01-12T09:00:00.123000Z", // Python's logging
		"2026-01-12 09:00,5":      null,
		"2026-01-12 09:00:00,":    null,
		"2026-01-12 09:00:00,5.5": null,
		"2026-01-12 09:00:00.5,5": null,
	}
	add := func(text string, stored cells) {
		payload := fmt.Sprintf(`{"t":"%s","s":"%[1]s","utc":"%[1]s"}`, text)
		samples = append(samples, sample{payload: payload, stored: stored})
	}
	for text, want := range withoutOffset {
		add(text, cells{"utc": want})
	}

	for text, want := range map[string]string{
		"2026-01-12t09:00:00.5z":                         andAHalf,
		"2026-01-12 10:00:00.500000+01:00":               andAHalf,
		"2026-01-12 04:00:00.5-05":                       andAHalf,
		"2026-01-12T03:30:00-0530":                       nine,
		"2026-01-12T10:00+01:00":                         nine,
		"2026-01-12T09:00Z[UTC]":                         nine,
		"2026-01-12T10:00:00.500+01:00[Europe/Paris]":    andAHalf,
		"2026-01-12 10:00:00.500000999 +0100 CET m=+0.5": andAHalf,
		"2026-01-12 14:45:00 +0545 +0545":                nine,
		"2026-01-12 10:00:00 +0100":                      nine,
		"2026-01-12 09:00:00 UTC":                        nine,
		"0001-01-01 00:00:00 +0000 UTC":                  "0001-01-01T00:00:00.000000Z",
		"2026-01-12 10:00:00 CET":                        null,
		"2026-01-12 10:00:00 UTC +0100":                  null,
		"2026-01-12T10:00:00[Europe/Paris]":              null,
		"2026-02-30 10:00:00+00":                         null,
		`2026-01-12 10:00:00+00\n`:                       null,
		"01768208400":                                    null,

		"2026-01-12T09:00:00,123456789+00:00": "2026-01-12T09:00:00.123456Z", // date -Ins
		"2026-01-12t09:00:00,5z":              andAHalf,
		"2026-01-12 10:00:00,500 +0100":       andAHalf,
		"2026-01-12T09:00,5Z":                 null,
		"2026-01-12T09:00:00,Z":               null,
		"2026-01-12T09:00:00,5.5Z":            null,
		"2026-01-12T09:00:00.5,5Z":            null,
		"2026-01-12T09:00:00,5,5Z":            null,
		"2 Jan 2026 09:00:00,5 GMT":           null,

		"Mon, 12 Jan 2026 10:00:00 +0100 (CET)":          nine,
		"Mon, 12 Jan 2026 09:00:00 GMT":                  nine,
		"2 Dec 2026 09:00 UT":                            "2026-12-02T09:00:00.000000Z",
		"Thu, 2 Jul 2026 05:00:00 -0400":                 "2026-07-02T09:00:00.000000Z",
		"Mon Jan 12 2026 01:00:00 GMT-0800 (été (a))":    nine,
		"Mon, 12 Jan 2026 10:00:00 CET":                  null,
		"Mon, 30 Feb 2026 10:00:00 +0100":                null,
		"2026-Jan:010203040506070809101112-12T09:00:00Z": null,
	} {
		add(text, cells{"t": want, "s": want, "utc": want})
	}

	for _, n := range [][3]string{ // the field and its column, the number, the time
		{"t", "1768208400", null},
		{"t", `"1768208400"`, null},
		{"utc", "1768208400", null},
		{"utc", `"1768208400"`, null},
		{"s", "1768208400", nine},
		{"s", `"1768208400"`, nine},
		{"s", "1768208400.000001", "2026-01-12T09:00:00.000001Z"},
		{"s", "1768208400.123456789", "2026-01-12T09:00:00.123457Z"},
		{"s", "-1.5", "1969-12-31T23:59:58.500000Z"},
		{"s", "-62135596800", "0001-01-01T00:00:00.000000Z"},
		{"s", "-62135596801", null},
		{"s", "1768208400000", null},
		{"s", "9223372036854775807", null},
		{"s", "1e308", null},
		{"s", "true", null},
		{"ms", "1768208400500", andAHalf},
		{"ms", "-1", "1969-12-31T23:59:59.999000Z"}, // means "none" only as the timestamp of a Kafka record
		{"ms", "1.7682084005e12", andAHalf},
		{"ms", "253402300799999", "9999-12-31T23:59:59.999000Z"},
		{"ms", "253402300800000", null},
		{"us", "253402300799999999", "9999-12-31T23:59:59.999999Z"},
		{"us", "253402300800000000", null},
		{"us", "-62135596800000001", null},
		{"us", "2.5", "1970-01-01T00:00:00.000002Z"},
		{"us", "3.5", "1970-01-01T00:00:00.000004Z"},
		{"ns", "1768208400500000999", andAHalf},
		{"ns", "1.7682084e18", nine},
		{"ns", "-1999", "1969-12-31T23:59:59.999999Z"},
		{"ns", "9223372036854775807", "2262-04-11T23:47:16.854775Z"},
		{"ns", "-9223372036854775808", "1677-09-21T00:12:43.145225Z"},
		{"ns", "9223372036854775808", null},
		{"ns", "99999999999999999999", null},
	} {
		samples = append(samples, sample{payload: `{"` + n[0] + `":` + n[1] + `}`, stored: cells{n[0]: n[2]}})
	}
	return samples
}

// fillTimes writes the queue named times. The samples are pushed before and after the columns are added, so
// each view computes every value once, and reads it once from a column.
func (l *typedLake) fillTimes(t *testing.T) {
	l.push(t, "times", timeSamples())
	l.addColumns(t, "times", column{name: "t", kind: "timestamptz", path: "t"})
	for _, unit := range []string{"s", "ms", "us", "ns", "utc"} {
		l.addColumns(t, "times", column{name: unit, kind: "timestamptz/" + unit, path: unit})
	}
	l.push(t, "times", timeSamples())
}

func TestViewsComputeEventTimesAsTheSinkDoes(t *testing.T) {
	l := newTypedLake(t)
	l.restart(t, "2026-01-10 12:00:00")
	l.fillTimes(t)
	l.queen(t, "lake", "verify", "s3://tables")
	harness.MustBeClean(t, l.lake, "")

	q := l.queues["times"]
	t.Run("duckdb"+oldest, func(t *testing.T) {
		r := l.startOldest(t, "duckdb")
		r.execute(t, l.ddl(t, r.name, l.lake), "")
		r.check(t, r.all(q.name, q, 0, r.inView))
	})
	for _, r := range typedReaders() {
		t.Run(r.name, func(t *testing.T) {
			r.session = startSession(t, l.bins, r.name)
			r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
			r.checkTables(t, r.inCatalog, q)
			if r.name != "pyiceberg" {
				r.checkInOtherZone(t, q)
				r.execute(t, l.ddl(t, r.name, l.lake), "")
				r.checkInOtherZone(t, q)
			}
		})
	}
}

// checkInOtherZone compares the times of a view in a session whose zone is not UTC.
func (r *typedReader) checkInOtherZone(t *testing.T, q *typedQueue) {
	t.Helper()
	dialect := map[string]struct{ setZone, inUTC string }{
		"duckdb":     {setZone: "SET TimeZone = '%s'", inUTC: "timezone('UTC', %s)"},
		"clickhouse": {setZone: "SET session_timezone = '%s'", inUTC: "%s"},
		"spark": {
			setZone: "SET TIME ZONE '%s'",
			inUTC: `from_json(to_json(array(%s), map('timeZone', 'UTC', ` + // date_format uses the session's zone
				`'timestampFormat', "yyyy-MM-dd'T'HH:mm:ss.SSSSSS'Z'")), 'ARRAY<STRING>')[0]`,
		},
	}[r.name]
	r.must(t, "execute", fmt.Sprintf(dialect.setZone, "America/New_York"))
	defer r.must(t, "execute", fmt.Sprintf(dialect.setZone, "UTC"))

	inUTC := *r
	inUTC.timeValue = dialect.inUTC
	r.check(t, inUTC.all(q.name, q, 0, r.inView))
}

// The column From of oldLake accepts only RFC 3339. That must not change in a new object or a
// compacted file.
func TestColumnOfAnOlderLakeKeepsItsRules(t *testing.T) {
	l := newTypedLake(t)
	if err := os.CopyFS(l.lake, os.DirFS(oldLake)); err != nil {
		t.Fatal(err)
	}
	l.restart(t, "2026-01-10 13:00:00")
	l.addColumns(t, "events", append(eventColumns(), column{name: "again", kind: "timestamptz/s", path: "t"})...)
	l.expect("events", strictSamples())
	l.takeOver(t)
	l.push(t, "events", []sample{{payload: `{"t":"2026-01-12 10:00:00+01"}`}})

	r := typedReaders()[0]
	r.session = startSession(t, l.bins, r.name)
	r.execute(t, l.ddl(t, r.name, "s3://tables", "--iceberg", "--broker", l.broker.URL), "")
	newest := l.queues["events"].records[len(strictSamples())]
	want := wantCells(
		r.inCatalog("events")+`.scan("transaction_id = '`+newest.id+`'", selected_fields=("From", "again"))`,
		[][]string{{null, "2026-01-12T09:00:00.000000Z"}})
	r.check(t, want)
	l.restart(t, "2026-01-11 12:00:00")
	l.waitForCompactions(t, "events", "2026-01-10")
	r.check(t, want)
	l.queen(t, "lake", "verify", "s3://tables")
}
