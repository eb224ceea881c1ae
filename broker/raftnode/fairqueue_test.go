package raftnode

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"queen/broker/command"
	"queen/stages/record"
)

// steppedLog applies one entry each time that step is called.
type steppedLog struct {
	entries chan *steppedEntry
	applied []string // the bodies of the commands, in order
}

type steppedEntry struct {
	raft.ApplyFuture
	commands []command.Command
	done     chan struct{}
}

func (l *steppedLog) Apply(entry []byte, _ time.Duration) raft.ApplyFuture {
	commands, _ := command.Decode(entry)
	e := &steppedEntry{commands: commands, done: make(chan struct{})}
	l.entries <- e
	return e
}

func (e *steppedEntry) Error() error {
	<-e.done
	return nil
}

func (e *steppedEntry) Response() any { return applyResult{results: make([]any, len(e.commands))} }

// step reports whether an entry was in flight.
func (l *steppedLog) step() bool {
	synctest.Wait()
	select {
	case e := <-l.entries:
		for _, c := range e.commands {
			l.applied = append(l.applied, string(c.Body))
		}
		close(e.done)
		return true
	default:
		return false
	}
}

// submission describes n identical commands. Each command has name as its body.
type submission struct {
	name   string
	n      int
	tenant byte
	kind   command.Kind
	cost   int
}

func TestTenantsDoNotShareTheDeadLettersOfAnEntry(t *testing.T) {
	var q fairQueue
	for _, load := range []command.Load{
		{Tenant: record.TenantID{1}, DeadLetters: true},
		{Tenant: record.TenantID{1}, DeadLetters: true},
		{Tenant: record.TenantID{2}},
		{Tenant: record.TenantID{2}, DeadLetters: true},
	} {
		q.add(&proposal{kind: command.KindAck, load: load})
	}
	first, _ := q.take(maxGroupBytes)
	second, _ := q.take(maxGroupBytes)
	if len(first) != 3 || len(second) != 1 {
		t.Errorf("entries of %d and %d commands, want 3 and 1", len(first), len(second))
	}
}

// applyOrder queues all commands before any is applied, and returns the order in which they are
// then applied.
func applyOrder(t *testing.T, submissions ...submission) []string {
	t.Helper()
	log := &steppedLog{}
	synctest.Test(t, func(t *testing.T) {
		log.entries = make(chan *steppedEntry, 2*maxInflightEntries)
		p := newProposer(log, func() record.Micros { return 1 }, func() bool { return true })
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { p.packLoop(ctx) })
		wg.Go(p.respondLoop)

		for _, s := range submissions {
			for range s.n {
				load := command.Load{Tenant: record.TenantID{s.tenant}, Cost: s.cost}
				wg.Go(func() {
					if _, err := p.propose(ctx, &proposal{kind: s.kind, body: []byte(s.name), load: load}); err != nil {
						t.Errorf("%s: %v", s.name, err)
					}
				})
				synctest.Wait()
			}
		}

		for log.step() {
		}
		stop()
		wg.Wait()
	})
	return log.applied
}

func TestSmallPushWaitsForOneLargePushOfAnotherTenant(t *testing.T) {
	order := applyOrder(t,
		submission{name: "large", n: 40, tenant: 1, kind: command.KindPush, cost: 100_000},
		submission{name: "small", n: 1, tenant: 2, kind: command.KindPush, cost: 30})
	if len(order) != 41 || order[1] != "small" {
		t.Errorf("applied in the order %v", order)
	}
}

func TestManyCommandsOfOneTenantDelayAnotherByABoundedCost(t *testing.T) {
	const cost = 100
	order := applyOrder(t,
		submission{name: "many", n: 1000, tenant: 1, kind: command.KindPush, cost: cost},
		submission{name: "other", n: 1, tenant: 2, kind: command.KindPush, cost: cost})
	if before := slices.Index(order, "other"); before < 0 || before*cost > maxTenantCost {
		t.Errorf("%d commands were applied before that of the other tenant", before)
	}
}

func TestSeeksDoNotHoldUpPushesOfTheSameTenant(t *testing.T) {
	order := applyOrder(t,
		submission{name: "seek", n: 40, tenant: 1, kind: command.KindGroup, cost: 1 << 20},
		submission{name: "push", n: 100, tenant: 1, kind: command.KindPush, cost: 30})
	if len(order) != 140 || slices.Contains(order[102:], "push") {
		t.Errorf("applied in the order %v", order)
	}
}
