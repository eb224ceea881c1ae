// Package roster lets an empty cluster continue from its lake (docs/recovery.md).
//
// The lake contains the records of a queue with a history, but not its options, partitions and Kafka groups.
// So the cluster keeps those in one more object, the roster (format.go, build.go). A new cluster creates the
// queues from it (parse.go, load.go, broker/state/continue.go). The roster also has the protections of all
// queue names, so that running clients cannot create a queue again without them (protections.go).
//
// A new cluster cannot tell whether the original still runs. So the roster also names the cluster that has
// written it, and the clusters that this one has replaced. Keeper.sync applies these rules:
//
//  1. A cluster that finds another cluster's roster becomes unconfirmed, unless it has written a window or
//     a roster. Then it only warns, so that a stray object cannot stop it.
//  2. An unconfirmed cluster loads the roster, and writes nothing. A queue is loaded only once.
//  3. After its confirmation, a cluster loads the queues that it still lacks, and replaces the roster before it
//     writes a window. Keeper.Identify refuses the confirmation while the original is writing its roster.
//  4. A cluster that the roster lists as replaced becomes unconfirmed.
//  5. No cluster overwrites a roster that it cannot read, or that of a cluster which it has not replaced.
//
// Each step can be repeated, and several nodes may take it at once.
//
// Tests: rules_test.go, and go test ./internal/node -run 'Roster|Continue'
package roster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"queen/broker"
	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/base/retry"
	"queen/internal/config"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

const (
	// startTimeout is how long a start or a confirmation waits for the roster.
	startTimeout = 5 * time.Second
	// requestTimeout limits any other request for the roster, and commandTimeout limits a command.
	requestTimeout = 30 * time.Second
	commandTimeout = 10 * time.Second
	// maxInterval is the time between two rewrites. It leaves room for a retry within a minute.
	maxInterval = 45 * time.Second
	// retryInterval takes its place after a failure.
	retryInterval = 5 * time.Second
	// pollInterval is how soon a queue's new options or its deletion cause a rewrite.
	pollInterval = time.Second
	// quietPeriod is how long the original must not have written its roster before it counts as stopped.
	quietPeriod = 2 * maxInterval
	// heartbeatAge is the age from which a sync rewrites an unchanged roster, to show that the cluster still runs.
	heartbeatAge = maxInterval / 2
)

// Options configures a Keeper. All fields are required.
type Options struct {
	Broker *broker.Broker   // must be open
	Sink   *config.Sink     // of the default tenant
	Client *s3client.Client // for the sink's bucket
	Log    zerolog.Logger
}

// Keeper reads and writes the roster for one node. It is safe for concurrent use.
type Keeper struct {
	opts  Options
	state *state.State

	hasLooked atomic.Bool // this process has read the roster and acted on it, or has found that there is none
	isSinkUp  atomic.Bool // the sink has reached the bucket
	problem   atomic.Pointer[string]
	wait      atomic.Pointer[Wait] // nil unless Load has returned ErrWaiting

	omitted atomic.Pointer[Omissions] // as in this cluster's roster, when this node last read or wrote it
}

// Omissions is what does not fit into a roster.
type Omissions struct {
	Groups      []string // the sorted names of the queues whose Kafka groups are left out
	Protections int      // how many protected names are left out
}

func (r *roster) omissions() *Omissions {
	return &Omissions{Groups: r.WithoutGroups, Protections: r.OmittedProtections}
}

// New returns a Keeper. It sends no request.
func New(opts Options) *Keeper {
	k := &Keeper{opts: opts, state: opts.Broker.State()}
	k.problem.Store(new(""))
	k.omitted.Store(&Omissions{})
	return k
}

func (k *Keeper) key() string { return Key(k.opts.Sink.Prefix, k.opts.Sink.Name) }

// Problem returns why this node has last failed to read or write the roster, or "".
func (k *Keeper) Problem() string { return *k.problem.Load() }

// Omissions returns what does not fit into this cluster's roster. The caller must not change the list.
func (k *Keeper) Omissions() Omissions { return *k.omitted.Load() }

// view is what the state says about the cluster at one moment.
type view struct {
	self         string
	recovery     state.Recovery
	isTakingOver bool
	isEmpty      bool // the default tenant has no queue
	hasQueues    bool // of any tenant
	// lake is where the sink is registered. It is zero if this node's settings name another place.
	lake sinkapi.Location
	// isNewEndpoint means that this node names that lake with an endpoint that no sink has checked. A sink does so
	// only after the confirmation, so until then the roster itself has to show that the store is the right one.
	isNewEndpoint bool

	queues  []*state.QueueConfig // those that have a history or are loading
	loading []string
	// watched has the queues whose options can change the roster: also those that set or end a protection.
	watched []*state.QueueConfig
}

func (k *Keeper) view() (v view, _ error) {
	err := k.state.Read(func(rd *state.Reader) error {
		all := rd.Queues(record.DefaultTenant)
		v = view{
			self:         rd.RosterName(),
			recovery:     k.state.Recovery(),
			isTakingOver: rd.IsTakingOver(),
			isEmpty:      len(all) == 0,
			hasQueues:    rd.Counts().Queues > 0,
		}
		for _, q := range all {
			if q.Loading != "" {
				v.loading = append(v.loading, q.Name)
			}
			if q.Loading != "" || q.HasHistory() {
				v.queues = append(v.queues, q)
			}
			if q.Loading != "" || q.HasHistory() || decidesProtection(q) {
				v.watched = append(v.watched, q)
			}
		}

		cfg := k.opts.Sink
		registered, err := rd.Registrations(record.DefaultTenant)
		sink, _ := registered.Find(cfg.Name)
		own := sinkapi.NewLocation(cfg.Endpoint, cfg.Bucket, cfg.Prefix)
		isAccepted := sink.Accepts(cfg.Name, own)
		v.isNewEndpoint = !isAccepted && sink.Lake == own.Lake && v.recovery.Unconfirmed()
		if isAccepted || v.isNewEndpoint {
			v.lake = sink.Location()
		}
		return err
	})
	return v, err
}

// takesPart reports whether the cluster has or had a queue with a history.
func (v view) takesPart() bool { return len(v.queues) > 0 || len(v.recovery.Lineage) > 0 }

// knows reports whether a cluster is this one, or one that it replaces once it is confirmed.
func (v view) knows(cluster string) bool {
	return cluster == v.self || slices.Contains(v.recovery.Lineage, cluster)
}

// checkStore returns errOtherStore if a new endpoint serves another roster than this cluster can expect. Another
// store may have a bucket with the same name, and even a cluster that must not be replaced.
func (k *Keeper) checkStore(v view, stored *roster) error {
	isRelated := v.knows(stored.Cluster) || slices.ContainsFunc(stored.Replaced, v.knows)
	isRightlyAbsent := stored.Format == 0 && len(v.recovery.Lineage) == 0
	if !v.isNewEndpoint || isRelated || isRightlyAbsent {
		return nil
	}
	return fmt.Errorf("%s at %s %w: check QUEEN_S3_ENDPOINT, which was %s",
		k.key(), k.opts.Sink.Endpoint, errOtherStore, v.lake.Endpoint)
}

// Load loads the roster into an empty or unconfirmed cluster. A node calls it after it has registered its sink,
// and before it is ready. If the roster cannot be read within five seconds, Load leaves it to Run and Sync. So an
// error means that the log has failed, unless it is ErrWaiting (wait.go).
func (k *Keeper) Load(ctx context.Context) error {
	v, err := k.view()
	if err != nil {
		return err
	}
	if !k.mustWait(v) {
		k.stopWaiting()
	}
	if !v.isEmpty && !v.recovery.Unconfirmed() {
		return nil
	}

	if v.recovery.Began == 0 {
		if err := k.record(ctx, v, command.RosterSought, []string{v.self}); err != nil {
			return err
		}
	}
	if k.mustWait(v) {
		return k.loadOrWait(ctx, v)
	}

	stored := k.readBriefly(ctx, v)
	if stored == nil {
		return ctx.Err()
	}
	if _, err = k.adopt(ctx, stored); errors.Is(err, errOldVersion) { // Run and Sync repeat the load, and report it
		return nil
	}
	return err
}

// Identify lets an unconfirmed cluster learn which cluster it is about to replace. Call it before the
// confirmation. If the bucket does not answer, and later shows an unknown cluster, the operator is asked again.
// Identify returns a sinkstate.Refusal if the roster shows that the original still runs.
func (k *Keeper) Identify(ctx context.Context) error {
	v, err := k.view()
	if err != nil || !v.recovery.Unconfirmed() {
		return err
	}
	if err := k.checkOtherLakes(ctx); err != nil {
		return err
	}

	stored := k.readBriefly(ctx, v)
	if stored == nil {
		return nil
	}
	if v, err = k.compare(ctx, stored); err != nil { // also brings the log clock up to date
		return err
	}
	return v.checkStopped(stored, k.state.Now())
}

// checkOtherLakes looks for a running original in each lake that a sink is bound to, unless this
// node's settings name that sink and lake. The confirmation covers those lakes too: a staging cluster
// that is confirmed with another prefix replaces production as soon as its prefix is changed back.
//
// The rosters are read at this node's endpoint, so that its credentials go to no other host. Nothing
// is loaded or recorded from them.
func (k *Keeper) checkOtherLakes(ctx context.Context) error {
	registered, err := k.state.Registrations(record.DefaultTenant)
	if err != nil {
		return err
	}
	reading, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	for _, sink := range registered {
		cfg := *k.opts.Sink
		cfg.Name = sink.Name
		cfg.Bucket, cfg.Prefix = sink.Location().Split()
		if cfg.Bucket == k.opts.Sink.Bucket && Key(cfg.Prefix, cfg.Name) == k.key() {
			continue
		}

		client := k.opts.Client.ForBucket(cfg.Bucket)
		bound := New(Options{Broker: k.opts.Broker, Sink: &cfg, Client: client, Log: k.opts.Log})
		v, err := bound.view()
		if err != nil {
			return err
		}
		stored := bound.readBriefly(reading, v)
		if stored == nil {
			continue
		}

		if _, err := k.submit(ctx, command.KindTick, nil); err != nil { // brings the log clock up to date
			return err
		}
		if err := v.checkStopped(stored, k.state.Now()); err != nil {
			return sinkstate.Refusef("%v. Sink %q is still bound to the original's lake %s, whatever this "+
				"node's settings say", err, sink.Name, sink.Lake)
		}
	}
	return nil
}

// checkStopped refuses a confirmation if another cluster has written the roster recently, and after this one began.
// It compares the log clocks of two clusters. If they differ, it may miss a running original, or refuse without
// need for one quietPeriod.
func (v view) checkStopped(stored *roster, now record.Micros) error {
	began := v.recovery.Began
	if began == 0 || v.recovery.Cause == state.CauseReplaced { // a replaced cluster begins again when it learns that
		began = v.recovery.At
	}
	age := now.Sub(stored.At)
	if !v.recovery.Unconfirmed() || stored.Cluster == v.self || stored.At <= began || age < 0 || age >= quietPeriod {
		return nil
	}

	wait := (quietPeriod - age + time.Second - 1).Truncate(time.Second)
	return sinkstate.Refusef("nothing was changed, because the original seems to be running: it wrote its roster "+
		"%d s ago, at %s, after this cluster began. If this cluster is a copy, confirm it with --copy. Otherwise "+
		"stop all nodes of the original, and try again in %d s",
		age/time.Second, stored.At.ISO(), wait/time.Second)
}

// readBriefly returns nil if the roster cannot be read within startTimeout, or is not in the right store.
func (k *Keeper) readBriefly(ctx context.Context, v view) *roster {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for v.lake.Lake != "" {
		stored, err := k.read(ctx)
		if err == nil && k.checkStore(v, stored) != nil {
			return nil
		}
		if err == nil || isPermanent(err) || retry.Sleep(ctx, startTimeout/20) != nil {
			return stored
		}
	}
	return nil
}

// Sync brings the roster up to date. It returns an error if the sink must not write to the bucket yet, which
// may be sinkstate.ErrUnconfirmed. Problem reports the other failures.
func (k *Keeper) Sync(ctx context.Context) error {
	k.isSinkUp.Store(true)
	if v, _ := k.view(); !v.takesPart() {
		if hasMirrored, _ := k.state.HasMirrored(); hasMirrored { // no roster can stop this cluster; Run looks
			return nil
		}
	}

	mayMirror, err := k.sync(ctx, true)
	k.report(ctx, err)
	if mayMirror {
		return nil
	}
	return err
}

// Run keeps the roster up to date, and repeats failed loads, until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	var synced view
	waited := maxInterval
	for retry.Sleep(ctx, pollInterval) == nil {
		waited += pollInterval
		v, err := k.view()
		if err != nil || !k.isDue(v, synced, waited) {
			continue
		}

		_, err = k.sync(ctx, k.opts.Broker.Node().Status().Ready)
		k.report(ctx, err)
		synced = v
		waited = 0
	}
}

func (k *Keeper) interval() time.Duration {
	return min(max(k.opts.Sink.MaxWindow, pollInterval), maxInterval)
}

// isDue reports whether Run has to sync. synced is the view of its last sync.
func (k *Keeper) isDue(v, synced view, waited time.Duration) bool {
	mayRetry := waited >= min(retryInterval, k.interval())
	sameOptions := func(a, b *state.QueueConfig) bool { return a.Version == b.Version }
	switch {
	case len(v.loading) > 0 || k.Problem() != "":
		return mayRetry
	case v.recovery.Unconfirmed():
		return mayRetry && !k.hasLooked.Load()
	case !k.isSinkUp.Load(): // the sink will call Sync
		return false
	case !v.takesPart():
		return waited >= maxInterval && !k.hasLooked.Load()
	}
	return waited >= k.interval() || !slices.EqualFunc(v.watched, synced.watched, sameOptions)
}

// sync reads the roster, and applies the rules of the package comment. Unless isWriter is set, it leaves the
// rewrite to the leader for two intervals. The leader may lack a sink, or the way to the bucket.
func (k *Keeper) sync(ctx context.Context, isWriter bool) (mayMirror bool, _ error) {
	v, err := k.view()
	if err != nil || v.lake.Lake == "" { // the sink reports its settings
		return err == nil, err
	}
	stored, err := k.read(ctx)
	if err != nil {
		mustReplace := v.isTakingOver && len(v.queues) > 0
		return isPermanent(err) && !mustReplace, err
	}
	if err := k.checkStore(v, stored); err != nil {
		return false, err
	}

	if v, err = k.adopt(ctx, stored); err != nil {
		return false, err
	}
	switch isOurs := v.knows(stored.Cluster); {
	case v.recovery.CheckConfirmed() != nil:
		return false, v.recovery.CheckConfirmed()
	case !isOurs && len(stored.Queues) > 0:
		return true, fmt.Errorf("%s %w, and lists %d queue(s). If that cluster runs, give one of the two another "+
			"QUEEN_S3_PREFIX. If nobody needs those queues, delete the object. If this cluster was meant to continue "+
			"them, save its data, which the next step discards, and start all nodes again on empty directories",
			k.key(), errForeign, len(stored.Queues))
	case !isOurs && len(v.queues) == 0:
		return true, nil
	case !isWriter && stored.Cluster == v.self && k.state.Now().Sub(stored.At).Abs() < 2*k.interval():
		k.omitted.Store(stored.omissions())
		return true, nil
	}

	err = k.write(ctx, v, stored)
	return err == nil || !v.isTakingOver, err
}

// adopt compares the roster with the state, and loads the queues that are due. An unconfirmed cluster does not
// follow a running original, so each of its nodes loads the whole roster only once.
func (k *Keeper) adopt(ctx context.Context, stored *roster) (view, error) {
	v, err := k.compare(ctx, stored)
	if err != nil {
		return v, err
	}

	// The protections come first, because another node may already accept pushes. If they cannot be loaded yet,
	// the queues still must not begin again at offset 0.
	protectErr := k.loadProtections(ctx, v, stored)
	if protectErr != nil && !errors.Is(protectErr, errOldVersion) {
		return v, protectErr
	}

	queues := slices.DeleteFunc(v.loading, func(name string) bool { return stored.Queues[name] == nil })
	if v.isTakingOver && stored.Cluster != v.self && (!k.hasLooked.Load() || !v.recovery.Unconfirmed()) {
		queues = slices.Sorted(maps.Keys(stored.Queues))
	}
	if v.knows(stored.Cluster) {
		if err := k.load(ctx, v, stored, queues); err != nil {
			return v, fmt.Errorf("load the queues of %s: %w", k.key(), err)
		}
	}
	if protectErr != nil {
		return v, protectErr
	}
	k.hasLooked.Store(true)
	return k.view()
}

// compare makes the cluster unconfirmed if the roster requires it, and returns the current view.
func (k *Keeper) compare(ctx context.Context, stored *roster) (view, error) {
	// A node that is cut off must not act on an old state.
	if _, err := k.submit(ctx, command.KindTick, nil); err != nil {
		return view{}, err
	}
	v, err := k.view()
	event := command.RosterFound
	switch {
	case err != nil:
		return v, err
	case slices.Contains(stored.Replaced, v.self) && stored.Cluster != v.self:
		event = command.RosterReplaced
	case v.knows(stored.Cluster) || len(stored.Queues) == 0:
		return v, nil
	case slices.Contains(v.recovery.Lineage, v.self):
		return v, nil
	case !v.recovery.Unconfirmed():
		if hasMirrored, err := k.state.HasMirrored(); hasMirrored || err != nil {
			return v, err
		}
	}

	k.hasLooked.Store(false)
	if err := k.record(ctx, v, event, append(slices.Clone(stored.Replaced), stored.Cluster)); err != nil {
		return v, err
	}
	k.opts.Log.Warn().Str("key", k.key()).Str("written", stored.At.ISO()).Int("queues", len(stored.Queues)).
		Bool("replaces_this_cluster", event == command.RosterReplaced).
		Msg("found the roster of another cluster, so this cluster is unconfirmed: see `queen status`")
	return k.view()
}

func (k *Keeper) record(ctx context.Context, v view, event command.RosterEvent, clusters []string) error {
	c := command.Roster{Event: event, Self: v.self, Lake: v.lake.Lake, Clusters: clusters}
	_, err := k.submit(ctx, command.KindRoster, c.Append(nil))
	return err
}

func (k *Keeper) submit(ctx context.Context, kind command.Kind, body []byte) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return k.opts.Broker.Propose(ctx, kind, body)
}

var (
	errInvalid = errors.New("is not a valid roster")
	errForeign = errors.New("belongs to another cluster")

	errOtherStore = errors.New("is missing or belongs to an unknown cluster, so this may be another store")
)

// isPermanent reports whether repeating a read at once would not help.
func isPermanent(err error) bool { return errors.Is(err, errInvalid) || s3client.IsRejected(err) }

// read returns the stored roster, or an empty one if the bucket contains none. A 403 is an error, although a
// store also sends it for a missing object.
func (k *Keeper) read(ctx context.Context) (*roster, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	var stored *roster
	var invalid error
	found, err := k.opts.Client.Stream(ctx, k.key(), func(body io.Reader) { stored, invalid = decode(body) })
	switch {
	case err != nil:
		return nil, k.explainDenial(ctx, err)
	case !found:
		return &roster{}, nil
	case invalid != nil:
		return nil, fmt.Errorf("%s %w (%.200s): restore an earlier version of the object. If you delete it instead, "+
			"a running cluster writes it again, but an empty cluster restores no queue",
			k.key(), errInvalid, invalid.Error())
	}
	return stored, nil
}

// write replaces the stored roster, if it is out of date or a heartbeat is due.
func (k *Keeper) write(ctx context.Context, v view, stored *roster) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	next, err := k.build(ctx, v, stored)
	if err != nil {
		return err
	}

	isHeartbeatDue := len(next.Queues) > 0 && next.At.Sub(stored.At) >= heartbeatAge
	if isHeartbeatDue || !next.sameContent(stored) {
		object, err := next.encode()
		if err != nil {
			return err
		}
		if err := k.opts.Client.ForMetadata().Put(ctx, k.key(), "application/zstd", object); err != nil {
			return err
		}
	}
	k.omitted.Store(next.omissions())

	if slices.Contains(v.recovery.Lineage, v.self) {
		return nil
	}
	return k.record(ctx, v, command.RosterWritten, []string{v.self})
}

// report stores the result of a sync for Problem. A cluster that takes no part reports only a roster that
// exists, because it may lack the queues in that roster.
func (k *Keeper) report(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}

	var problem string
	v, _ := k.view()
	isRefusal := errors.As(err, new(sinkstate.Refusal))
	exists := errors.Is(err, errInvalid) || errors.Is(err, errForeign) || errors.Is(err, errDenied) ||
		errors.Is(err, errOldVersion)
	if err != nil && !isRefusal && (v.takesPart() || exists) {
		problem = fmt.Sprintf("%.1500s", err)
	}
	if previous := k.problem.Swap(&problem); *previous == "" && problem != "" {
		k.opts.Log.Warn().Err(err).Msg("cannot update the roster, retrying")
	}
}
