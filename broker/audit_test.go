package broker

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/internal/testutil/crashdisk"
)

// processRun holds the storage of one process run, between two crashes.
type processRun struct {
	fs   *crashdisk.FS
	segs *segment.Store
	*state.State
	pendingRemovals []segment.Gone
}

// retentionAudit drives a state machine without raft, and tracks whether model sinks account for
// every record.
type retentionAudit struct {
	t             *testing.T
	rng           *rand.Rand
	run           *processRun
	entries       [][]byte
	now           record.Micros
	next          uint64
	sinks         []*modelSink
	pushed        map[*modelSink]map[recordKey]int // the records that each sink must account for
	lost, objects int
}

func newRetentionAudit(t *testing.T, seed uint64) *retentionAudit {
	a := &retentionAudit{
		t: t, rng: rand.New(rand.NewPCG(seed, 77)), now: 1_000_000_000, pushed: make(map[*modelSink]map[recordKey]int),
	}
	for _, queue := range []string{"q0", "q1/ü"} {
		for _, sink := range []string{"default", "other"} {
			l := &modelSink{sink: sink, queue: queue, committed: make(map[recordKey]int)}
			a.sinks, a.pushed[l] = append(a.sinks, l), make(map[recordKey]int)
		}
	}
	a.open(crashdisk.New())
	clusterID := [16]byte{1, 2, 3}
	a.apply(command.KindFound, clusterID[:])
	return a
}

func (a *retentionAudit) open(fs *crashdisk.FS) {
	segs, err := segment.Open(segment.Options{FS: fs, Dir: "segments", SealBytes: 2048, Generation: a.rng.Uint32()})
	if err != nil {
		a.t.Fatal(err)
	}
	s, err := state.Open(state.Options{FS: fs, Dir: "state", Segments: segs, Fatal: func(err error) {
		a.t.Errorf("fatal: %v", err)
	}})
	if err != nil {
		a.t.Fatal(err)
	}
	a.run = &processRun{fs: fs, segs: segs, State: s}
	for i := s.Applied(); i < uint64(len(a.entries)); i++ {
		if _, err := s.Apply(i+1, a.entries[i]); err != nil {
			a.t.Fatal(err)
		}
	}
}

func (l *processRun) close() {
	_ = l.Close()
	_ = l.segs.Close()
}

// crash ends the process. The disk keeps some of the unsynced data.
func (a *retentionAudit) crash() {
	// Pebble's background work affects how many random numbers the disk draws, so the disk gets its
	// own generator. This keeps the steps of a seed reproducible.
	diskRNG := rand.New(rand.NewPCG(a.rng.Uint64(), 77))
	fs := a.run.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 50, 100}[a.rng.IntN(3)], RNG: diskRNG})
	a.run.close()
	a.open(fs)
}

func (a *retentionAudit) apply(kind command.Kind, body []byte) any {
	e := command.AppendCommand(command.AppendEntry(nil), command.Command{Kind: kind, Time: a.now, Body: body})
	a.entries = append(a.entries, e)
	results, err := a.run.Apply(uint64(len(a.entries)), e)
	if err != nil {
		a.t.Fatal(err)
	}
	switch r := results[0].(type) {
	case state.Retained:
		a.countReportedLoss(r)
	case *state.Deleted:
		a.countReportedLoss(r.Retained)
	}
	return results[0]
}

func (a *retentionAudit) countReportedLoss(removed state.Retained) {
	for _, q := range removed {
		for _, lost := range q.Lost {
			for _, l := range a.sinks {
				if l.queue == q.Queue && l.sink == lost.Sink {
					l.reportedLost += lost.Records
				}
			}
		}
	}
}

func (a *retentionAudit) tenant() [16]byte {
	id, err := parseTenantID(record.DefaultTenant)
	if err != nil {
		a.t.Fatal(err)
	}
	return id
}

func (a *retentionAudit) log() *tenantLog {
	return &tenantLog{state: a.run.State, segments: a.run.segs, tenant: a.tenant()}
}

func (a *retentionAudit) find(sink, name string) (sinkapi.QueueInfo, bool) {
	return (&tenantQueues{state: a.run.State, tenant: a.tenant(), sink: sink}).Find(name)
}
