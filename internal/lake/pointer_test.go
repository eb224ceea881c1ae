package lake

import (
	"cmp"
	"context"
	"maps"
	"strings"
	"testing"

	"queen/stages/record"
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
		"all data deleted":          {deleted: []string{key1, key2}, problem: "window 2 ended at 2026-10-03T07:00"},
		"all data expired":          {deleted: []string{key1, key2}, now: nextDay, warning: "all windows up to 2"},
		"only an old manifest left": {deleted: []string{key1, key2, manifest2}, problem: "window 2 ended at"},
		"only manifest 1 expired":   {deleted: []string{manifest1}},
		"no pointer":                {pointers: map[string]string{"orders": ""}, warning: "no commit pointer"},
		"moved to another prefix": {
			deleted:  []string{key2, manifest2},
			pointers: map[string]string{"orders": "new/" + manifest2},
			warning:  "continues under another prefix",
		},
		"whole queue deleted": {
			pointers: map[string]string{"a%2Fb": otherManifest},
			problem:  "queue=a%2Fb: has no complete window",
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
			warn := func(p Problem) { warnings = append(warnings, p.String()) }
			_, problems := verify(t, m, Options{Log: log, Warn: warn})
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

func (l *pointerLog) Pointer(_ context.Context, _, queue string) (*Pointer, error) {
	if l.onPointer != nil {
		l.onPointer()
	}
	manifest := l.pointers[record.EscapeName(queue)]
	if manifest == "" {
		return nil, nil
	}
	end, err := parseISO("2026-10-03T07:00:00.000000Z")
	return &Pointer{K: 2, End: end, Manifest: manifest}, err
}

func (*pointerLog) Fetch(context.Context, string, string, int64, int64) ([]Row, int64, int64, error) {
	return nil, 9, 9, nil
}

func TestFullyExpiredQueueIsNamedWithoutABroker(t *testing.T) {
	m := validLake(t)
	for _, key := range []string{key1, key2, key3} {
		delete(m, key)
	}
	var warnings []Problem
	_, problems := verify(t, m, Options{Warn: func(p Problem) { warnings = append(warnings, p) }})
	if len(problems) > 0 || len(warnings) != 1 || !strings.Contains(warnings[0].What, "no record was verified") {
		t.Errorf("problems %q, warnings %q", problems, warnings)
	}
}
