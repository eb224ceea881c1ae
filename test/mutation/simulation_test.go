package mutation

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/rounds"
)

// simulationTable lists the mutations that the cluster simulation must detect, although no check in
// it targets the changed line. Each entry selects the faults that expose its bug, so that a few
// seeds are enough.
var simulationTable = []mutation{
	{invariant: tables, description: "a redo takes in the windows that were committed after its intent",
		file: "internal/iceberg/publisher.go", from: "p.readWindows(ctx, in.From, in.To)",
		to:  "p.readWindows(ctx, in.From, s.pointer.K)",
		pkg: "test/sim", test: "TestSim", wantMessage: "is listed twice", faults: "tables,tables,crash"},
	{invariant: timestamps, description: "the timestamp is what was proposed, not what the applied log allows",
		file: "broker/state/apply.go", from: "m.now = max(proposed, before+1)", to: "m.now = proposed",
		pkg: "test/sim", test: "TestSim", wantMessage: "share timestamp", faults: "clock,crash,partition"},
	{invariant: set, description: "retention takes records out of an open window",
		file: "broker/state/retain.go", from: "p.frozen = retention.Frozen(p.sinks)", to: "p.frozen = nil",
		pkg: "test/sim", test: "TestSim", wantMessage: "was sent with two different bodies",
		faults: "manifests,manifests,crash"},
	{invariant: set, description: "which appends a window holds is what its queue had before its intent",
		file: "broker/log.go",
		from: "live = r.Removed(queue).Live(from, before)",
		to: "live = r.Removed(queue).Live(from, before); early.Store([2]any{l, queue}, " +
			"r.Removed(queue))",
		moreEdits: [][2]string{
			{"live = r.Removed(queue).Live(start, end)",
				"live = r.Removed(queue).Live(start, end); if was, " +
					"ok := early.Load([2]any{l, queue}); ok { live = was.(retention.Removed).Live(start, end) }"},
			{"type tenantLog struct", "var early sync.Map; type tenantLog struct"},
			{"\t\"iter\"\n", "\t\"iter\"; \"sync\"\n"},
		},
		pkg: "test/sim", test: "TestSim", wantMessage: "the lake of q3: ",
		altMessage: "was sent with two different bodies",
		faults:     "outage,outage,manifests"},
	{invariant: set, description: "retention passes a sink whose queue has set no limit",
		file: "broker/state/exemptions.go", from: "q.holdLimit(retention.Unlimited)", to: "q.holdLimit(1)",
		pkg: "test/sim", test: "TestSim", wantMessage: "retention has passed the sink", faults: "outage,crash"},
	{invariant: set, description: "bytes that were encoded ahead are sent although the listing has changed",
		file: "commit/intentstage.go", from: "listing.Digest() != previewed",
		to:  "listing.Digest() != previewed && false",
		pkg: "test/sim", test: "TestSim", wantMessage: "the lake of ahead: ",
		faults: "ahead-retention,ahead-delete"},
	{invariant: set, description: "an upload that began ahead is completed before its intent",
		file: "upload/window.go", from: "obj := w.obj\n\tif err := w.job.WaitConfirmed(ctx); err != nil {",
		to:  "obj := w.obj; if obj.upload != nil {} else if err := w.job.WaitConfirmed(ctx); err != nil {",
		pkg: "test/sim", test: "TestSim", wantMessage: "appears without its intent",
		faults: "parts-crash,parts-fence"},
	{invariant: bytes, description: "an open intent is not redone; its window is cut again, with another end",
		file: "commit/ledger.go", from: "if in.K == l.pointer.K+1 {", to: "if in.K == l.pointer.K+2 {",
		pkg: "test/sim", test: "TestSim", wantMessage: "was sent with two different bodies",
		faults: "crash,bucket,stop"},
	{invariant: bytes, description: "appends are not sorted",
		file: "window/sort.go", from: "\tpermute(l.Appends, place)\n", to: "\t_ = place\n",
		pkg: "test/sim", test: "TestSim", wantMessage: "appends out of order", faults: "crash,stop"},
	{invariant: fence, description: "the fence does not ask for the version that this node wrote",
		file: "commit/lease.go", from: "Expect:   &version,\n\t\tRequired: true,",
		to:  "Required: version > 0,",
		pkg: "test/sim", test: "TestSim", wantMessage: "while the lease was held by node-",
		faults: "stall,stall,bucket,partition"},
	{invariant: history, description: "the records of a deleted queue are served for its successor",
		file: "broker/state/history.go", from: "p.Created,", to: "0,",
		pkg: "test/sim", test: "TestSim", wantMessage: "serves a wrong record", faults: "crash,stop"},
	{invariant: health, description: "the status hides the lag of a queue that no node mirrors",
		file: "internal/health/lake.go", from: "return age(b.Lake, now) > s.allowedLagOf(b),", to: "return false,",
		moreEdits: [][2]string{{"if p == nil && run == nil {", "if false {"}},
		pkg:       "test/sim", test: "TestSim", wantMessage: "says Healthy", faults: "stall", actions: "off"},
	{invariant: health, description: "the status hides lost records",
		file: "internal/health/lake.go",
		from: "\t\ts.addLosses(c.sinkKey, CauseRecordsLost, c.losses, problems)\n", to: "",
		pkg: "test/sim", test: "TestSim", wantMessage: "says Healthy", faults: "crash,stop"},
	{invariant: health, description: "a flush leaves out the records of the last two seconds",
		file: "broker/sinks.go", from: "resp.Through = b.state.Now() + 1", to: "resp.Through = b.state.Now() - 2e6",
		pkg: "test/sim", test: "TestSim", wantMessage: "a flush of", faults: "crash,stop"},
	{invariant: progress, description: "the bytes in flight have no limit",
		file: "upload/s3client/uplink.go", from: "return t.size <= smallBody", to: "return true",
		pkg: "test/sim", test: "TestSim", wantMessage: "too little progress", faults: "stall", link: "slow"},
	{invariant: progress, description: "a part has a fixed deadline",
		file: "upload/s3client/retry.go", from: "deadline.Reset(c.opts.RequestTimeout + drainTime)", to: "",
		pkg: "test/sim", test: "TestSim", wantMessage: "too little progress", faults: "stall", link: "slow"},
	{invariant: progress, description: "a retry reuses the connection that has failed",
		file: "upload/s3client/pool.go", from: "for !isRetry && len(p.idle) > 0 {", to: "for len(p.idle) > 0 {",
		moreEdits: [][2]string{{"\tc.failed = true\n", ""}, {"i := slices.Index(p.idle, c)", "i := -1"}},
		pkg:       "test/sim", test: "TestSim", wantMessage: "a window is delayed", faults: "bucket", link: "sick"},
	{invariant: consumers, description: "an ack without effect does not roll a transaction back",
		file: "broker/state/atomic.go", from: "return r.Rejection != 0 || r.Noop }", to: "return r.Rejection != 0 }",
		pkg: "test/sim", test: "TestSim", wantMessage: "did not take effect exactly once", faults: "crash,stop"},
	{invariant: consumers, description: "a leased partition stays ready",
		file: "broker/state/consume/group.go", from: "c.head != 0 && c.lease.deadline == 0 && ", to: "c.head != 0 && ",
		pkg: "test/sim", test: "TestSim", wantMessage: "two live leases", faults: "crash,stop"},
	{invariant: consumers, description: "an ack moves the cursor in memory, but does not store it",
		file: "broker/state/consume/ack.go", from: "return out.cursor.update(tx, out.next)",
		to:  "out.cursor.set(out.next); return nil",
		pkg: "test/sim", test: "TestSim", wantMessage: "an ack was undone", faults: "crash,stop"},
}

// storyTable lists the mutations that the simulation's stories must detect, each with one seed.
var storyTable = []mutation{
	{invariant: formation, description: "a majority of empty nodes forms a cluster",
		file: "broker/raftnode/bootstrap.go", from: "return a.err != nil || a.HasData || a.Join || !slices",
		to:   "if a.err != nil { return false }; return a.HasData || a.Join || !slices",
		plot: "form,wipe-two", seed: 8, wantMessage: "two clusters acknowledge pushes"},
	{invariant: formation, description: "the lists of peers are not compared",
		file: "broker/raftnode/bootstrap.go", from: " || !slices.Equal(a.Peers, s.self.Peers)", to: "",
		plot: "typo", seed: 1, wantMessage: "a cluster has formed although the lists of peers differ"},
	{invariant: formation, description: "a restored node serves beside the running members",
		file: "broker/raftnode/bootstrap.go", from: "fresh == 1 || restored == 1", to: "fresh == 1",
		also: &mutation{file: "broker/raftnode/leadership.go",
			from: `n.findRival(); f.Summary != ""`, to: "n.findRival(); false"},
		plot: "form,restore-beside", seed: 1, wantMessage: "two clusters acknowledge pushes"},
	{invariant: copies, description: "an unconfirmed cluster runs its sinks",
		file: "broker/binder.go", from: "recovery.CheckConfirmed(), ", to: "",
		also: &mutation{file: "internal/roster/keeper.go",
			from: "return false, v.recovery.CheckConfirmed()", to: "return true, nil"},
		plot: "form,drill", seed: 1, wantMessage: "an unconfirmed cluster writes to the bucket"},
	{invariant: copies, description: "an unconfirmed cluster removes expired records",
		file: "broker/state/recovery.go",
		from: "return r.CheckConfirmed() != nil || s.meta.ttlNow", to: "return s.meta.ttlNow",
		plot: "form,drill", seed: 1, wantMessage: "an unconfirmed cluster has removed records"},
	{invariant: copies, description: "a copy takes the lake of the original",
		file: "broker/state/recovery.go", from: "r.Forbidden = r.Forbidden.union(r.Inherited)", to: "",
		plot: "form,drill", seed: 1, wantMessage: "two clusters write to one lake"},
	{invariant: timestamps, description: "the log clock follows the leader's clock alone",
		file: "broker/raftnode/clock_check.go",
		from: "return MajorityTime(n.clock.steady(mono), clocks, n.voterClocks.quorum())",
		to:   "_ = clocks; return wall",
		plot: "late-node,clock", seed: 1, wantMessage: "ahead of the majority's clocks"},
	{invariant: set, description: "retention passes a sink while the operator is away",
		file: "broker/state/exemptions.go", from: "q.holdLimit(retention.Unlimited)", to: "q.holdLimit(1)",
		plot: "form,wipe-one,clock", seed: 4, wantMessage: "retention has passed the sink"},
	{invariant: succession, description: "new records follow the lake without a gap",
		file: "broker/state/continue.go", from: "c.Highest+MinGap+int64(tx.now()-c.Since)", to: "c.Highest",
		plot: "form,lose", seed: 1, wantMessage: "an offset has two records"},
	{invariant: succession, description: "the gap does not grow with time",
		file: "broker/state/continue.go", from: "+int64(tx.now()-c.Since)", to: "",
		plot: "form,lose-twice", seed: 1, wantMessage: "an offset has two records"},
	{invariant: succession, description: "a confirmation loads a queue again",
		file: "internal/roster/load.go", from: "c.Once = true", to: "",
		plot: "form,overlap", seed: 2, wantMessage: "a loaded queue has changed"},
	{invariant: succession, description: "a replaced original goes on mirroring",
		file: "internal/roster/keeper.go", from: "slices.Contains(stored.Replaced, v.self)", to: "false",
		plot: "form,original-returns", seed: 1, wantMessage: "two clusters write to one lake"},
	{invariant: succession, description: "an open window is redone after an outage without a look at the lake",
		file: "internal/sink/runner.go", from: "q.lostBucket || decision.bucket", to: "false",
		plot: "form,original-reconnects", seed: 1, wantMessage: "two clusters write to one lake"},
	{invariant: history, description: "a resume excludes none of the lost cluster's records",
		file: "stages/sinkapi/inherited.go", from: "slices.Concat(history.Excluded, excluded)",
		to:   "slices.Clone(history.Excluded)",
		plot: "form,disaster", seed: 1, wantMessage: "a later record of a replaced cluster"},
}

// TestStoriesDetectBrokenRules checks that each story passes with the source as it is, and fails with
// its mutation.
func TestStoriesDetectBrokenRules(t *testing.T) {
	rounds.SkipUnlessLong(t, "builds each mutation")
	unchanged := buildSimulation(t, "")
	for _, m := range storyTable {
		t.Run(m.invariant+": "+m.description, func(t *testing.T) {
			t.Parallel()
			if out, err := runStory(unchanged, m); err != nil || !strings.Contains(out, "--- PASS: TestStories ") {
				t.Fatalf("%s fails without any change: %v\n%s", m.plot, err, head(out))
			}

			overlay, line := writeOverlay(t, m)
			out, _ := runStory(buildSimulation(t, overlay), m) // only a failure prints the message
			found := findLine(out, m.wantMessage)
			if found == "" {
				t.Fatalf("%s does not report %q with this:\n  %s:%d\n  - %s\n  + %s\n%s",
					m.plot, m.wantMessage, m.file, line, m.from, m.to, head(out))
			}
			t.Logf("\n  %s:%d\n  - %s\n  + %s\n  %s", m.file, line, m.from, m.to, found)
		})
	}
}

func runStory(binary string, m mutation) (string, error) {
	cmd := exec.Command(binary, "-test.v", "-test.run", "^TestStories$", "-test.timeout", maxSeedTime.String())
	cmd.Env = append(os.Environ(), fmt.Sprint("SEED=", m.seed), "SIM_PLOT="+m.plot)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// Time limits for finding a seed that exposes a mutation.
const (
	// One of the first three seeds usually exposes the mutation.
	searchTime  = 10 * time.Minute
	maxSeedTime = 5 * time.Minute
)

// TestSimulationDetectsBrokenInvariants checks that the simulation fails with each mutation. It
// also checks that the unchanged source passes under the same faults.
func TestSimulationDetectsBrokenInvariants(t *testing.T) {
	rounds.SkipUnlessLong(t, "builds each mutation")
	t.Run("baseline", func(t *testing.T) {
		sim := buildSimulation(t, "")
		var tried []string
		for _, m := range simulationTable {
			setup := fmt.Sprint(m.faults, m.actions, m.link, m.invariant == consumers)
			if slices.Contains(tried, setup) {
				continue
			}
			tried = append(tried, setup)

			if out, err := runSimulation(sim, m, "SEED=1"); err != nil ||
				!strings.Contains(out, "--- PASS: TestSim ") {
				t.Errorf("%s: fails without any change: %v\n%s", m.faults, err, head(out))
			}
		}
	})

	for _, m := range simulationTable {
		t.Run(m.invariant+": "+m.description, func(t *testing.T) {
			t.Parallel()
			checkSimulationDetects(t, m)
		})
	}
}

// checkSimulationDetects tries seeds until one fails with the expected message.
func checkSimulationDetects(t *testing.T, m mutation) {
	start := time.Now()
	overlay, line := writeOverlay(t, m)
	sim := buildSimulation(t, overlay)
	built := time.Now()

	n, other := 0, "none failed"
	for left := searchTime; left > 0; left = searchTime - time.Since(built) {
		out, err := runSimulation(sim, m, "SIM="+left.String())
		n += strings.Count(out, "=== RUN   TestSim/")
		if err == nil {
			continue
		}
		if !strings.Contains(out, "--- FAIL: TestSim") {
			t.Fatalf("the simulation ended without a result: %v\n%s", err, head(out))
		}

		found := findLine(out, m.wantMessage)
		if found == "" && m.altMessage != "" {
			found = findLine(out, m.altMessage)
		}
		if found != "" {
			t.Logf("\n  %s:%d\n  - %s\n  + %s\n  failed in run %d, %.0f s after %.0f s of building:\n  %s",
				m.file, line, strings.TrimSpace(m.from), strings.TrimSpace(m.to),
				n, time.Since(built).Seconds(), built.Sub(start).Seconds(), found[:min(len(found), 600)])
			return
		}
		other = "the last that failed printed:\n" + head(out)
	}

	t.Fatalf("%d seeds, and none reports %q with this:\n  %s:%d\n  - %s\n  + %s\n%s",
		n, m.wantMessage, m.file, line, m.from, m.to, other)
}

// buildSimulation builds the simulation's test, with an overlay or without one.
func buildSimulation(t *testing.T, overlay string) (binary string) {
	t.Helper()
	binary = filepath.Join(t.TempDir(), "sim.test")
	args := []string{"test", "-c", "-vet", "off", "-o", binary}
	if overlay != "" {
		args = append(args, "-overlay", overlay)
	}
	cmd := exec.Command("go", append(args, ".")...)
	cmd.Dir = filepath.Join(root(), "test", "sim")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the simulation does not build: %v\n%s", err, out)
	}
	return binary
}

// runSimulation runs the simulation with setting (SEED or SIM) in its environment. Consumers run
// only for mutations of the consumer rules. If a mutation breaks the clock, consumers could stop
// the nodes before the expected check fails.
func runSimulation(binary string, m mutation, setting string) (string, error) {
	cmd := exec.Command(binary, "-test.v", "-test.run", "^TestSim$", "-test.timeout",
		(searchTime + maxSeedTime).String())
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); name != "SEED" && name != "SIM" {
			cmd.Env = append(cmd.Env, entry)
		}
	}
	cmd.Env = append(cmd.Env, setting, "SIM_FAULTS="+m.faults, "SIM_ACTIONS="+cmp.Or(m.actions, "none"),
		"SIM_LINK="+cmp.Or(m.link, "none"), fmt.Sprint("SIM_CONSUMERS=", m.invariant == consumers))
	out, err := cmd.CombinedOutput()
	return string(out), err
}
