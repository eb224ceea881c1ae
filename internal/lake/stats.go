package lake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"queen/stages/record"
)

// queueStats holds the totals over the manifests of a queue.
type queueStats struct {
	windows, gaps, objects int   // gaps: windows that lack a valid manifest or an object
	records, bytes, lost   int64 // bytes: stored, after compression
	last                   record.Micros
	shapes                 map[shape]bool
	unreadable             error        // set if a window has an unknown format
	typed                  typedColumns // of the newest window
}

// shape is the format and path layout of data objects. Objects of one shape can be read by the same
// SQL.
type shape struct {
	format string // jsonl, parquet
	hour   bool   // the path has hour=
}

// QueueStats holds the totals over the manifests of one queue.
type QueueStats struct {
	Tenant  string `json:"tenant"`
	Queue   string `json:"queue"`
	Windows int    `json:"windows"`
	Gaps    int    `json:"gaps"` // windows that lack a valid manifest or an object
	Records int64  `json:"records"`
	Bytes   int64  `json:"bytes"` // stored, after compression
	Lost    int64  `json:"lost"`
	LastEnd string `json:"lastWindowEnd,omitempty"` // empty if the queue has no window
}

// StatsTable has a row for each queue.
type StatsTable []QueueStats

func (rows StatsTable) String() string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(table, "windows\tgaps\trecords\tbytes\tlost\tlast window ended\t  queue\n")
	for _, s := range rows {
		fmt.Fprintf(table, "%d\t%d\t%d\t%d\t%d\t%s\t  %s\n",
			s.Windows, s.Gaps, s.Records, s.Bytes, s.Lost, cmp.Or(s.LastEnd, "-"), queuePath(s.Tenant, s.Queue))
	}
	table.Flush()
	return text.String()
}

// Stats returns the totals of each queue. Only manifests are read, so Stats cannot tell a queue's lag:
// an idle queue and a stuck one both have an old last window.
func Stats(ctx context.Context, store Store, o Options) (StatsTable, Summary, error) {
	a := &audit{store: store, options: o, report: func(Problem) {}}
	queues, err := a.list(ctx)
	if err != nil {
		return nil, a.summary, err
	}

	table := StatsTable{}
	for _, q := range queues {
		s, err := a.stats(ctx, q)
		if err != nil {
			return nil, a.summary, err
		}

		row := QueueStats{
			Tenant:  unescapeName(q.tenant),
			Queue:   unescapeName(q.queue),
			Windows: s.windows,
			Gaps:    s.gaps,
			Records: s.records,
			Bytes:   s.bytes,
			Lost:    s.lost,
		}
		if s.windows > 0 {
			row.LastEnd = iso(s.last)
		}
		table = append(table, row)
	}
	return table, a.summary, nil
}

// stats reads the manifests of a queue and adds them to the summary. A window without a valid
// manifest counts as a problem.
func (a *audit) stats(ctx context.Context, q *queueKeys) (queueStats, error) {
	a.summary.Queues++
	s := queueStats{shapes: map[shape]bool{}, typed: typedColumns{first: record.Beginning}}
	next := q.expired + 1
	for _, k := range slices.Sorted(maps.Keys(q.manifests)) {
		s.gaps += int(k - next)
		next = k + 1

		text, err := a.read(ctx, q.manifests[k])
		if err != nil {
			return s, err
		}
		m, err := parseManifest(text)
		// Check the manifest strictly, because DDL builds SQL from its fields.
		if err != nil || len(m.check(parsedKey{tenant: q.tenant, queue: q.queue, k: k})) > 0 {
			s.gaps++
			continue
		}

		if q.missingObjects(&m) > 0 {
			s.gaps++
		}
		s.unreadable = cmp.Or(s.unreadable, m.checkReadable())
		s.add(&m, a.options.Prefix)
	}

	a.summary.Windows += s.windows
	a.summary.Objects += s.objects
	a.summary.Records += s.records
	a.summary.Bytes += s.bytes
	a.summary.Lost += s.lost
	a.summary.Problems += s.gaps
	return s, nil
}

func (s *queueStats) add(m *Manifest, prefix string) {
	if m.K == 1 {
		s.typed.first = m.Start
	}
	s.typed.columns = m.LakeColumns()
	s.windows++
	s.objects += len(m.Objects)
	s.records += m.Records
	s.bytes += m.Bytes
	s.last = max(s.last, m.End)
	s.lost += m.lostRecords()
	for _, o := range m.Objects {
		s.shapes[shape{format: m.Format, hour: parseKey(prefix+"/", o.Key).hour}] = true
	}
}
