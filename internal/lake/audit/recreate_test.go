package audit

import (
	"strings"
	"testing"
)

// These constants describe the queue's second incarnation, after it was deleted and created again.
// The records are for window 2 of the lake, and their offsets start at 0 again.
const (
	secondCreatedAt = "2026-10-03T06:50:00.000000Z"
	second0         = `{"partition":"cust-1","offset":0,"transactionId":"n0","ts":"2026-10-03T06:50:00.000000Z","payload":10}`
	second1         = `{"partition":"cust-1","offset":1,"transactionId":"n1","ts":"2026-10-03T06:51:00.000000Z","payload":11}`
	secondTwo       = `{"partition":"cust-2","offset":0,"transactionId":"n2","ts":"2026-10-03T06:52:00.000000Z","payload":12}`
)

// recreatedLake returns a lake of two windows. Window 1 is from the deleted queue, and window 2 has
// the given lines from the new queue.
func recreatedLake(t *testing.T, lines ...string) memStore {
	t.Helper()
	m := memStore{}
	m.put(t, 1, lines1)
	text := strings.Join(lines, "\n") + "\n"
	m[key2] = packGzip(t, text, "")
	m[manifestDir+"0000000002.json"] = []byte(manifest(2, "1791009458377855", "1791010800000000", "gzip", key2, m[key2],
		len(lines), 1, "1791010200000000", "1791010260000000", ""))
	return m
}

// After a queue was deleted and created again, the log has only the new queue. The lake still has
// the deleted queue's records. The audit counts those records, but does not report them as a
// problem. The new queue is compared as usual: missing and different records are reported, even if
// the deleted queue had more records.
func TestRecreatedQueueComparesLastIncarnation(t *testing.T) {
	for name, c := range map[string]struct {
		lake     []string
		log      broker
		born     string
		compared int64
		earlier  int64
		want     string
	}{
		"same": {[]string{second0, second1}, broker{"cust-1": {second0, second1}},
			secondCreatedAt, 2, 3, ""},
		"other payload": {[]string{second0, second1}, broker{"cust-1": {second0,
			strings.Replace(second1, ":11", ":12", 1)}}, secondCreatedAt, 2, 3, "line 2 has payload"},
		"lacks a partition": {[]string{second0, second1},
			broker{"cust-1": {second0, second1}, "cust-2": {secondTwo}}, secondCreatedAt, 2, 3,
			`lacks 1 record of partition "cust-2" that the log has, from offset 0`},
		"lacks the end": {[]string{second0, second1},
			broker{"cust-1": {second0, second1, strings.Replace(second1, `"offset":1`, `"offset":2`, 1)}},
			secondCreatedAt,
			2, 3, `lacks 1 record of partition "cust-1" that the log has, from offset 2`},
		"not made again": {[]string{second0, second1}, broker{"cust-1": {second0, second1}},
			"2026-10-03T06:00:00.000000Z", 4, 0, "line 1 has transactionId"},
		"only earlier incarnations in a lake": {nil, broker{"cust-1": {second0}}, secondCreatedAt, 0, 3, ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := memStore{}
			m.put(t, 1, lines1)
			if c.lake != nil {
				m = recreatedLake(t, c.lake...)
			}
			log := c.log.log()
			log.createdAt = c.born

			s, problems := verify(t, m, Options{Log: log})
			if s.Compared != c.compared || s.FromDeleted != c.earlier ||
				!strings.Contains(strings.Join(problems, "\n"), c.want) || (c.want == "") != (len(problems) == 0) {
				t.Errorf("compared %d, %d of earlier incarnations, problems %q", s.Compared, s.FromDeleted, problems)
			}
			if c.earlier > 0 && !strings.Contains(s.String(), "3 of a deleted queue") {
				t.Errorf("the summary does not say it: %s", s)
			}
		})
	}
}

// Retention has removed both partitions of window 1, and cust-1 was created again. The records of
// the removed partitions are no problem, and must not hide a gap in the new partition.
func TestRemovedPartitionComparesLastIncarnation(t *testing.T) {
	for name, c := range map[string]struct {
		lake          []string // window 2
		removedBefore string
		compared      int64
		want          string
	}{
		"same":          {[]string{second0, second1}, secondCreatedAt, 2, ""},
		"lacks the end": {[]string{second0}, secondCreatedAt, 1, `lacks 1 record of partition "cust-1"`},
		"lacks all":     {[]string{secondTwo}, secondCreatedAt, 0, `lacks 2 records of partition "cust-1"`},
		"duplicate":     {[]string{second0, second0, second1}, secondCreatedAt, 3, "again (duplicate)"},
		"not removed":   {[]string{second0, second1}, "2026-10-03T06:00:00.000000Z", 4, "the log does not have"},
	} {
		t.Run(name, func(t *testing.T) {
			log := broker{"cust-1": {second0, second1}}.log()
			log.removedBefore, _ = parseISO(c.removedBefore)
			s, problems := verify(t, recreatedLake(t, c.lake...), Options{Log: log})
			if s.Compared != c.compared || !strings.Contains(strings.Join(problems, "\n"), c.want) ||
				(c.want == "") != (len(problems) == 0) {
				t.Errorf("compared %d, problems %q", s.Compared, problems)
			}
		})
	}
}

// The lake has offsets 0 and 1 of the removed partition cust-1. Offset 2 of the new partition seems
// to continue these offsets, and only the log shows that the lake lacks two records.
func TestRemovedPartitionDoesNotHideTheMissingStartOfItsSuccessor(t *testing.T) {
	lines := []string{
		second0,
		strings.Replace(second0, `"offset":0`, `"offset":1`, 1),
		strings.Replace(second0, `"offset":0`, `"offset":2`, 1),
		strings.Replace(second1, `"offset":1`, `"offset":3`, 1),
	}
	log := broker{"cust-1": lines}.log()
	log.removedBefore, _ = parseISO(secondCreatedAt)
	_, problems := verify(t, recreatedLake(t, lines[2:]...), Options{Log: log})
	if len(problems) != 1 || !strings.Contains(problems[0], "0 to 1 are missing and not listed as lost") {
		t.Errorf("problems %q", problems)
	}
}
