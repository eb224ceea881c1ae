package sim

import (
	"strings"
	"sync"

	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// intentLog has the intents that the sinks have stored. It lacks an intent if the outcome of its
// write stayed unknown.
type intentLog struct {
	mu       sync.Mutex
	windows  map[windowID][]typed.LakeColumn // the columns of each window's first intent
	versions map[versionID]versionIntent
}

type windowID struct {
	queue string
	k     uint64
}

type versionID struct {
	table   string // see sinkstate.TableName
	version int64
}

// versionIntent is the intent of a table version.
type versionIntent struct {
	sinkstate.TableIntent
	queue     string
	version   int64
	author    *process
	ofErasure bool // the version is a compaction, and has begun in an erasure's step for the table
	ofFill    bool // the version is a compaction, and belongs to a fill
	published bool
}

// observe notes the intents in a batch that was applied. If the batch begins or publishes a
// compaction, an ambush may strike.
func (l *intentLog) observe(sim *simulation, proc *process, ops []sinkapi.Op) {
	if proc.settings.name == secondSink {
		return
	}
	for _, op := range ops {
		if op.Kind != sinkapi.OpPut && op.Kind != sinkapi.OpPutIfAbsent {
			continue
		}

		var err error
		switch {
		case strings.HasPrefix(op.Key, sinkstate.TableKeyPrefix):
			err = l.observeTable(sim, proc, op.Value)
		case strings.HasSuffix(op.Key, ":intent"):
			err = l.observeWindow(strings.Split(op.Key, ":")[2], op.Value) // s3:SINK:QUEUE:intent
		case strings.HasSuffix(op.Key, ":committed"):
			var p sinkapi.Pointer
			p, err = sinkapi.ParsePointer(op.Value)
			if !p.Rewound() {
				sim.lakes.noteCommit(strings.Split(op.Key, ":")[2], p.K)
			}
		}
		if err != nil {
			sim.fail("node %d wrote %s: %v", proc.machine.id, op.Key, err)
		}
	}
}

func (l *intentLog) observeWindow(queue string, value []byte) error {
	in, err := sinkapi.ParseIntent(value)
	l.mu.Lock()
	defer l.mu.Unlock()
	id := windowID{queue: queue, k: in.K}
	if _, known := l.windows[id]; !known {
		l.windows[id] = in.Columns
	}
	return err
}

func (l *intentLog) observeTable(sim *simulation, proc *process, value []byte) error {
	table, err := sinkstate.ParseTable(value)
	id := versionID{table: sinkstate.TableName(table.Queue), version: table.LastVersion}

	l.mu.Lock()
	in, known := l.versions[id]
	begins := !known && table.Intent != nil
	publishes := known && !in.published && table.Published.Version == id.version
	if begins {
		in = versionIntent{TableIntent: *table.Intent, queue: table.Queue, version: id.version, author: proc}
		in.ofErasure = in.Compact && proc.erasureOf(table.Queue).Step == sinkstate.EraseFromTable
		in.ofFill = in.Compact && !in.ofErasure && table.Fill.Running()
	}
	if begins || publishes {
		in.published = publishes
		l.versions[id] = in
	}
	l.mu.Unlock()

	switch {
	case in.Compact && begins:
		sim.count("compaction begun")
		sim.ambushes.reach(atIntent, in)
	case in.Compact && publishes:
		switch {
		case in.ofErasure:
			sim.count("erasure: version published")
		case in.ofFill:
			sim.count(fillPublished)
		default:
			sim.count(compactionPublished)
		}
		proc.awaitingHint.Store(&in)
		sim.ambushes.reach(atEntry, in)
	}
	return err
}

func (l *intentLog) columnsOf(queue string, k uint64) (columns []typed.LakeColumn, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	columns, known = l.windows[windowID{queue: queue, k: k}]
	return columns, known
}

func (l *intentLog) find(table string, version int64) (in versionIntent, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	in, known = l.versions[versionID{table: table, version: version}]
	return in, known
}
