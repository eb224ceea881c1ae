package sim

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"queen/broker/protocol"
	"queen/stages/record"
)

// The faults in faults.go begin at random times. A compaction takes milliseconds, so those faults
// would hardly ever hit one. An ambush is a fault that waits until a sink reaches a given step.
// Only runs with tables have ambushes.

// step is a write of a sink. An ambush strikes when a KV batch has been applied, or when the bucket
// has received a PUT. The bucket executes that PUT after the ambush, even if the sender is gone.
type step string

const (
	atWindowObject step = "a window's object"

	// The steps of a compaction, in order.
	atIntent            step = "a compaction's intent"
	atCompactedFile     step = "a compacted file"
	atCompactedManifest step = "a compaction's JSON file"
	atManifest          step = "a compaction's manifest file"
	atList              step = "a compaction's manifest list"
	atMetadata          step = "a compaction's metadata file"
	atEntry             step = "a compaction's KV entry"
	atHint              step = "a compaction's hint"
)

var compactionSteps = []step{
	atIntent, atCompactedFile, atCompactedManifest, atManifest, atList, atMetadata, atEntry, atHint,
}

// The situations that the fixed seeds must reach, besides a crash at each step of a compaction.
const (
	columnBeforeRedo     = "window redone after a column was added"
	columnRetyped        = "column with a new type under an old name"
	secondColumnAdded    = "automatic column for a field that has changed its type"
	columnsFull          = "window with a full list of columns"
	mismatchCounted      = "mismatches"
	compactionPublished  = "compaction published"
	compactionAbandoned  = "compaction abandoned after its metadata file"
	compactedWithColumns = "compacted file with typed columns"
	latePut              = "late PUT of a compaction"
	lostResponse         = "lost response in a compaction"
	takeover             = "takeover during a compaction"
	concurrentDrop       = "drop during a compaction"
	snapshotExpired      = "snapshot expired"
	snapshotKept         = "snapshot kept because of its age"
)

func crashAt(s step) string { return "crash after " + string(s) }

// ambush is one fault that waits for a step.
type ambush struct {
	situation string // counted when the ambush has succeeded
	step      step
	inFill    bool // the step must belong to a fill; otherwise it must not
	notBefore time.Time
	rand      generator
	// strike reports whether the situation has come about. If not, the ambush waits again. For a
	// window, only the queue and the author of the intent are set.
	strike func(g generator, in versionIntent) bool
}

// ambushes holds the ambushes of a run.
type ambushes struct {
	sim     *simulation
	running sync.WaitGroup

	mu      sync.Mutex
	waiting []ambush
	stopped bool
	// interrupted has the keys of the window objects whose sender crashed after a column was added.
	interrupted map[string]time.Time
}

// lay sets up the crashes of compactions, each other fault at one random step, and a crash in a
// window.
func (a *ambushes) lay() {
	g := a.sim.newGenerator(ambushStream, 0)
	puts := []step{atCompactedFile, atCompactedManifest, atManifest, atList, atMetadata, atHint}
	waiting := []ambush{
		{situation: lostResponse, step: pick(g, puts...), strike: a.loseResponse},
		{situation: latePut, step: pick(g, puts...), strike: a.crashAndDelay},
		{situation: takeover, step: pick(g, puts[:len(puts)-1]...), strike: a.stallUntilTakeover},
		{situation: concurrentDrop, step: pick(g, puts...), strike: a.drop},
		{
			situation: "column added before a crash",
			step:      atWindowObject,
			notBefore: time.Now().Add(a.sim.setup.firstOutage + g.duration(0, faultTime/2)),
			strike:    a.addColumnAndCrash,
		},
	}

	// Restarts are the expensive part of a run, so each run leaves out a third of the steps. The
	// seeds 1, 3 and 5 together crash twice at each step.
	for i, s := range compactionSteps {
		if (uint64(i)+a.sim.seed)%3 != 0 {
			waiting = append(waiting, ambush{situation: crashAt(s), step: s, strike: a.crash})
		}
	}
	for range 2 {
		crash := ambush{situation: crashInFill, step: pick(g, compactionSteps...), inFill: true, strike: a.crash}
		waiting = append(waiting, crash)
	}
	unpublished := puts[:len(puts)-1]
	waiting = append(waiting,
		ambush{situation: takeoverInFill, step: pick(g, unpublished...), inFill: true, strike: a.stallUntilTakeover},
		ambush{situation: cancelInFill, step: pick(g, unpublished...), inFill: true, strike: a.cancelFill},
		ambush{situation: dropInFill, step: pick(g, unpublished...), inFill: true, strike: a.drop})

	for i := range waiting {
		waiting[i].rand = g.split()
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting = waiting
}

// add adds an ambush to those that wait.
func (a *ambushes) add(w ambush) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting = append(a.waiting, w)
}

// stop removes the ambushes, and waits until the nodes that they have crashed are running again.
func (a *ambushes) stop() {
	a.mu.Lock()
	a.stopped = true
	a.mu.Unlock()
	a.running.Wait()
}

// reach runs the first ambush that waits for a step, and reports whether the ambush has succeeded.
func (a *ambushes) reach(s step, in versionIntent) (succeeded bool) {
	a.mu.Lock()
	i := slices.IndexFunc(a.waiting, func(w ambush) bool {
		return w.step == s && w.inFill == in.ofFill && !time.Now().Before(w.notBefore)
	})
	if i < 0 || a.stopped || in.author.poweredOff.Load() {
		a.mu.Unlock()
		return false
	}
	chosen := a.waiting[i]
	a.waiting = slices.Delete(a.waiting, i, i+1)
	a.running.Add(1)
	a.mu.Unlock()
	defer a.running.Done()

	a.sim.faultLog.printf("ambush: %s, on node %d, at %s, queue %s, version %d",
		chosen.situation, in.author.machine.id, s, in.queue, in.version)
	if chosen.strike(chosen.rand, in) {
		a.sim.count(chosen.situation)
		return true
	}
	a.add(chosen)
	return false
}

var (
	windowObjectKey = regexp.MustCompile(`^[^/]+/tenant=[^/]+/queue=(q\d)/.*\.parquet$`)
	// tableFileKey captures the table, the start of the file's name, the version and the suffix.
	tableFileKey = regexp.MustCompile(`/(\w+)/(?:metadata/|data/\d+-\d+-\d+)(-|m-|snap-|v)(\d+)[-\w]*\.([.\w]+)$`)
	// tableFileSteps has the steps by the start and the suffix of a file's name.
	tableFileSteps = map[string]step{
		"-pq": atCompactedFile, "-json": atCompactedManifest,
		"m-avro": atManifest, "snap-avro": atList, "vmetadata.json": atMetadata,
	}
)

// onRequest is called by the bucket between receiving a request and executing it.
func (a *ambushes) onRequest(r *http.Request) {
	if r.Method != http.MethodPut || !a.sim.hasTables() {
		return
	}

	current := a.sim.lake()
	key, inLake := strings.CutPrefix(r.URL.Path, "/"+current.bucket+"/")
	if !inLake || !strings.HasPrefix(key, current.prefix+"/") {
		return
	}

	if match := tableFileKey.FindStringSubmatch(key); match != nil {
		version, _ := strconv.ParseInt(match[3], 10, 64) // the pattern has only digits
		in, _ := a.sim.intents.find(match[1], version)
		if in.Compact {
			a.reach(tableFileSteps[match[2]+match[4]], in)
		}
		return
	}

	sender := a.sim.sendingMachine(r.Header).running()
	if sender == nil {
		return
	}
	in := sender.awaitingHint.Load()
	if in != nil && key == current.hintKey(in.queue) && sender.awaitingHint.CompareAndSwap(in, nil) {
		a.reach(atHint, *in)
	}

	match := windowObjectKey.FindStringSubmatch(key)
	if match != nil && a.reach(atWindowObject, versionIntent{queue: match[1], author: sender}) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.interrupted[current.bucket+"/"+key] = time.Now()
	}
}

// senderOf returns the access key of a request to the bucket.
func senderOf(header http.Header) string {
	_, credential, _ := strings.Cut(header.Get("Authorization"), "Credential=")
	accessKey, _, _ := strings.Cut(credential, "/")
	return accessKey
}

// sendingMachine returns the machine that has sent a request to the bucket.
func (sim *simulation) sendingMachine(header http.Header) *machine {
	id, _ := strconv.Atoi(strings.TrimPrefix(senderOf(header), "node-")) // see sinkConfig
	return sim.machines[id-1]
}

// crash cuts the power at once, and starts the node again in the background.
func (a *ambushes) crash(g generator, in versionIntent) bool {
	proc := in.author
	m := proc.machine
	if !m.lifecycle.TryAcquire(1) {
		return false // another fault is stopping the node
	}
	if m.running() != proc {
		m.lifecycle.Release(1)
		return false
	}

	proc.crashRand = g.split()
	proc.cutPower()
	restart := g.split()
	a.running.Go(func() {
		defer m.lifecycle.Release(1)
		m.crash(restart, 0)
		time.Sleep(restart.duration(0, 2*time.Second))
		m.start()
	})
	return true
}

// crashAndDelay makes a PUT take effect when the table has long had another publisher.
func (a *ambushes) crashAndDelay(g generator, in versionIntent) bool {
	if !a.crash(g, in) {
		return false
	}
	time.Sleep(g.duration(10*time.Second, 30*time.Second))
	return true
}

func (a *ambushes) loseResponse(_ generator, in versionIntent) bool {
	in.author.closeBucketConns()
	return true
}

// stallUntilTakeover stalls the sink, and reports whether another node has abandoned the compaction
// meanwhile.
func (a *ambushes) stallUntilTakeover(_ generator, in versionIntent) bool {
	in.author.stall(9 * time.Second)
	entry := a.sim.tableEntry(in.author.machine, in.queue)
	return entry.LastVersion > in.version || (entry.LastVersion == in.version && entry.Intent == nil)
}

// drop asks a random node to drop the day that is being compacted.
func (a *ambushes) drop(_ generator, in versionIntent) bool {
	time.Sleep(100 * time.Millisecond)
	proc := a.sim.anyNode()
	if proc == nil || proc.sink == nil || proc.settings.name == secondSink {
		return false
	}

	ctx, cancel := context.WithTimeout(proc.ctx, 20*time.Second)
	defer cancel()
	request := protocol.DropRequest{Queue: in.queue, Before: secondDay}
	response, err := proc.sink.DropDays(ctx, record.DefaultTenant, request)
	if err != nil || response.Tables[0].Error != "" || proc.poweredOff.Load() {
		return false
	}

	a.sim.history.update(in.queue, func(q *queueHistory) { q.dropped = true })
	return true
}

func (a *ambushes) cancelFill(_ generator, in versionIntent) bool {
	return a.sim.fills.cancel(in.queue)
}

func (a *ambushes) addColumnAndCrash(g generator, in versionIntent) bool {
	return a.sim.history.addColumn(g, in.queue) && a.crash(g, in)
}

// countRedoneWindows counts the interrupted objects that were sent again. The ambushes must have
// stopped.
func (a *ambushes) countRedoneWindows() {
	for _, r := range a.sim.s3.Requests() {
		crashed, found := a.interrupted[r.Key]
		if found && r.Op == "put" && r.Arrived.After(crashed) {
			a.sim.count(columnBeforeRedo)
			delete(a.interrupted, r.Key)
		}
	}
}
