package audit

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"

	"queen/broker/protocol"
	"queen/internal/lake"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func TestEndOfTheLakeIsComparedWithTheCommitPointer(t *testing.T) {
	const (
		manifest1, manifest2 = manifestDir + "0000000001.json", manifestDir + "0000000002.json"
		soon, nextDay        = "2026-10-04T06:59:59.999999Z", "2026-10-04T07:00:00.000000Z"
	)
	otherManifest := strings.Replace(manifest2, "orders", "a%2Fb", 1)

	for name, c := range map[string]struct {
		deleted          []string
		duringAudit      bool // the deleted objects reappear before the commit pointer is read
		pointers         map[string]string
		now              string
		problem, warning string
	}{
		"complete":                  {},
		"newest window deleted":     {deleted: []string{key2, manifest2}, problem: "windows 2 to 2 are committed"},
		"deleted long ago":          {deleted: []string{key2, manifest2}, now: nextDay, problem: "windows 2 to 2"},
		"committed meanwhile":       {deleted: []string{key2, manifest2}, duringAudit: true},
		"uploading during the list": {deleted: []string{manifest2}, duringAudit: true},
		"all data deleted":          {deleted: []string{key1, key2}, problem: "windows 2 to 2 are missing"},
		"all data expired":          {deleted: []string{key1, key2}, now: nextDay, warning: "all windows up to 2"},
		"only an old manifest left": {deleted: []string{key1, key2, manifest2}, problem: "windows 2 to 2 are missing"},
		"only manifest 1 expired":   {deleted: []string{manifest1}},
		"no pointer":                {pointers: map[string]string{"orders": ""}, warning: "no commit pointer"},
		"moved to another prefix": {
			deleted:  []string{key2, manifest2},
			pointers: map[string]string{"orders": "new/" + manifest2},
			warning:  "continues under another prefix",
		},
		"whole queue deleted": {
			pointers: map[string]string{"a%2Fb": otherManifest},
			problem:  "queue=a%2Fb: windows 2 to 2 are missing",
		},
		"whole queue expired": {
			pointers: map[string]string{"a%2Fb": otherManifest},
			now:      nextDay,
			warning:  "queue=a%2Fb: has no complete window",
		},
	} {
		t.Run(name, func(t *testing.T) {
			complete, m := recreatedLake(t, second0, second1), recreatedLake(t, second0, second1)
			for _, key := range c.deleted {
				delete(m, key)
			}

			log := &pointerLog{
				lineLog:  lineLog{createdAt: "2026-10-03T06:00:00.000000Z", safeTime: cmp.Or(c.now, soon)},
				pointers: map[string]string{"orders": manifest2},
			}
			maps.Copy(log.pointers, c.pointers)
			if c.duringAudit {
				log.onPointer = func() { maps.Copy(m, complete) }
			}

			var warnings []string
			warn := func(p lake.Problem) { warnings = append(warnings, p.String()) }
			_, problems := verify(t, m, Options{Options: lake.Options{Warn: warn}, Log: log})
			matches := func(got []string, want string) bool {
				return (want == "" && len(got) == 0) || (want != "" && len(got) == 1 && strings.Contains(got[0], want))
			}
			if !matches(problems, c.problem) || !matches(warnings, c.warning) {
				t.Errorf("problems %q, warnings %q", problems, warnings)
			}
		})
	}
}

// pointerLog is a broker with the queues "orders" and "a/b". Retention has removed all their
// records.
type pointerLog struct {
	lineLog
	pointers  map[string]string // escaped name of a queue -> key of the manifest of window 2
	onPointer func()
}

func (*pointerLog) Queues(context.Context) ([]string, error) { return []string{"orders", "a/b"}, nil }

func (l *pointerLog) Pointer(_ context.Context, _, queue string) (*sinkapi.Pointer, error) {
	if l.onPointer != nil {
		l.onPointer()
	}
	manifest := l.pointers[record.EscapeName(queue)]
	if manifest == "" {
		return nil, nil
	}
	end, err := parseISO("2026-10-03T07:00:00.000000Z")
	return &sinkapi.Pointer{K: 2, End: end, Manifest: manifest}, err
}

func (*pointerLog) Fetch(context.Context, string, ...PageRequest) ([]Page, error) {
	return []Page{{Low: 9, High: 9}}, nil
}

func TestFullyExpiredQueueIsNamedWithoutABroker(t *testing.T) {
	m := validLake(t)
	for _, key := range []string{key1, key2, key3} {
		delete(m, key)
	}
	var warnings []lake.Problem
	warn := func(p lake.Problem) { warnings = append(warnings, p) }
	_, problems := verify(t, m, Options{Options: lake.Options{Warn: warn}})
	if len(problems) > 0 || len(warnings) != 1 || !strings.Contains(warnings[0].What, "no record was verified") {
		t.Errorf("problems %q, warnings %q", problems, warnings)
	}
}

// boundLog is a memLog whose sink has the given lake, and the given pointer for the queue "orders".
type boundLog struct {
	*memLog
	lake    sinkapi.Location
	pointer sinkapi.Pointer
	now     record.Micros // 0 means the time of the memLog
}

func (l boundLog) SafeTime(context.Context) (record.Micros, error) {
	return cmp.Or(l.now, second(100)), nil
}

func (l boundLog) Sinks(ctx context.Context) (protocol.SinksResponse, error) {
	resp, err := l.memLog.Sinks(ctx)
	resp.Sinks[0].Endpoint = l.lake.Endpoint
	resp.Sinks[0].Lake = l.lake.Lake
	return resp, err
}

func (l boundLog) Pointer(context.Context, string, string) (*sinkapi.Pointer, error) {
	return &l.pointer, nil
}

// The sink has committed four windows within the last day, each with one record.
func TestVerifyExpectsOnlyTheWindowsOfThisLake(t *testing.T) {
	var (
		here        = sinkapi.NewLocation("https://s3", "lake", "queen")
		otherBucket = sinkapi.NewLocation("https://s3", "other", "queen")
		otherPrefix = sinkapi.NewLocation("https://s3", "lake", "other")
	)

	whole := func(l sinkapi.Location) sinkapi.Series { return sinkapi.Series{Location: l, First: 1} }
	moved := func(from, to sinkapi.Location, first int) sinkapi.Series {
		return sinkapi.Series{
			Location: to, First: uint64(first), From: second(10 * first), Origin: sinkapi.OriginMove, Earlier: from,
		}
	}
	again := func(first uint64) sinkapi.Series {
		return sinkapi.Series{Location: here, First: first, Origin: sinkapi.OriginRemirror}
	}

	for name, c := range map[string]struct {
		windows    string           // that the audited lake has
		open       uint64           // a window that has objects, but no manifest
		registered sinkapi.Location // by default, that of the series
		series     sinkapi.Series
		finding    string
		earlier    uint64 // the last window that is said to be in the earlier lake
	}{
		"complete":                   {windows: "1234", series: whole(here)},
		"first windows missing":      {windows: "34", series: whole(here), finding: "windows 1 to 2 are missing"},
		"emptied":                    {series: whole(here), finding: "windows 1 to 4 are missing"},
		"moved here":                 {windows: "34", series: moved(otherPrefix, here, 3), earlier: 2},
		"moved here, nothing yet":    {series: whole(otherBucket), registered: here, earlier: 4},
		"moved back":                 {windows: "134", series: moved(otherBucket, here, 3), earlier: 2},
		"moved back, nothing yet":    {windows: "1", series: moved(here, otherBucket, 2), registered: here, earlier: 4},
		"mirrored again":             {windows: "34", series: again(3)},
		"to be mirrored again":       {series: again(5)},
		"mirrored again, one absent": {windows: "4", series: again(3), finding: "windows 3 to 3 are missing"},
		"moved here, one absent": {
			windows: "4", series: moved(otherPrefix, here, 3), earlier: 2, finding: "windows 3 to 3 are missing",
		},
		"moved to another prefix": {
			windows: "12", series: moved(here, otherPrefix, 3),
			finding: `warning: sink "default" has moved to s3://lake/other`,
		},
		"moved to another bucket": {
			windows: "12", series: moved(here, otherBucket, 3),
			finding: `warning: sink "default" has moved to s3://other/`,
		},
		"moved away from an open window": {
			windows: "123", open: 3, series: moved(here, otherPrefix, 3), finding: "warning: is left from a window",
		},
		"moved back to an open window": {
			windows: "1", open: 1, series: whole(otherBucket), registered: here, earlier: 4,
			finding: "warning: is left from a window",
		},
		"moved away, one absent": {
			windows: "1", series: moved(here, otherPrefix, 3),
			finding: "windows 2 to 2 are committed but have no manifest",
		},
		"registered to another prefix": {
			windows: "12", series: whole(otherPrefix),
			finding: `queue=orders: is not in the lake of sink "default", which is registered to s3://lake/other`,
		},
		"copy in another bucket": {
			windows: "1234", series: whole(otherBucket), finding: `warning: is not the lake of sink "default"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var windows []testWindow
			log := boundLog{
				memLog: newMemLog("earliest", &memQueue{created: 6, times: []int{10, 20, 30, 40}}, 4),
				lake:   cmp.Or(c.registered, c.series.Location),
			}
			_, prefix := c.series.Split()
			log.pointer = sinkapi.Pointer{K: 4, End: second(50), Series: c.series}
			log.pointer.Manifest = prefix + strings.TrimPrefix(manifestDir, "queen") + "0000000004.json"
			for k := range uint64(4) {
				windows = append(windows, testWindow{offsets: []int64{int64(k)}})
				log.pointer.Recent = log.pointer.Recent.Add(k+1, second(60))
			}

			m := memStore{}.addWindows(t, "orders", "jsonl", "merged", windows...)
			maps.DeleteFunc(m, func(key string, _ []byte) bool {
				return !strings.Contains(c.windows, fmt.Sprint(allQueues.ParseKey(key).K))
			})
			delete(m, fmt.Sprintf("%s%010d.json", manifestDir, c.open))

			var warnings []string
			warn := func(p lake.Problem) { warnings = append(warnings, "warning: "+p.What) }
			s, problems := verify(t, m, Options{Options: lake.Options{Warn: warn}, Log: log, Location: here})
			findings := strings.Join(append(problems, warnings...), "\n")
			wantsProblem := c.finding != "" && !strings.HasPrefix(c.finding, "warning")
			if !strings.Contains(findings, c.finding) || (findings == "") != (c.finding == "") ||
				(len(problems) > 0) != wantsProblem {
				t.Errorf("want %q, got:\n%s", c.finding, findings)
			}

			var earlier uint64
			for _, e := range s.Broker.EarlierWindows {
				earlier = e.Last
			}
			if earlier != c.earlier || len(s.Broker.NotMirrored) > 0 {
				t.Errorf("the summary is %+v", s.Broker)
			}
		})
	}
}

// A backfill commits old days today, and the operator may drop and delete them at once.
func TestWindowsOfDroppedDaysMayBeMissingAtOnce(t *testing.T) {
	for _, withManifests := range []bool{false, true} {
		l := newTableLake(t)
		l.publish(5)
		l.drop("2026-10-04")

		here := sinkapi.NewLocation("https://s3", "lake", "queen")
		log := boundLog{memLog: newMemLog("earliest", nil, 5), lake: here, now: l.windows[4].End + 100*hour}
		delete(log.queues, "orders")
		log.pointer = sinkapi.Pointer{
			K: 5, End: l.windows[4].End, Manifest: l.manifestKey(5), Series: sinkapi.Series{Location: here, First: 1},
			Recent: sinkapi.RecentCommits{}.Add(1, log.now),
		}

		for k := 1; k <= 3; k++ { // window 3 belongs to a day that was not dropped
			delete(l.memStore, l.dataKey(k))
			if withManifests {
				delete(l.memStore, l.manifestKey(k))
			}
			if _, problems := verify(t, l, Options{Log: log}); (len(problems) > 0) != (k == 3) {
				t.Errorf("without windows 1 to %d (and their manifests: %t): %q", k, withManifests, problems)
			}
		}
	}
}
