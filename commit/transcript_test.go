package commit_test

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"queen/commit"
	"queen/internal/testutil/committest"
)

// TestTranscripts runs the commands in testdata/transcripts. Each transcript shows every KV batch,
// every PUT and every listing, in order. Regenerate the transcripts with -rewrite and review them.
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		synctest.Test(t, func(t *testing.T) {
			fx := newFixture()
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string { return fx.step(t, d) })
		})
	})
}

func (fx *fixture) step(t *testing.T, d *datadriven.TestData) string {
	fx.out.Reset()
	var name string
	if len(d.CmdArgs) > 0 && len(d.CmdArgs[0].Vals) == 0 {
		name = d.CmdArgs[0].Key
	}
	p := fx.procs[name]

	switch d.Cmd {
	case "process":
		fx.procs[name] = fx.newProcess(t, d)
	case "acquire":
		c, err := p.lease.Acquire(t.Context(), d.HasArg("at-start"))
		fx.printf("%+v %s", c, formatError(err))
	case "recover":
		var err error
		p.pos, err = p.ledger.Recover(t.Context(), fx.start(d.HasArg("latest")))
		fx.printf("k=%d at=%s redo=%v %s", p.pos.K, formatMicros(p.pos.At), p.pos.Redo != nil, formatError(err))
	case "window", "redo":
		fx.printf("%s", formatError(p.runWindow(t, d)))
	case "refresh":
		var leases []*commit.Lease
		for _, a := range d.CmdArgs {
			leases = append(leases, fx.procs[a.Key].lease)
		}
		lost, err := commit.Refresh(t.Context(), fx.kv, leases)
		fx.printf("lost=%d %s", len(lost), formatError(err))
	case "release":
		left, err := commit.Release(t.Context(), fx.kv, []*commit.Lease{p.lease})
		fx.printf("left=%d %s", left, formatError(err))
	case "check":
		fx.printf("%s", formatError(p.lease.Check()))
	default:
		fx.arrange(t, d, name)
	}
	return fx.out.String()
}

// arrange runs the commands that prepare a situation.
func (fx *fixture) arrange(t *testing.T, d *datadriven.TestData, name string) {
	switch d.Cmd {
	case "advance":
		dur, err := time.ParseDuration(name)
		if err != nil {
			t.Fatal(err)
		}
		<-time.After(dur)
	case "safe":
		fx.safe = parseMicros(t, name)
	case "now":
		fx.printf("%s", time.Now().UTC().Format(time.TimeOnly))
	case "clock":
		fx.since = time.Now()
	case "apply-lag":
		fx.applyLag = int(parseMicros(t, name))
	case "fault":
		kinds := map[string]committest.Fault{
			"unknown-applied":     committest.UnknownApplied,
			"unknown-not-applied": committest.UnknownNotApplied,
			"not-leader":          committest.NotLeader,
			"delayed":             committest.Delayed,
		}
		fx.faults = append(fx.faults, fault{name, kinds[d.CmdArgs[1].Key]})
	case "apply-delayed":
		fx.kv.ApplyDelayed()
	case "delete":
		fx.kv.Delete("s3:default:q:" + name)
	case "set":
		var ttl time.Duration
		if d.HasArg("ttl") {
			ttl = 30 * time.Second
		}
		fx.printf("@%d", fx.kv.Put("s3:default:q:"+name, d.Input, ttl))
	case "entries":
		for _, k := range fx.kv.Keys() {
			fx.printf("%s %s", k, fx.kv.Get(k).Value)
		}
		for _, k := range slices.Sorted(maps.Keys(fx.bucket)) {
			fx.printf("object %s", k)
		}
	default:
		t.Fatalf("%s: unknown command %s", d.Pos, d.Cmd)
	}
}
