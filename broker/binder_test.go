package broker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const announcementTTL = time.Hour // longer than any test lets pass

// bindingFixture is a broker on which the test plays the sinks of several nodes. Settings are
// written as "name endpoint prefix".
type bindingFixture struct {
	*sinkFixture
	tenant record.TenantID
	wait   time.Duration // in the settings of the next node
	served bool          // whether another endpoint has the newest manifest
	recent bool          // whether the next window counts as too new for a lifecycle rule
}

func newBindingFixture(t *testing.T) *bindingFixture {
	return &bindingFixture{sinkFixture: newSinkFixture(t), tenant: record.DefaultTenant, wait: testWait}
}

func specOf(settings string) sinkapi.SinkSpec {
	f := strings.Fields(settings)
	return sinkapi.SinkSpec{
		Name:     f[0],
		Endpoint: f[1],
		Lake:     "s3://lake/" + f[2],
		All:      true,
		Start:    "latest",
	}
}

// start does what a node does when it starts with these settings.
func (f *bindingFixture) start(node, settings string) (sinkstate.Binding, error) {
	f.t.Helper()
	spec := specOf(settings)
	spec.Wait = record.Micros(f.wait.Microseconds())
	must(f.t, f.b.RegisterSink(f.t.Context(), f.tenant, spec))
	return f.b.Binder(f.tenant).Bind(f.t.Context(), sinkstate.BindRequest{
		Spec:     spec,
		Starting: true,
		Instance: node,
		TTL:      announcementTTL,
		Serves:   func(context.Context, string, sinkapi.Pointer) (bool, error) { return f.served, nil },
	})
}

func (f *bindingFixture) mustBind(node, settings string) sinkstate.Binding {
	f.t.Helper()
	binding, err := f.start(node, settings)
	must(f.t, err)
	return binding
}

func (f *bindingFixture) mustMismatch(node, settings string, texts ...string) {
	f.t.Helper()
	_, err := f.start(node, settings)
	if _, ok := errors.AsType[*sinkstate.MismatchError](err); !ok {
		f.t.Fatalf("%s with %q: got %v, want a mismatch", node, settings, err)
	}
	requireText(f.t, err, texts...)
}

func requireText(t *testing.T, err error, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("got %v, want an error with %q", err, text)
		}
	}
}

// write stores an entry as a node with this binding would.
func (f *bindingFixture) write(binding sinkstate.Binding, name string, value []byte) error {
	op := sinkapi.Op{Kind: sinkapi.OpPut, Key: "s3:" + binding.Name + ":q:" + name, Value: value, Forever: true}
	_, _, err := f.b.Binder(f.tenant).KV(binding).Batch(f.t.Context(), []sinkapi.Op{op})
	return err
}

// open writes the intent of window k, with everything that was pushed so far, and returns its end.
func (f *bindingFixture) open(binding sinkstate.Binding, k uint64) record.Micros {
	f.t.Helper()
	end := f.b.state.Now() + 1
	must(f.t, f.write(binding, "intent", fmt.Appendf(nil, `{"k":%d,"tStart":0,"tEnd":%d}`, k, end)))
	return end
}

// commitWindow commits the next window, which has the given number of records.
func (f *bindingFixture) commitWindow(binding sinkstate.Binding, records int64) {
	f.t.Helper()
	previous := f.pointer(binding.Name)
	p := sinkapi.Pointer{K: previous.K + 1, Manifest: "m", Series: previous.SeriesIn(binding.Location)}
	p.End = f.open(binding, p.K)
	p.Series.Records += records
	if f.recent {
		p.Recent = previous.Recent.Add(p.K, f.b.state.Now())
	}
	value, err := p.Encode()
	must(f.t, errors.Join(err, f.write(binding, "committed", value)))
}

func (f *bindingFixture) entry(key string) (entry sinkstate.LiveEntry) {
	f.t.Helper()
	entries, err := f.b.LocalKV(f.tenant).Entries(f.t.Context(), []string{key})
	must(f.t, err)
	return append(entries, entry)[0]
}

func (f *bindingFixture) pointer(sink string) sinkapi.Pointer {
	p, _ := sinkapi.ParsePointer(f.entry("s3:" + sink + ":q:committed").Value)
	return p
}

func TestNodeThatContradictsTheBindingIsRefused(t *testing.T) {
	f := newBindingFixture(t)
	first := f.mustBind("node-1", "s http://a queen")
	f.mustMismatch("node-2", "s http://a staging", "s3://lake/staging", "s3://lake/queen", "node-1 has")
	f.mustMismatch("node-2", "other http://a queen", `"other"`, `"s"`, "node-1 has")
	f.mustMismatch("node-2", "s http://b queen", "http://a", "http://b")
	f.mustBind("node-2", "other http://a staging") // a second sink

	f.push(1)
	f.commitWindow(first, 1)
	f.mustMismatch("node-1", "s http://a corrected", "queen sink move s")
	f.mustMismatch("node-1", "renamed http://a queen", "use that name, or a new prefix")
	if again := f.mustBind("node-1", "s http://a queen"); again != first {
		t.Errorf("the binding has changed from %+v to %+v", first, again)
	}
}

func TestAnotherEndpointIsTheSameLakeIfItServesTheNewestManifest(t *testing.T) {
	f := newBindingFixture(t)
	first := f.mustBind("node-1", "s http://a queen")
	f.commitWindow(first, 0)
	f.mustMismatch("node-2", "s http://b queen", "does not serve the newest manifest")
	f.served = true
	first.OtherEndpoints = true
	if second := f.mustBind("node-2", "s http://b queen"); second != first {
		t.Errorf("got %+v, want %+v", second, first)
	}
	f.served = false // a lifecycle rule has removed the manifest
	f.mustBind("node-2", "s http://b queen")
	f.mustBind("node-1", "s http://a queen")

	// Nobody writes through the first endpoint any more, and it may be another store.
	f.mustBind("node-1", "s http://b queen")
	f.mustMismatch("node-1", "s http://a queen", "does not serve the newest manifest", "at http://b")
	f.mustMismatch("node-2", "s http://a queen")
	_, err := f.b.MoveSink(t.Context(), protocol.MoveRequest{Sink: "s", Mode: protocol.MoveContinue})
	requireText(t, err, "use a new prefix")
}

// A fresh copy of the bucket serves the newest manifest only until the next commit.
func TestEndpointIsWithdrawnOnceItLacksANewManifest(t *testing.T) {
	f := newBindingFixture(t)
	first := f.mustBind("node-1", "s http://a queen")
	f.commitWindow(first, 0)
	f.served = true
	f.mustBind("node-2", "s http://b queen")
	f.recent = true
	f.commitWindow(first, 0)
	f.mustBind("node-1", "s http://a queen")
	f.served = false
	f.mustBind("node-2", "s http://b queen") // its next call notices the withdrawal
	f.mustMismatch("node-2", "s http://b queen", "does not serve the newest manifest", "at http://a:")
	f.mustBind("node-1", "s http://a queen")
}

func TestTenantsSinkCannotReturnToAnEndpointThatLacksWindows(t *testing.T) {
	f := newBindingFixture(t)
	f.tenant = record.TenantID{0x11}
	f.commitWindow(f.mustBind("node-1", "s http://a queen"), 0)
	f.served = true
	f.commitWindow(f.mustBind("node-1", "s http://b queen"), 0)
	f.served = false
	f.mustMismatch("node-1", "s http://a queen", "later windows only at http://b")
}

func TestRemirrorStartsAtTheOldestRecordOnceTheSettingsSayEarliest(t *testing.T) {
	f := newBindingFixture(t)
	f.push(5) // before the start position
	binding := f.mustBind("node-1", "s http://a queen")
	must(t, f.write(binding, "start", fmt.Appendf(nil, `{"start":"latest","t":%d,"wait":0}`, f.b.state.Now())))
	f.push(2)
	f.commitWindow(binding, 2)
	spec := specOf("s http://a queen")
	for _, spec.Start = range []string{"latest", "earliest"} {
		must(t, f.b.RegisterSink(t.Context(), f.tenant, spec))
		resp, err := f.b.Remirror(t.Context(), f.tenant, protocol.RemirrorRequest{Queue: "q", DryRun: true})
		if want := map[string]int64{"latest": 2, "earliest": 7}[spec.Start]; err != nil || resp.Again != want {
			t.Errorf("with %s: %+v, %v, want %d records again", spec.Start, resp, err, want)
		}
	}
}

func TestRemirrorWithAnUnsetStartLeavesOutSkippedRecords(t *testing.T) {
	f := newBindingFixture(t)
	f.push(5)
	binding := f.mustBind("node-1", "s http://a queen")
	must(t, f.write(binding, "start", fmt.Appendf(nil, `{"start":"latest","t":%d,"wait":0}`, f.b.state.Now())))
	f.push(2)
	f.commitWindow(binding, 2)

	spec := specOf("s http://a queen")
	spec.Start = ""
	for _, when := range []string{"with the stored selection", "after the sink was unregistered"} {
		must(t, f.b.RegisterSink(t.Context(), f.tenant, spec))
		resp, err := f.b.Remirror(t.Context(), f.tenant, protocol.RemirrorRequest{Queue: "q", DryRun: true})
		if err != nil || resp.Again != 2 {
			t.Errorf("%s: %+v, %v, want 2 records again", when, resp, err)
		}
		_, err = f.b.UnregisterSink(t.Context(), f.tenant, "s", "")
		must(t, err)
	}
}

func TestRemirrorLeavesNoGapAfterTheOpenWindowOfAnotherSink(t *testing.T) {
	f := newBindingFixture(t)
	binding := f.mustBind("node-1", "s http://a queen")
	other := f.mustBind("node-2", "other http://a other")
	f.push(1)
	must(t, f.write(other, "start", []byte(`{"start":"earliest","wait":0}`)))
	f.open(other, 1)
	_, err := f.b.UnregisterSink(t.Context(), f.tenant, "other", "")
	must(t, err)
	f.push(2)
	f.commitWindow(binding, 3)
	f.retainAfter(2 * time.Second)
	f.push(4)
	f.commitWindow(binding, 4)
	resp, err := f.b.Remirror(t.Context(), f.tenant, protocol.RemirrorRequest{Queue: "q"})
	if err != nil || resp.Again != 4 || resp.OnlyInLake != 3 {
		t.Errorf("got %+v, %v, want 4 records again and 3 only in the lake", resp, err)
	}
}

func TestOnlySettingsThatAreInUseSetTheWait(t *testing.T) {
	f := newBindingFixture(t)
	f.mustBind("node-1", "s http://a queen")
	f.wait = time.Hour
	requireWait := func(want time.Duration) {
		t.Helper()
		registered, err := f.b.state.Registrations(f.tenant)
		if err != nil || registered[0].Wait.Sub(0) != want {
			t.Errorf("got %+v, %v, want a wait of %v", registered, err, want)
		}
	}
	f.mustMismatch("node-2", "s http://b queen")
	f.mustMismatch("node-2", "s http://a new")
	requireWait(testWait)
	f.mustBind("node-1", "s http://a new")
	requireWait(time.Hour)
}

func TestCorrectionBeforeTheFirstCommitKeepsStartAndLosses(t *testing.T) {
	for _, corrected := range []string{"s http://a team", "s http://b queen", "renamed http://b queen"} {
		t.Run(corrected, func(t *testing.T) {
			f := newBindingFixture(t)
			f.push(1) // before the start position
			old := f.mustBind("node-1", "s http://a queen")
			f.mustBind("node-2", "s http://a queen")
			f.push(2)
			f.retainAfter(2 * testWait)
			f.push(3)

			must(t, f.write(old, "start", []byte(`{"start":"earliest","wait":0}`)))
			f.open(old, 1)
			f.push(4)
			f.delete() // the queue is kept for the open window

			f.mustMismatch("node-1", corrected, "node-2 has")
			binding := f.mustBind("node-2", corrected)
			if binding.Location != specOf(corrected).Location() || f.mustBind("node-1", corrected) != binding {
				t.Fatalf("bound to %+v", binding)
			}
			requireText(t, f.write(old, "committed", []byte(`{"k":1,"tEnd":1}`)), "has changed")

			f.restart()
			must(t, f.b.enforceRetention(t.Context()))
			queues := f.b.Queues(f.tenant, binding.Name)
			kept, _ := queues.Find("q")
			listing, err := f.b.Log(f.tenant).Listing(t.Context(), kept.ID, binding.Name, 1)
			if err != nil || len(listing.Appends) != 1 || fmt.Sprint(listing.Lost) != "[{p 1 2}]" {
				t.Errorf("the open window is %+v, %v", listing, err)
			}

			f.expect(binding.Name, 0, "[{p 1 2} {p 6 9}]")
			if registered, _ := f.b.state.Registrations(f.tenant); len(registered) != 1 {
				t.Errorf("registered: %+v", registered)
			}
			if binding.Name != old.Name {
				f.expect(old.Name, 0, "[]")
				if ttl := f.entry("s3:renamed:q:lease").TTL; ttl < sinkapi.RequestDeadline-time.Second {
					t.Errorf("the window may be uploaded again in %v", ttl)
				}
			}
		})
	}
}

func TestCorrectionDoesNotOvertakeTheFirstCommit(t *testing.T) {
	f := newBindingFixture(t)
	old := f.mustBind("node-1", "s http://a queen")
	registered, err := f.b.state.Registrations(f.tenant)
	must(t, err)
	f.commitWindow(old, 0) // after another node has seen that there is no commit
	for _, settings := range []string{"s http://a team", "renamed http://a queen"} {
		spec := specOf(settings)
		err := f.b.rebind(t.Context(), f.tenant, registered[0], spec.Name, spec.Location(), false)
		requireText(t, err, "committed its first window")
	}
	f.commitWindow(old, 0)
}

func TestUnregisteringDoesNotFreeTheNameFromItsLake(t *testing.T) {
	f := newBindingFixture(t)
	f.commitWindow(f.mustBind("node-1", "s http://a queen"), 0)
	_, err := f.b.UnregisterSink(t.Context(), f.tenant, "s", "")
	must(t, err)
	f.mustMismatch("node-1", "s http://a other", "queen sink move")
}

func TestTenantsSinkContinuesInItsNewLake(t *testing.T) {
	f := newBindingFixture(t)
	f.tenant = record.TenantID{0x11}
	old := f.mustBind("node-1", "s http://a queen")
	f.mustBind("node-2", "s http://a queen")
	f.commitWindow(old, 5)
	f.mustMismatch("node-1", "s http://a new", "node-2 has") // node 2 still finishes its windows
	binding := f.mustBind("node-2", "s http://a new")
	if series := f.pointer("s").SeriesIn(binding.Location); series.First != 2 || series.Earlier != old.Location {
		t.Errorf("%+v", series)
	}
}

func TestMove(t *testing.T) {
	for mode, want := range map[protocol.MoveMode]protocol.QueueContents{
		protocol.MoveContinue: {Queue: "q", OnlyInLake: 5},
		protocol.MoveAgain:    {Queue: "q", OnlyInLake: 2, Again: 3},
	} {
		t.Run(string(mode), func(t *testing.T) {
			f := newBindingFixture(t)
			old := f.mustBind("node-1", "s http://a queen")
			f.mustBind("node-2", "s http://a queen")
			f.push(2)
			f.commitWindow(old, 2)
			f.retainAfter(2 * time.Second)
			f.push(3)
			f.commitWindow(old, 3)
			before := f.pointer("s")

			req := protocol.MoveRequest{Sink: "s", Mode: mode, DryRun: true}
			f.mustMismatch("node-1", "s http://a new")
			_, err := f.b.MoveSink(t.Context(), req)
			requireText(t, err, "node-2 has")
			f.mustMismatch("node-2", "s http://a new")
			_, err = f.b.MoveSink(t.Context(), protocol.MoveRequest{Sink: "s", Mode: mode, To: "s3://lake/expected"})
			requireText(t, err, "not s3://lake/expected")
			for _, req.DryRun = range []bool{true, false} {
				f.mustMismatch("node-1", "s http://a new")
				resp, err := f.b.MoveSink(t.Context(), req)
				if err != nil || len(resp.Queues) != 1 || resp.Queues[0] != want {
					t.Fatalf("got %+v, %v, want %+v", resp, err, want)
				}
			}

			binding := f.mustBind("node-1", "s http://a new")
			requireText(t, f.write(old, "intent", []byte(`{}`)), "has changed")
			after := f.pointer("s")
			series := after.SeriesIn(binding.Location)
			if series.First != 3 || series.Earlier != old.Location || (after.End < before.End) != (want.Again > 0) {
				t.Errorf("the pointer was %+v, and is %+v with %+v", before, after, series)
			}
		})
	}
}

func TestMoveAgainLetsADeletedQueueFinishItsOpenWindow(t *testing.T) {
	f := newBindingFixture(t)
	old := f.mustBind("node-1", "s http://a queen")
	f.commitWindow(old, 0)
	f.push(2)
	f.open(old, 2)
	f.delete()
	f.mustMismatch("node-1", "s http://a new")
	_, err := f.b.MoveSink(t.Context(), protocol.MoveRequest{Sink: "s", Mode: protocol.MoveAgain})
	must(t, err)
	kept, _ := f.b.Queues(f.tenant, "s").Find("q")
	listing, err := f.b.Log(f.tenant).Listing(t.Context(), kept.ID, "s", 2)
	if err != nil || len(listing.Appends) != 1 {
		t.Errorf("the open window is %+v, %v", listing, err)
	}
}

func TestRemirror(t *testing.T) {
	f := newBindingFixture(t)
	f.push(1) // before the start position
	binding := f.mustBind("node-1", "s http://a queen")
	remirror := func(dryRun bool) (protocol.RemirrorResponse, error) {
		return f.b.Remirror(t.Context(), f.tenant, protocol.RemirrorRequest{Queue: "q", DryRun: dryRun})
	}

	_, err := remirror(false)
	requireText(t, err, "has committed no window")

	f.push(2)
	f.commitWindow(binding, 2)
	if resp, err := remirror(true); err != nil || resp.Again != 2 || resp.OnlyInLake != 0 || f.pointer("s").Paused {
		t.Fatalf("%+v, %v", resp, err)
	}

	f.retainAfter(2 * time.Second)
	f.push(3)
	f.commitWindow(binding, 3)
	f.push(4)
	f.open(binding, 3)

	f.put("iceberg:s:q", `{"queue":"q","location":"l","lastVersion":2,"published":{"version":2,"k":2}}`)
	lease := sinkapi.Op{Kind: sinkapi.OpPut, Key: "s3:s:q:lease", Value: []byte(`{}`), TTL: 30 * time.Second}
	_, _, err = f.b.KV(f.tenant).Batch(t.Context(), []sinkapi.Op{lease})
	must(t, err)

	resp, err := remirror(false)
	if err != nil || resp.Again != 3 || resp.OnlyInLake != 2 || len(resp.Directories) != 3 {
		t.Fatalf("%+v, %v", resp, err)
	}
	if resp, err = remirror(false); err != nil || resp.UncountedWindows != 3 { // changes nothing
		t.Errorf("during the pause: %+v, %v", resp, err)
	}

	table, _ := sinkstate.ParseTable(f.entry("iceberg:s:q").Value)
	if p := f.pointer("s"); p.K != 3 || !p.Paused || table.Published.Version != 0 || table.LastVersion != 2 {
		t.Errorf("the pointer is %+v, and the table %+v", p, table)
	}
	if ttl := f.entry(lease.Key).TTL.Round(time.Second); ttl != lease.TTL+sinkapi.RequestDeadline {
		t.Errorf("the queue can be claimed in %v", ttl)
	}

	// The records count as unread again: retention waits for them, and then lists them as lost.
	f.retainAfter(5*time.Minute + testWait/2)
	f.expect("s", 7, "[]")
	f.retainAfter(testWait)
	f.expect("s", 0, "[{p 3 9}]")
}

func TestRemirrorKeepsTheOpenWindowOfADeletedQueue(t *testing.T) {
	f := newBindingFixture(t)
	binding := f.mustBind("node-1", "s http://a queen")
	f.commitWindow(binding, 0)
	f.push(2)
	f.open(binding, 2)
	f.delete()
	c := command.Rewind{Tenant: f.tenant, Sink: "s", Queue: "q"}
	requireText(t, refusalOf(f.propose(command.KindRewind, c.Append(nil)), nil), "does not exist")
	f.push(1)
	requireText(t, refusalOf(f.propose(command.KindRewind, c.Append(nil)), nil), "window 2 was open")
	must(t, f.b.state.Read(func(r *state.Reader) error {
		if kept := r.HiddenQueueIDs(c.Tenant); len(kept) != 1 {
			t.Errorf("the deleted queues %v are kept", kept)
		}
		return nil
	}))
}
