package lake

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
)

// List prints one line for each object: number and bounds of its window, records, bytes and its
// key. A window without an object has a line too, and so has a checkpoint. The summary counts them,
// and counts missing windows between others as problems. Only manifests are read.
func List(ctx context.Context, store Store, o Options, to io.Writer) (Summary, error) {
	a := &audit{store: store, options: o, report: func(Problem) {}}
	queues, err := a.list(ctx)
	if err != nil {
		return a.summary, err
	}
	for _, q := range queues {
		a.summary.Queues++
		fmt.Fprintf(to, "%s\n", q)
		ks := slices.Sorted(maps.Keys(q.manifests))
		for i, k := range ks {
			if i > 0 && k != ks[i-1]+1 {
				a.summary.Problems += int(k - ks[i-1] - 1)
				fmt.Fprintf(to, "  %10d  to %d have no manifest\n", ks[i-1]+1, k-1)
			}
			if err := a.printWindow(ctx, q, k, to); err != nil {
				return a.summary, err
			}
			if point, ok := q.checkpoints[k]; ok {
				a.summary.Checkpoints++
				fmt.Fprintf(to, "  %10d  checkpoint  %d bytes  %s\n", k, point.Size, point.Key)
			}
			if slices.Contains(q.resumes, k) {
				a.summary.Resumes++
				fmt.Fprintf(to, "  %10d  resumed after this window; offsets may repeat\n", k)
			}
		}
	}
	return a.summary, nil
}

func (a *audit) printWindow(ctx context.Context, q *queueKeys, k uint64, to io.Writer) error {
	key := q.manifests[k]
	text, err := a.read(ctx, key)
	if err != nil {
		return err
	}
	m, err := parseManifest(text)
	if err != nil {
		a.summary.Problems++
		_, err = fmt.Fprintf(to, "  %10d  %s %v\n", k, key, err)
		return err
	}
	a.summary.Windows++
	a.summary.Records += m.Records
	a.summary.Bytes += m.Bytes
	for _, l := range m.Lost {
		a.summary.Lost += l.To - l.From + 1
	}
	if len(m.Objects) == 0 {
		_, err := fmt.Fprintf(to, "  %10d  %s  %s  %9d records  %12d bytes\n", m.K, iso(m.Start), iso(m.End), 0, 0)
		return err
	}
	for _, o := range m.Objects {
		a.summary.Objects++
		if _, ok := q.data[o.Key]; !ok {
			a.summary.Problems++
			o.Key += " (missing)"
		}
		if _, err := fmt.Fprintf(to, "  %10d  %s  %s  %9d records  %12d bytes  %s\n",
			m.K, iso(m.Start), iso(m.End), o.Records, o.Bytes, o.Key); err != nil {
			return err
		}
	}
	return nil
}
