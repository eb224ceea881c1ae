package lake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"queen/internal/base/human"
	"queen/stages/record"
)

// QueueStats holds the totals over the manifests of one queue.
type QueueStats struct {
	Tenant  string `json:"tenant"`
	Queue   string `json:"queue"`
	Windows int    `json:"windows"`
	Gaps    int    `json:"gaps"`    // windows that lack a valid manifest or an object
	Records int64  `json:"records"` // without the erased ones
	Bytes   int64  `json:"bytes"`   // stored, after compression
	Lost    int64  `json:"lost"`
	Erased  int64  `json:"erased"`
	LastEnd string `json:"lastWindowEnd,omitempty"` // empty if the queue has no window
	// Mismatches has the total of each typed column with mismatches, by name. The manifests of JSONL
	// windows have none.
	Mismatches map[string]int64 `json:"mismatches,omitempty"`
}

func (s *QueueStats) addMismatches(m *Manifest) {
	for _, c := range m.Columns {
		if c.Mismatches == 0 {
			continue
		}
		if s.Mismatches == nil {
			s.Mismatches = map[string]int64{}
		}
		s.Mismatches[c.Name] += c.Mismatches
	}
}

// StatsTable has a row for each queue. Its text also lists the erased records and the columns with mismatches.
type StatsTable []QueueStats

func (rows StatsTable) String() string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(table, "windows\tgaps\trecords\tsize\tlost\tlast window ended\t  queue\n")
	for _, s := range rows {
		fmt.Fprintf(table, "%d\t%d\t%d\t%s\t%d\t%s\t  %s\n", s.Windows, s.Gaps, s.Records,
			human.Bytes(s.Bytes), s.Lost, cmp.Or(s.LastEnd, "-"), QueuePath(s.Tenant, s.Queue))
	}
	table.Flush()

	header := "\nerased\t  queue\n"
	for _, s := range rows {
		if s.Erased > 0 {
			fmt.Fprintf(table, "%s%d\t  %s\n", header, s.Erased, QueuePath(s.Tenant, s.Queue))
			header = ""
		}
	}
	table.Flush()

	header = "\nmismatches\tcolumn\t  queue\n"
	for _, s := range rows {
		for _, name := range slices.Sorted(maps.Keys(s.Mismatches)) {
			fmt.Fprintf(table, "%s%d\t%s\t  %s\n", header, s.Mismatches[name], name, QueuePath(s.Tenant, s.Queue))
			header = ""
		}
	}
	table.Flush()
	return text.String()
}

// Stats returns the totals of each queue. Only manifests are read, so Stats cannot tell a queue's lag:
// an idle queue and a stuck one both have an old last window.
func Stats(ctx context.Context, store Store, o Options) (StatsTable, Summary, error) {
	r := NewReader(store, o)
	queues, err := r.Queues(ctx)
	if err != nil {
		return nil, r.Summary, err
	}

	defer Expect(store, PlanEach(queues, (*QueueKeys).PlanManifests))()
	table := StatsTable{}
	for _, q := range queues {
		s, err := r.Stats(ctx, q, func(*Manifest) {})
		if err != nil {
			return nil, r.Summary, err
		}
		table = append(table, s)
	}
	return table, r.Summary, nil
}

// Stats reads the manifests of a queue and adds them to the summary. A window without a valid
// manifest counts as a problem. Every valid manifest is passed to each, in order.
func (r *Reader) Stats(ctx context.Context, q *QueueKeys, each func(*Manifest)) (QueueStats, error) {
	r.Summary.Queues++
	s := QueueStats{Tenant: q.Tenant, Queue: q.Queue}
	var last record.Micros
	next := q.Expired + 1
	for _, k := range slices.Sorted(maps.Keys(q.Manifests)) {
		s.Gaps += int(k - next)
		r.Summary.Gaps.Windows += int(k - next)
		next = k + 1

		text, err := ReadText(ctx, r.Store, q.Manifests[k].Key)
		if err != nil {
			return s, err
		}
		m, err := ParseManifest(text)
		// Check the manifest strictly, because DDL builds SQL from its fields.
		if err != nil || len(m.Check(r.options.ParseKey(q.Manifests[k].Key))) > 0 {
			s.Gaps++
			continue
		}

		if r.skipIfCollected(ctx, q, &m) {
			continue
		}
		if q.missingObjects(&m) > 0 {
			s.Gaps++
		}
		s.Windows++
		s.Records += m.LiveRecords()
		s.Erased += m.Erased.Records()
		s.Bytes += m.StoredBytes()
		s.Lost += m.LostRecords()
		s.addMismatches(&m)
		last = max(last, m.End)
		s.LastEnd = FormatTime(last)
		r.Summary.Objects += len(m.Objects)
		each(&m)
	}

	r.Summary.Windows += s.Windows
	r.Summary.Records += s.Records
	r.Summary.Bytes += s.Bytes
	r.Summary.Lost += s.Lost
	r.Summary.Erased += s.Erased
	r.Summary.Problems += s.Gaps
	return s, nil
}
