package sim

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/broker/protocol"
	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/test/sim/erasetest"
)

// This file has the operator who does what `queen queue erase` does.

const (
	groupQueue  = "erased-group"  // has a consumer group that lags
	doomedQueue = "erased-doomed" // is deleted during its erasures, and created again

	// eraserPartition gets the operator's own records, so that there is always something to erase.
	eraserPartition = "e"
	// erasurePatience is the time for two erasures of a queue. It includes the faults, and 120 s for each ambush.
	erasurePatience = 45 * time.Minute
)

// The situations that the fixed seeds must reach.
const (
	erasureFinished     = "erasure: done"
	erasedAgain         = "erasure: done, in a window of an earlier one"
	erasedAlready       = "erasure: done, with records that were already erased"
	erasedAfterTakeover = "erasure: done, with writes of several owners"
	erasedAfterSilence  = "erasure: done, after an unanswered write"
	erasureTrimmed      = "erasure: done, and has trimmed the log"
	erasureRefused      = "erasure: refused"
)

// eraser erases records of one queue.
type eraser struct {
	queueClient
	sim  *simulation
	rand generator
	last *erasure // the last one that is done
}

func newEraser(sim *simulation, queue string, g generator) *eraser {
	const pushes = 1_000_000 // so that no transaction ID is that of the queue's other client
	c := queueClient{history: sim.history, queue: queue, partition: eraserPartition, pushes: pushes}
	return &eraser{queueClient: c, sim: sim, rand: g}
}

func (r *eraser) notef(format string, args ...any) {
	r.sim.faultLog.printf("eraser of "+r.queue+": "+format, args...)
}

// run tries until two erasures are done. The faults end with ctx.
func (r *eraser) run(ctx context.Context) {
	sim := r.sim
	patience, cancel := context.WithTimeout(sim.t.Context(), erasurePatience)
	defer cancel()
	defer r.startClients()()
	sleep(ctx, sim.setup.firstOutage+r.rand.duration(5*time.Second, faultTime/2))

	for done := 0; done < 2 && !sim.t.Failed(); time.Sleep(r.rand.duration(time.Second, 10*time.Second)) {
		if patience.Err() != nil {
			sim.fail("only %d erasures of %s are done after %s: %+v",
				done, r.queue, erasurePatience, sim.newestNode().erasureOf(r.queue))
			return
		}

		g := r.rand.split()
		if r.erase(patience, g) {
			done++
			r.interfere(g)
			if done == 1 && g.oneIn(2) {
				sim.erasures.delayNextUpload(g.split(), r.queue)
			}
		}
	}
}

// startClients starts the clients that the queue needs for as long as its erasures take.
func (r *eraser) startClients() (stop func()) {
	sim, g := r.sim, r.rand.split()
	return background(sim.t.Context(), func(ctx context.Context) {
		switch r.queue {
		case groupQueue:
			sim.history.configure(r.queue, noRetention)
			sim.requestUntilAccepted("GET", joinPath(r.queue, churnGroup), nil)
			c := newChurnClient(sim.history, r.queue, retention{needsAcks: true})
			c.lags = true
			c.run(ctx, g)
		case heldQueue, lossyQueue: // so that the nodes have cached windows
			reader := &historyReader{sim: sim, queue: r.queue, served: map[servedID]string{}}
			reader.run(ctx, g)
		}
	})
}

// erase reports whether it has requested an erasure, and seen it done.
func (r *eraser) erase(ctx context.Context, g generator) (done bool) {
	r.push(g.split())
	time.Sleep(2 * maxWindow)

	chosenAt := time.Now().Add(-time.Millisecond)
	x := r.choose(g.split())
	if x == nil || !r.request(x) {
		return false
	}
	checked := r.await(ctx, x, func(s sinkstate.ErasureState) bool { return s != sinkstate.ErasureChecking })
	r.checkFindings(x, checked, chosenAt)
	if checked.State != sinkstate.ErasureChecked || g.oneIn(10) { // the operator may answer no
		return false
	}

	if g.oneIn(4) {
		r.interfere(g)
		time.Sleep(g.duration(0, 90*time.Second))
	}
	if !r.confirm(x) {
		return false
	}
	time.Sleep(pick(g, 0, g.duration(0, 30*time.Second)))
	r.interfere(g)

	final := r.await(ctx, x, func(s sinkstate.ErasureState) bool {
		return s == sinkstate.ErasureDone || s == sinkstate.ErasureRefused
	})
	if final.State == sinkstate.ErasureDone {
		r.finish(x, final)
	}
	return final.State == sinkstate.ErasureDone
}

// choose names records of the committed windows in the current lake, or returns nil if there is none.
func (r *eraser) choose(g generator) *erasure {
	sim := r.sim
	proc := sim.newestNode()
	if proc == nil {
		return nil
	}
	committed := sim.lastCommit(proc, r.queue)
	sim.lakes.update()
	windows := slices.DeleteFunc(sim.lakes.windowsOf(r.queue), func(w countedWindow) bool {
		return !w.current || w.K > committed || len(w.rows) == 0
	})
	if len(windows) == 0 {
		return nil
	}

	chosen := shuffled(g, windows)[:min(len(windows), 1+g.IntN(4))]
	if g.oneIn(2) {
		chosen = append(chosen, windows[len(windows)-1])
	}
	if r.last != nil && !g.oneIn(5) {
		isUntouched := func(w countedWindow) bool { return !r.last.keys[w.key] }
		chosen = append(chosen, slices.DeleteFunc(windows, isUntouched)...)
	}

	x := &erasure{trimLog: !g.oneIn(8), keys: map[string]bool{}, writers: map[*process]bool{}}
	for _, w := range chosen {
		x.add(w, chooseRows(g, w.committedRows()))
	}
	x.named = erasetest.Names(x.rows)
	if g.oneIn(10) { // a typing error
		wrong := erasetest.Name(x.rows[0])
		wrong.From += 1000
		wrong.To = wrong.From
		x.named = x.named.Union(record.Runs{wrong})
	}
	return x
}

// chooseRows returns one record, an append, about half of the records, or all of them.
func chooseRows(g generator, rows []lake.Row) []lake.Row {
	one := pick(g, rows...)
	isChosen := pick(g,
		func(lake.Row) bool { return false },
		func(row lake.Row) bool { return row.Partition == one.Partition && row.TS == one.TS },
		func(lake.Row) bool { return g.oneIn(2) },
		func(lake.Row) bool { return true })
	return append(slices.DeleteFunc(rows, func(row lake.Row) bool { return !isChosen(row) }), one)
}

// add adds records of a window to the named ones.
func (x *erasure) add(w countedWindow, rows []lake.Row) {
	x.rows = append(x.rows, rows...)
	x.keys[w.key] = true
	for _, o := range w.Objects {
		isInObject := func(row lake.Row) bool { return o.Partition == nil || *o.Partition == row.Partition }
		if slices.ContainsFunc(rows, isInObject) {
			x.keys[w.in.bucket+"/"+o.Key] = true
		}
	}
}

// send sends a request to a random node. The status is 0 if the outcome is unknown.
func (r *eraser) send(req protocol.EraseRequest) (progress sinkstate.ErasureProgress, status int) {
	req.Queue = r.queue
	body, _ := json.Marshal(req)
	status, text, err := r.sim.requestAnyNode(http.MethodPost, protocol.ErasePath, body)

	var resp protocol.EraseResponse
	switch {
	case err != nil || status >= http.StatusInternalServerError:
		r.sim.count("erasure: request with an unknown outcome")
		return progress, 0
	case status == http.StatusBadRequest:
		r.noteRefusal(string(text))
	case status != http.StatusOK || json.Unmarshal(text, &resp) != nil || resp.Erasure == nil:
		r.sim.fail("unexpected response to %.200s: %d %s", body, status, text)
	default:
		progress = *resp.Erasure
	}
	return progress, status
}

func (r *eraser) noteRefusal(reason string) {
	r.notef("refused: %.300s", reason)
	r.sim.count(erasureRefused)
	for _, text := range []string{"would miss", "add --trim-log", "has no record", "does not exist", "mirrored again"} {
		if strings.Contains(reason, text) {
			r.sim.count(erasureRefused + `, "` + text + `"`)
		}
	}
}

// request reports whether a node has accepted the request as a new erasure. It repeats an unanswered request.
func (r *eraser) request(x *erasure) bool {
	for range 10 {
		progress, status := r.send(protocol.EraseRequest{Records: protocol.NameRecords(x.named), TrimLog: x.trimLog})
		if status == 0 {
			time.Sleep(time.Second)
			continue
		}
		if progress.State != sinkstate.ErasureChecking {
			return false
		}

		x.id = progress.ID
		r.notef("erasure %d names %d records in %d files", x.id, x.named.Records(), len(x.keys))
		e := r.sim.erasures
		e.locked(func() { e.byQueue[r.queue] = append(e.byQueue[r.queue], x) })
		return true
	}
	return false
}

// confirm reports whether a node has accepted the confirmation. It repeats the request until a node answers. After an
// unanswered request, a refusal does not prove that the erasure has not begun.
func (r *eraser) confirm(x *erasure) bool {
	e := r.sim.erasures
	e.locked(func() {
		x.outcome = erasureConfirmed
		x.confirmedAt = time.Now()
	})

	var status int
	requests := 0
	if !waitFor(func() bool {
		requests++
		_, status = r.send(protocol.EraseRequest{Confirm: x.id})
		return status != 0
	}) {
		r.sim.fail("no node has answered a confirmation for %s in ten minutes", r.queue)
	}

	r.notef("confirmation of erasure %d: status %d", x.id, status)
	if status != http.StatusOK && requests == 1 {
		e.locked(func() { x.outcome = erasureUnchanged })
	}
	return status == http.StatusOK
}

// await asks random nodes until one has the erasure in a state for which isReached holds. It returns the zero value
// if ctx ends first.
func (r *eraser) await(
	ctx context.Context, x *erasure, isReached func(sinkstate.ErasureState) bool,
) (none sinkstate.ErasureProgress) {
	var last sinkstate.ErasureProgress
	for ; ctx.Err() == nil && !r.sim.t.Failed(); sleep(ctx, 2*time.Second) {
		var resp protocol.EraseResponse
		isAnswered := r.sim.getJSON(protocol.ErasePath+"?queue="+r.queue, &resp)
		if !isAnswered || resp.Erasure == nil || resp.Erasure.ID < x.id {
			continue // a node may lag
		}

		p := *resp.Erasure
		if p.Step != last.Step || p.Waiting != last.Waiting {
			r.notef("erasure %d is %s at the step %q, waiting: %.200s", x.id, p.State, p.Step, p.Waiting)
		}
		last = p
		switch {
		case p.ID > x.id:
			r.sim.fail("erasure %d of %s was replaced, although nobody has sent a request: %+v", x.id, r.queue, p)
		case p.Failure != nil:
			r.sim.fail("no file is damaged, but an erasure of %s has failed at %+v", r.queue, *p.Failure)
		case p.State == sinkstate.ErasureRefused:
			r.noteRefusal(p.Refusal)
			r.sim.erasures.locked(func() { x.outcome = erasureUnchanged })
			return p
		case isReached(p.State):
			return p
		}
	}
	return none
}

// checkFindings compares the result of the owner's check with the names, which were chosen at the time since.
func (r *eraser) checkFindings(x *erasure, p sinkstate.ErasureProgress, since time.Time) {
	existing := erasetest.Names(x.rows)
	erased := r.sim.erasures.erased(r.queue)
	most := x.named.Minus(erased.Gone).Records()
	least := x.named.Minus(erased.MayBeGone).Records()

	var isWrong bool
	switch found := p.Found; {
	case p.Unknown != nil:
		isWrong = existing.Has(p.Unknown.Partition, p.Unknown.TS, p.Unknown.From)
	case p.State == sinkstate.ErasureChecked:
		isWrong = found.Records < least || found.Records > most || (p.Log.Named > 0 && !x.trimLog) ||
			found.Records+found.AlreadyErased != existing.Records() || found.Expired > 0
	}
	if isWrong {
		r.sim.lakes.failUnlessChanged(since, "an erasure of %s names %d records of the lake, of which %d to %d are "+
			"not erased yet, but its check has ended as %+v", r.queue, existing.Records(), least, most, p)
	}
}

// finish notes that an erasure is done, and checks its effect.
func (r *eraser) finish(x *erasure, p sinkstate.ErasureProgress) {
	sim := r.sim
	r.notef("erasure %d is done: %+v", x.id, p.Found)
	var writers int
	sim.erasures.locked(func() {
		x.outcome = erasureDone
		writers = len(x.writers)
	})
	sim.erasures.checkFiles(r.queue)
	sim.erasures.checkLogs(r.queue)

	var sharesKey bool
	for key := range x.keys {
		sharesKey = sharesKey || (r.last != nil && r.last.keys[key])
	}
	for situation, isReached := range map[string]bool{
		erasureFinished:     true,
		erasedAgain:         sharesKey && p.Found.Records > 0,
		erasedAlready:       p.Found.AlreadyErased > 0,
		erasedAfterTakeover: writers > 1,
		erasedAfterSilence:  sim.hasUnansweredWrite(x),
		erasureTrimmed:      p.Log.Leaving > 0,
	} {
		if isReached {
			sim.count(situation)
		}
	}
	r.last = x
}

// interfere may do something else to the queue: a delete, a remirror, a fill or a drop.
func (r *eraser) interfere(g generator) {
	sim := r.sim
	state := sim.newestNode().erasureOf(r.queue).State
	count := func(what string) { sim.count("erasure: " + what + " while it is " + string(state)) }

	switch step := g.IntN(10); {
	case step < 3 && r.queue == doomedQueue:
		r.delete(context.Background(), g.split())
		count("delete")
	case step == 3:
		sim.operator.remirror(g.split(), false, r.queue)
		count("request for a remirror")
	case !sim.hasTables():
	case step == 4:
		if sim.ambushes.drop(g, versionIntent{queue: r.queue}) {
			count("drop")
		}
	case step > 6 && r.queue != doomedQueue:
		if sim.history.addColumn(g.split(), r.queue) && sim.fills.request(r.queue, "") {
			count("fill")
		}
	}
}
