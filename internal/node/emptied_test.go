package node

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/internal/testutil/rounds"
)

// newMirroredFixture returns a node that has committed a window of orders and of clicks.
func newMirroredFixture(t *testing.T) *healthFixture {
	f := newHealthFixture(t)
	f.restart(f.sink()...)
	f.mirrorMore()
	return f
}

func (f *healthFixture) mirrorMore() {
	f.t.Helper()
	f.push()
	f.awaitComplete("orders")
	f.awaitComplete("clicks")
}

// deleteObjects deletes the objects whose keys contain text.
func (f *healthFixture) deleteObjects(text string) {
	for _, key := range f.store.Keys() {
		if strings.Contains(key, text) {
			f.store.Delete(key)
		}
	}
}

func (f *healthFixture) moveTo(prefix string) {
	f.t.Helper()
	f.restart(f.sink("QUEEN_S3_PREFIX=" + prefix)...)
	waitUntil(f.t, "the node has announced its settings", func() bool {
		return strings.Contains(f.call(200, "GET", "/status", ""), `"reason":"mismatch"`)
	})
	f.call(200, "POST", protocol.MovePath, fmt.Sprintf(`{"sink":"default","mode":%q}`, protocol.MoveContinue))
}

func TestRemirrorEndsTheProblemOfAnEmptiedLake(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := newMirroredFixture(t)
	f.deleteObjects("orders")
	f.restart(f.sink()...)
	f.await(0, "lake_emptied default[orders]")
	if c, _ := f.completeness("orders"); len(c.Losses) != 1 || c.LossesAcknowledged {
		t.Errorf("before the remirror: %+v", c)
	}

	refusal := f.call(409, "DELETE", "/api/v1/resources/queues/orders", "")
	if !strings.Contains(refusal, "lake_emptied") {
		t.Errorf("the delete got %s", refusal)
	}
	f.call(200, "POST", protocol.RemirrorPath, `{"queue":"orders","sink":"default"}`)
	f.await(0, "remirror default[orders]")
	f.deleteObjects("orders")
	f.runFor(200 * time.Second) // the sink waits for late requests
	if c := f.awaitComplete("orders"); len(c.Losses) > 0 {
		t.Errorf("after the remirror: %+v", c)
	}
	f.await(0, "")

	f.moveTo("next") // the pointer no longer shows the remirror
	f.mirrorMore()
	f.await(0, "")
}

func TestEmptiedLakeStaysAProblemUntilItIsAcknowledged(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	const problem = "lake_emptied default[clicks orders]"
	f := newMirroredFixture(t)
	f.deleteObjects("")
	f.restart(f.sink()...)
	f.await(0, problem)

	f.mirrorMore()
	f.skipHours(48, f.sink()...)
	f.await(0, problem)
	f.moveTo("next")
	f.mirrorMore()
	f.call(200, "DELETE", "/api/v1/resources/queues/orders?wait=false", "")
	f.configure(200, "orders", "")
	f.skipHours(1, f.sink("QUEEN_S3_PREFIX=next")...)
	p := f.await(0, problem).Problems[0]
	if !strings.Contains(p.Advice, "`queen sink remirror clicks ") {
		t.Errorf("only clicks can be mirrored again, but the advice is: %s", p.Advice)
	}
	through := p.Through

	f.call(200, "POST", protocol.AcknowledgePath,
		fmt.Sprintf(`{"sink":"default","problem":"lake_emptied","through":%q}`, through))
	f.await(0, "")
}

func TestMissingWindowWithAnExplanationIsNoProblem(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	for name, history := range map[string]func(f *healthFixture){
		"a lifecycle rule": func(f *healthFixture) {
			f.deleteObjects("")
			f.skipHours(24, f.sink()...)
		},
		"a move, and a move back": func(f *healthFixture) {
			f.moveTo("next")
			f.mirrorMore()
			f.deleteObjects("")
			f.moveTo("queen")
		},
		"a queue that is deleted and created again": func(f *healthFixture) {
			f.call(200, "DELETE", "/api/v1/resources/queues/orders", "")
			f.deleteObjects("orders")
			f.configure(200, "orders", "")
			f.restart(f.sink()...)
		},
		"a restore": func(f *healthFixture) {
			f.restore()
			f.restart(f.sink()...)
			f.confirm(200, protocol.AnswerOriginalStopped)
		},
		"a resume": func(f *healthFixture) {
			closeNode(f.t, f.node)
			f.dir = f.t.TempDir()
			f.restart(f.sink()...)
			f.configure(200, "orders", "")
			f.configure(200, "clicks", "")
			f.await(0, "sink_unconfirmed default[]")
			f.confirm(200, protocol.AnswerOriginalStopped)
			f.await(0, "lake_ahead [clicks orders]")
			f.call(200, "POST", protocol.ResumePath, `{"acceptLoss":true}`)
			f.deleteObjects("")
			f.restart(f.sink()...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newMirroredFixture(t)
			history(f)
			f.mirrorMore() // the check precedes the commit
			f.await(0, "")
		})
	}
}

func TestEmptiedLakeOfATenantIsAProblemOfThatTenant(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	f := &releaseFixture{healthFixture: newHealthFixture(t)}
	f.startAt(f.now(), f.sink()...)
	f.writeTenants()
	f.mirrorMore() // the default tenant has a queue orders too
	f.deleteObjects("acme/")
	f.send("PUT", "/api/cp/clusters/acme/s3", f.tenantSink("acme", `,"enabled":true`))

	p := f.await(0, "lake_emptied default[orders]").Problems[0]
	if !strings.Contains(p.Advice, "remirror orders --sink default --tenant "+p.Tenant.String()) {
		t.Errorf("%+v", p)
	}
	if !strings.Contains(p.Advice, "--tenant "+p.Tenant.String()+" --problem lake_emptied --queue orders --through") {
		t.Errorf("%+v", p)
	}
	f.call(200, "POST", protocol.AcknowledgePath,
		fmt.Sprintf(`{"sink":"default","problem":"records_lost","through":%q,"tenant":%q}`, p.Through, p.Tenant))
	req := protocol.AcknowledgeRequest{Sink: "default", Problem: protocol.LossEmptied, Through: p.Through}
	for _, want := range []string{"lake_emptied default[orders]", ""} {
		body, err := json.Marshal(req)
		must(t, err)
		f.call(200, "POST", protocol.AcknowledgePath, string(body))
		f.await(time.Second, want)
		req.Tenant = p.Tenant.String()
	}
}
