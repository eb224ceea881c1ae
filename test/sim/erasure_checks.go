package sim

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"queen/internal/health"
	"queen/internal/lake"
	"queen/internal/lake/audit"
	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
)

// This file checks what erasures change, and what they leave. The other checks count an erased record as mirrored,
// because a window keeps the rows with which it was first seen (lakes.go).

// The situations that the fixed seeds must reach.
const (
	erasedTableChecked = "erasure: table version without erased records checked"
	erasureShown       = "erasure: shown in the status"
)

// checkWrittenFiles calls checkFiles for each queue whose files were written since an earlier time.
func (e *erasures) checkWrittenFiles(since time.Time) {
	for _, queue := range e.queues() {
		var written time.Time
		e.locked(func() { written = e.written[queue] })
		if !written.Before(since) {
			e.checkFiles(queue)
		}
	}
}

// checkFiles compares the rows in the objects and in the table of a queue with the committed ones. It runs before
// each write of an erasure, and soon after any other write.
func (e *erasures) checkFiles(queue string) {
	sim := e.sim
	since := time.Now().Add(-time.Millisecond)
	sim.lakes.update()
	if sim.t.Failed() || sim.lakes.isPaused(queue) {
		return
	}

	err := e.checkObjects(queue)
	if err == nil && sim.hasTables() {
		err = e.checkTable(queue)
	}
	if err != nil {
		sim.lakes.failUnlessChanged(since, "at %s, the lake of %s: %v", sim.elapsed(), queue, err)
	}
}

// compare compares the rows that read returns with the committed ones. An erasure may begin or end during the read.
func (e *erasures) compare(queue string, read func() (rows, committed []lake.Row, _ error)) error {
	gone := e.erased(queue).Gone
	rows, committed, err := read()
	if err != nil {
		return err
	}
	erased := e.erased(queue)
	erased.Gone = gone
	return erased.Compare(rows, committed)
}

// checkObjects checks the objects and the manifests of all windows, also in a lake that the sink has left.
func (e *erasures) checkObjects(queue string) error {
	return e.compare(queue, func() (rows, committed []lake.Row, _ error) {
		windows := e.sim.lakes.windowsOf(queue)
		mayBeGone := e.erased(queue).MayBeGone
		for _, w := range windows {
			if w.rewinds > 0 {
				continue
			}
			if unnamed := record.NewRuns(slices.Clone(w.Erased)).Minus(mayBeGone); len(unnamed) > 0 {
				return nil, nil, fmt.Errorf("window %d lists records that no erasure names: %+v", w.K, unnamed)
			}

			stored, err := e.files.WindowRows(w.in, &w.Manifest)
			if err != nil {
				return nil, nil, err
			}
			rows = append(rows, stored...)
			committed = append(committed, w.committedRows()...)
		}
		return rows, committed, nil
	})
}

// checkTable checks the version that the hint names, and the version that the catalog serves.
func (e *erasures) checkTable(queue string) error {
	sim, in := e.sim, e.sim.lake()
	hasGone := len(e.erased(queue).Gone) > 0
	hint, _ := in.Object(in.hintKey(queue))
	hinted := int64(leadingNumber(string(hint)))
	published := sim.newestEntry(queue).Published.Version
	if hinted == 0 || published == 0 { // the table begins, or begins again
		return nil
	}

	for _, version := range slices.Compact([]int64{hinted, max(hinted, published)}) {
		err := e.compare(queue, func() (rows, committed []lake.Row, _ error) {
			table, err := e.files.Table(in, in.metadataKey(queue, version), parquetCodec)
			if windows := sim.lakes.windowsOf(queue); len(windows) == 0 || windows[len(windows)-1].K < table.K {
				sim.lakes.update()
			}
			for _, w := range sim.lakes.windowsOf(queue) {
				if w.current && w.K <= table.K && table.HasDay(w.Start) {
					committed = append(committed, w.committedRows()...)
				}
			}
			return table.Rows, committed, err
		})

		if now, _ := in.Object(in.hintKey(queue)); !bytes.Equal(now, hint) {
			return nil // the version may have ceased to be current during the read
		}
		if err != nil {
			return fmt.Errorf("version %d of the table, whose hint is %d: %w", version, hinted, err)
		}
		if hasGone {
			sim.count(erasedTableChecked)
		}
	}
	return nil
}

// checkLogs checks that no node has a record of an erasure that is done in the node's state.
func (e *erasures) checkLogs(queue string) {
	for _, m := range e.sim.machines {
		proc := m.running()
		for _, run := range e.goneOn(proc, queue) {
			page, _ := proc.fetch(proc.ctx, queue, run.Partition, run.To, 1) // the queue may be deleted
			if len(page.Rows) > 0 && page.Rows[0].Offset == run.To && page.Rows[0].TS == run.TS {
				e.sim.fail("the log of %s on %s has an erased record: %+v", queue, m, run)
				return
			}
		}
	}
}

// checkManifest checks that an erasure has changed only what it may change in a manifest.
func (sim *simulation) checkManifest(before, after *window) {
	asCommitted := func(m lake.Manifest) lake.Manifest {
		m.Erased = nil
		m.Columns = slices.Clone(m.Columns)
		for i := range m.Columns {
			m.Columns[i].Stats = nil
		}
		m.Objects = slices.Clone(m.Objects)
		for i, o := range m.Objects {
			c := o.Committed()
			m.Objects[i] = lake.DataObject{
				Key: o.Key, Bytes: c.Bytes, Records: c.Records, SHA256: c.SHA256,
				Partition: o.Partition, First: o.First, Last: o.Last,
			}
		}
		return m
	}

	forgotten := record.NewRuns(slices.Clone(before.Erased)).Minus(record.NewRuns(slices.Clone(after.Erased)))
	if len(forgotten) > 0 || !reflect.DeepEqual(asCommitted(before.Manifest), asCommitted(after.Manifest)) {
		sim.fail("at %s, %s has changed from\n%s\nto\n%s", sim.elapsed(), after.key, before.text, after.text)
	}
}

// checkWriteOrder checks that no PUT of a key that an erasure changes was overtaken by a PUT with another body.
func (e *erasures) checkWriteOrder() {
	keys := e.changedKeys()
	puts := map[string][]fakes3.Request{} // by key, in the order of their arrival
	for _, r := range e.sim.s3.Requests() {
		if r.Op != "put" || !keys[r.Key] || r.Executed.IsZero() {
			continue
		}
		for _, earlier := range puts[r.Key] {
			if earlier.SHA256 != r.SHA256 && earlier.Executed.After(r.Executed) {
				e.sim.fail("%s got another content while an earlier PUT was in flight", r.Key)
			}
		}
		puts[r.Key] = append(puts[r.Key], r)
	}
}

// checkFinal runs when all erasures have ended.
func (e *erasures) checkFinal() {
	e.checkWrittenFiles(time.Time{})
	e.checkWriteOrder()
	for _, queue := range e.queues() {
		e.checkLogs(queue)

		gone := e.erased(queue).Gone
		for _, w := range e.sim.lakes.windowsOf(queue) {
			unlisted := gone.Between(w.Start, w.End).Minus(record.NewRuns(slices.Clone(w.Erased)))
			if w.current && len(unlisted) > 0 {
				e.sim.fail("window %d of %s does not list %+v as erased", w.K, queue, unlisted)
			}
		}
	}
}

// audit audits a queue's part of the current lake, and returns what that part had before gc. gc removes the objects
// that an erasure has rewritten on a dropped day, and the audit then takes their windows for expired.
func (e *erasures) audit(o audit.Options) (lake.Summary, error) {
	sim := e.sim
	report := func(p lake.Problem) { sim.fail("%s", p) }
	o.Warn = func(p lake.Problem) {
		if strings.Contains(p.What, "queen queue erase") {
			report(p)
		}
	}

	sum, err := audit.Verify(sim.t.Context(), sim.collectedLake(), o, report)
	if err != nil || len(e.begun(o.Queue)) == 0 || sim.newestEntry(o.Queue).Published.DroppedBefore == "" {
		return sum, err
	}
	return audit.Verify(sim.t.Context(), sim.lake(), o, report)
}

// shownErasure is what a node's status says about an erasure.
type shownErasure struct {
	proc    *process
	queue   string
	id      record.Micros
	isShown bool
}

// checkStatus checks that each node reports the cause erasure_unfinished while an erasure runs in the node's state, and
// only then. A status may be outdated, so a difference counts once it has lasted.
func (e *erasures) checkStatus(answers []nodeProblems) {
	wrong := map[shownErasure]time.Time{}
	for _, answer := range answers {
		proc, problems := answer.proc, answer.problems
		var shown []string
		for _, p := range problems {
			if p.Cause == health.CauseErasureUnfinished {
				shown = append(shown, p.Queues...)
			}
		}

		for _, queue := range append(e.queues(), shown...) {
			entry := proc.erasureOf(queue)
			s := shownErasure{proc: proc, queue: queue, id: entry.ID, isShown: slices.Contains(shown, queue)}
			since, wasWrong := e.wrongStatus[s]
			switch {
			case s.isShown == (entry.State == sinkstate.ErasureRunning):
				if s.isShown {
					e.sim.count(erasureShown)
				}
			case !wasWrong:
				wrong[s] = time.Now()
			case time.Since(since) <= 2*statusAge:
				wrong[s] = since
			default:
				e.sim.fail("at %s, the status of %s has the problems %+v, but the erasure of %s is %+v",
					e.sim.elapsed(), proc.machine, problems, queue, entry)
			}
		}
	}
	e.wrongStatus = wrong
}
