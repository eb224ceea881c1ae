package sim

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"time"

	"queen/internal/sinkstate"
	"queen/internal/testutil/fakes3"
	"queen/stages/record"
)

// This file has the ambushes (ambush.go) of erasures. They stay after the other faults have ended.

// The writes of an erasure, in order.
const (
	atProbe         step = "an erasure's probe"
	atMark          step = "an erasure's first manifest"
	atErasureTable  step = "an erasure's table file"
	atErasureHint   step = "an erasure's hint"
	atBothHashes    step = "an erasure's manifest with two hashes"
	atOverwrite     step = "an erasure's object"
	atFinalManifest step = "an erasure's final manifest"
)

// The situations that the fixed seeds must reach.
const (
	crashInErasure    = "erasure: crash at a write"
	latePutInErasure  = "erasure: late PUT of a node that has crashed"
	lateCopyInErasure = "erasure: late PUT that was repeated"
)

// layAmbushes sets up each kind of fault at a random step. Every ambush makes erasures wait, so there are only a few.
func (e *erasures) layAmbushes(g generator) {
	steps := []step{atProbe, atMark, atBothHashes, atOverwrite, atOverwrite, atFinalManifest}
	if e.sim.hasTables() {
		steps = append(steps, atErasureTable, atErasureTable, atErasureHint)
	}

	a := &e.ambushes
	crashAndDelay := func(g generator, in versionIntent) bool { return a.crash(g, in) && delayPut(g) }
	stall := func(_ generator, in versionIntent) bool {
		in.author.stall(9 * time.Second)
		return true
	}
	for _, w := range []ambush{
		{situation: crashInErasure, strike: a.crash},
		{situation: latePutInErasure, strike: crashAndDelay},
		{situation: lateCopyInErasure, strike: a.loseResponseAndDelay},
		{situation: lateCopyInErasure, strike: a.loseResponseAndDelay},
		{situation: "erasure: stall at a write", strike: stall},
	} {
		w.step = pick(g, steps...)
		w.rand = g.split()
		a.add(w)
	}
}

// delayNextUpload makes a copy of the next object, manifest or hint of a queue arrive late, perhaps after an erasure
// of that window was confirmed.
func (e *erasures) delayNextUpload(g generator, queue string) {
	kinds := []string{objectWrite, manifestWrite}
	if e.sim.hasTables() {
		kinds = append(kinds, hintWrite)
	}
	e.ambushes.add(ambush{
		situation: "erasure: late PUT from before it",
		step:      atUpload(pick(g, kinds...), queue),
		rand:      g,
		strike:    e.ambushes.loseResponseAndDelay,
	})
}

// The kinds of writes.
const (
	objectWrite   = "an object"
	manifestWrite = "a manifest"
	hintWrite     = "the hint"
	tableWrite    = "a table file"
)

func atUpload(kind, queue string) step { return step(kind + " of " + queue) }

// loseResponseAndDelay lets the sender repeat a PUT, whose first copy takes effect much later.
func (a *ambushes) loseResponseAndDelay(g generator, in versionIntent) bool {
	return a.loseResponse(g, in) && delayPut(g)
}

// delayPut waits for almost as long as a request may be in flight.
func delayPut(g generator) bool {
	time.Sleep(g.duration(40*time.Second, 115*time.Second))
	return true
}

// onRequest is called by the bucket between receiving a request and executing it.
func (e *erasures) onRequest(r *http.Request) {
	if r.Method != http.MethodPut || !e.enabled {
		return
	}

	key := strings.TrimPrefix(r.URL.Path, "/")
	sender := e.sim.sendingMachine(r.Header).running()
	for _, queue := range e.queues() {
		kind := e.sim.lake().kindOfWrite(key, queue)
		if kind == "" || sender == nil {
			continue
		}

		s := e.stepOf(sender, queue, kind, key)
		if s == "" {
			s = atUpload(kind, queue)
		} else {
			e.checkFiles(queue) // as the previous write has left them
		}
		if e.ambushes.reach(s, versionIntent{queue: queue, author: sender}) {
			e.sim.count("erasure: ambush at " + string(s))
		}
		e.locked(func() { e.written[queue] = time.Now() })
	}
}

// kindOfWrite returns what a key with its bucket is for a queue, or "".
func (l lakeStore) kindOfWrite(key, queue string) string {
	key, inBucket := strings.CutPrefix(key, l.bucket+"/")
	name := "/queue=" + record.EscapeName(queue) + "/"
	switch {
	case !inBucket || !strings.HasPrefix(key, l.prefix+"/"):
		return ""
	case key == l.hintKey(queue):
		return hintWrite
	case strings.HasPrefix(key, l.tableRoot(queue)+"/"):
		return tableWrite
	case strings.Contains(key, name+"windows/"):
		return manifestWrite
	case strings.Contains(key, name+"dt="):
		return objectWrite
	}
	return ""
}

// stepOf returns the step of an erasure that a write belongs to, or "". It notes the sender as a writer.
func (e *erasures) stepOf(sender *process, queue, kind, key string) step {
	entry := sender.erasureOf(queue)
	var isAffected bool
	e.locked(func() {
		for _, x := range e.byQueue[queue] {
			if x.id == entry.ID && entry.State == sinkstate.ErasureRunning && x.keys[key] {
				isAffected = true
				x.writers[sender] = true
			}
		}
	})

	stored, _ := e.sim.s3.Object(key)
	switch {
	case entry.Step == sinkstate.EraseFromTable && kind == hintWrite:
		return atErasureHint
	case entry.Step == sinkstate.EraseFromTable && kind == tableWrite:
		return atErasureTable
	case !isAffected:
		return ""
	case kind == objectWrite:
		return atOverwrite
	case entry.Step == sinkstate.EraseFromLog:
		return atProbe
	case entry.Step == sinkstate.EraseFromManifests:
		return atMark
	case bytes.Contains(stored, []byte(`"next":`)):
		return atFinalManifest
	}
	return atBothHashes
}

// hasUnansweredWrite reports whether the bucket has failed to answer a write of an erasure in time.
func (sim *simulation) hasUnansweredWrite(x *erasure) bool {
	return slices.ContainsFunc(sim.s3.Requests(), func(r fakes3.Request) bool {
		isUnanswered := r.Status == 0 || r.Status >= http.StatusInternalServerError || wasDelayed(r)
		return r.Op == "put" && x.keys[r.Key] && !r.Arrived.Before(x.confirmedAt) && isUnanswered
	})
}
