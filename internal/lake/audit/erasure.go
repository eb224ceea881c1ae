package audit

import (
	"cmp"
	"context"

	"queen/internal/base/human"
	"queen/internal/lake"
	"queen/stages/record"
)

// This file checks that erasures have finished, and that nothing has brought their records back.

// erasureFindings holds what the audit of a queue or a table reports only once.
type erasureFindings struct {
	unfinished map[string]bool // the keys of the files that an erasure has yet to change
	example    string          // the first of those keys
	inLog      *record.Run     // erased records that the log has
}

func (f *erasureFindings) addUnfinished(key string) {
	if f.unfinished == nil {
		f.unfinished = map[string]bool{}
	}
	f.unfinished[key] = true
	f.example = cmp.Or(f.example, key)
}

func (a *audit) warnOfErasures(where string, f *erasureFindings) {
	if len(f.unfinished) > 0 {
		a.options.Warnf(where, "an erasure is unfinished: it has yet to change %s, such as %s. "+
			"If `queen status` shows no running erasure, repeat `queen queue erase`",
			human.Count(len(f.unfinished), "file"), f.example)
	}
	if run := f.inLog; run != nil {
		a.options.Warnf(where, "the broker's log has erased records, such as offset %d of partition %q, "+
			"as after the restore of a backup: repeat `queen queue erase`", run.From, run.Partition)
	}
}

// checkErasure checks an object that r has read completely against the erased records of its window.
func (a *audit) checkErasure(q *queueAudit, r *objectChecker, s lake.ObjectStats) {
	o := r.object
	erased := r.manifest.Erased.In(o).Records()
	switch {
	case erased == 0:
	case r.live+erased != o.Committed().Records:
		a.reportf(o.Key, "has %s besides %d erased, but was committed with %d",
			human.Count(r.live, "record"), erased, o.Committed().Records)
	case o.IsOutdated(s.SHA256):
		a.reportf(o.Key, "has its content from before an erasure again, because an upload has arrived late: "+
			"repeat `queen queue erase`")
	case s.Records > r.live || o.Next != nil:
		q.erasures.addUnfinished(o.Key)
	}
}

// findErasedInLog looks for the erased records of a window in the log. It does so even before a resume, because a
// broker is often resumed after a restore.
func (a *audit) findErasedInLog(ctx context.Context, q *queueAudit, m *lake.Manifest) error {
	if a.options.Log == nil || len(m.Erased) == 0 || q.erasures.inLog != nil {
		return nil
	}
	removedBefore, err := a.options.Log.RemovedBefore(ctx, q.Queue)
	if err != nil {
		return err
	}

	var probes []*erasedProbe
	for _, run := range m.Erased {
		if run.TS >= removedBefore {
			probes = append(probes, &erasedProbe{run: run, findings: q.erasures})
		}
	}
	return readPages(ctx, a.options.Log, q.Queue, probes)
}

// erasedProbe is a pageReader that looks for the first record of a run.
type erasedProbe struct {
	run      record.Run
	findings *erasureFindings
	wasRead  bool
}

func (p *erasedProbe) isDone() bool { return p.wasRead || p.findings.inLog != nil }

func (p *erasedProbe) nextPage() PageRequest {
	return PageRequest{Partition: p.run.Partition, Offset: p.run.From, MaxBytes: 1}
}

func (p *erasedProbe) consume(_ context.Context, page Page) error {
	p.wasRead = true
	if len(page.Rows) > 0 && page.Rows[0].Offset == p.run.From && page.Rows[0].TS == p.run.TS {
		p.findings.inLog = cmp.Or(p.findings.inLog, &p.run)
	}
	return nil
}
