package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/durable"
	"queen/stages/record"
)

// A node finds damage when it reads a file: for a client, for a backup, for another node, or in the scrub,
// which reads everything once a day. What it does then depends on the kind of file:
//
//   - A segment is repaired from the other members (segment/repair.go). An index is rebuilt.
//   - The raft log is truncated past the damaged entry (snapshot.go).
//   - FORMAT and raft's meta file are written again from memory.
//   - A file of the state differs from node to node, so only a new disk helps.
//
// The node reports a damaged file until the file is repaired or deleted. The file DAMAGED lists these
// files, so that a restart does not forget them. Meanwhile the node keeps voting. If it leads, it hands
// the leadership to a voter without damage.
const (
	defaultScrubInterval = 24 * time.Hour
	maxScrubTick         = time.Minute
	// A repair that has to wait is tried again every repairRetryInterval.
	repairRetryInterval = 5 * time.Second
	// copyTimeout is how long a member may take for each MiB of a copy, before the next member is asked.
	copyTimeout = 3 * time.Second
	// maxNamedAppends is how many unreadable appends of a segment the status names.
	maxNamedAppends = 3
)

var (
	// errNoCopy means that every member was asked for a damaged append, and that none can read it.
	errNoCopy = errors.New("no node has a good copy")
	// errUnlisted comes with errNoCopy if an index and the frame headers that it was made from are both lost.
	errUnlisted = errors.New("the records cannot be given up, because the list of them is lost too")
	// errRebuild is the advice for damage in appends that are newer than a node's snapshot (Broker.logHas).
	errRebuild = errors.New("still has the records in its raft log, so rebuild that node " +
		"(see `queen docs recovery rebuild-a-node-from-its-raft-log`)")
	errNotKept = errors.New("the file is still unreadable after a repair")
)

// repairer finds and repairs the damaged files of a node whose raft has started. Its fields never change.
type repairer struct {
	opts      *Options
	disk      vfs.FS
	state     *state.State
	segments  *segment.Store
	node      *raftnode.Node
	snapshots *snapshotState
	damage    *damageList
	host      repairHost
	suspended bool            // see suspended.go
	ready     <-chan struct{} // closed once the cluster ID is stored
	running   context.Context // ends when the node stops
}

// repairHost is what a repairer asks its broker to do.
type repairHost interface {
	Propose(ctx context.Context, kind command.Kind, body []byte) (any, error)
	askFile(ctx context.Context, node, kind string, req fileRequest) ([]byte, error)
	logHas(id segment.ID, off int64) bool
	watchDiskWork() (done func())
	trialSnapshot()
	needSnapshot()
	restart()
}

func newRepairer(b *Broker) *repairer {
	return &repairer{
		opts:      &b.opts,
		disk:      b.disk,
		state:     b.state,
		segments:  b.segments,
		node:      b.node,
		snapshots: &b.snapshots,
		damage:    b.damage,
		host:      b,
		suspended: b.suspension != nil,
		ready:     b.ready,
		running:   b.running,
	}
}

// repairLoop checks the files in which a reader has met damage, and retries the repairs that had to wait.
func (r *repairer) repairLoop(ctx context.Context) {
	tick := time.NewTicker(repairRetryInterval)
	defer tick.Stop()
	prepared := map[string]bool{}
	for {
		retry := false
		select {
		case <-r.damage.wake:
		case <-tick.C:
			retry = true
		case <-ctx.Done():
			return
		}
		for _, path := range r.damage.takeDue(retry) {
			r.checkFile(ctx, path)
		}
		prepared = r.prepareForRestart(ctx, prepared)
		if r.damage.any() {
			r.node.HandOverToIntactVoter(ctx)
		}
	}
}

// prepareForRestart makes sure that no node needs a segment without a good copy in order to start
// (state/give_up.go). It skips the files in done, and returns the files that are done now.
func (r *repairer) prepareForRestart(ctx context.Context, done map[string]bool) map[string]bool {
	now := map[string]bool{}
	for _, d := range r.damage.list() {
		id, _ := r.segments.IDOf(d.File)
		now[d.File] = done[d.File]
		if (d.Remedy == raftnode.RemedyGiveUp || d.Remedy == raftnode.RemedyRebuild) && !done[d.File] {
			_, err := r.host.Propose(ctx, command.KindGiveUp, command.GiveUp{Queue: id.Queue}.Append(nil))
			now[d.File] = err == nil
		}
	}
	return now
}

// scrubLoop reads each file once per Options.ScrubInterval. A file's turn follows from its name and the
// wall clock. That spreads the reads evenly, and a node that often restarts still gets to all files.
func (r *repairer) scrubLoop(ctx context.Context) {
	interval := r.opts.ScrubInterval
	for last := r.opts.Now(); ; {
		select {
		case <-time.After(min(interval, maxScrubTick)):
		case <-ctx.Done():
			return
		}
		now := r.opts.Now()
		for _, path := range r.allFiles() {
			hash := fnv.New64a()
			fmt.Fprint(hash, r.opts.NodeID, path) // the nodes do not all read the same file at once
			turn := time.Duration(hash.Sum64() % uint64(interval))
			if !now.Add(turn).Truncate(interval).Equal(last.Add(turn).Truncate(interval)) {
				r.checkFile(ctx, path)
			}
		}
		last = now
	}
}

// allFiles returns the paths for checkFile.
func (r *repairer) allFiles() []string {
	paths := []string{formatFile, raftDir, stateDir}
	tables, _ := r.state.Tables() // fails only if the node is stopping
	for _, table := range tables {
		paths = append(paths, filepath.Join(stateDir, filepath.Base(table)))
	}
	var queues []record.QueueID
	_ = r.state.Read(func(rd *state.Reader) error { // likewise
		queues = rd.QueueIDs()
		return nil
	})
	for _, queue := range queues {
		for _, id := range r.segments.View(queue).Segments() {
			paths = append(paths, segmentPath(id))
		}
	}
	return paths
}

// checkFile verifies a file, repairs it if possible, and records the outcome.
func (r *repairer) checkFile(ctx context.Context, path string) {
	defer r.host.watchDiskWork()()
	id, isSegment := r.segments.IDOf(path)
	switch {
	case ctx.Err() != nil:
	case isSegment:
		r.checkSegment(ctx, id)
	case path == formatFile:
		r.repairFormat()
	case path == raftDir:
		r.checkRaftLog(ctx)
	case path == stateDir:
		r.host.trialSnapshot()
	default:
		err := r.verifyStateFile(ctx, filepath.Join(r.opts.Dir, path))
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			r.damage.set(path, nil)
		}
	}
}

// checkRaftLog reads the log, unless its files would keep the node from starting again.
func (r *repairer) checkRaftLog(ctx context.Context) {
	switch err := r.node.CheckLogFiles(); {
	case err == nil:
		r.damage.set(raftDir, nil)
	case !errors.Is(err, syscall.ENOSPC) && r.running.Err() == nil:
		r.damage.set(raftDir, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
		return
	}
	r.node.VerifyLog(ctx)
}

// repairFormat replaces each copy of FORMAT that differs from what this node has written.
func (r *repairer) repairFormat() {
	select {
	case <-r.ready:
	default:
		return // the cluster ID may not be stored yet
	}
	clusterID, _ := r.state.ClusterID()
	want := formatText(clusterID)
	for _, subdir := range append(subdirsWithFormat(), "") {
		dir := filepath.Join(r.opts.Dir, subdir)
		if text, _ := readSmallFile(r.disk, filepath.Join(dir, formatFile)); text == want {
			continue
		}
		if err := writeFormat(r.disk, dir, clusterID); err != nil {
			r.damage.set(formatFile, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
			return
		}
		r.logRepair(filepath.Join(subdir, formatFile), int64(len(want)))
	}
	r.damage.set(formatFile, nil)
}

// verifyStateFile verifies a table of the state or of a snapshot, and records any damage. It ignores other
// files.
func (r *repairer) verifyStateFile(ctx context.Context, path string) error {
	if filepath.Ext(path) != ".sst" {
		return nil
	}
	err := r.state.VerifyTable(ctx, path)
	if errors.Is(err, record.ErrCorrupt) {
		d := &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()}
		r.damage.set(filepath.Join(stateDir, filepath.Base(path)), d)
	}
	return err
}

// segmentCheck is the outcome of a repair.
type segmentCheck struct {
	damaged []record.Header // the appends that are still unreadable
	written int64           // bytes
	err     error           // nil if the segment is intact now
}

// lastDamage returns the position in the file of the last damage that was found.
func (c segmentCheck) lastDamage() int64 {
	_, off, _ := damagedPosition(c.err)
	if len(c.damaged) > 0 {
		return max(off, int64(c.damaged[len(c.damaged)-1].Ref.Off))
	}
	return off
}

// damagedPosition returns the segment file and the position that an error names.
func damagedPosition(err error) (file string, off int64, ok bool) {
	if corrupt, ok := errors.AsType[*segment.CorruptError](err); ok {
		return corrupt.File, corrupt.Off, true
	}
	if short, ok := errors.AsType[*segment.ShortError](err); ok {
		return short.File, short.Found, true
	}
	return "", 0, false
}

// checkSegment verifies and repairs a segment of this node.
func (r *repairer) checkSegment(ctx context.Context, id segment.ID) segmentCheck {
	var file segment.File
	var removed retention.Removed
	exists := false
	err := r.state.Read(func(rd *state.Reader) error {
		removed = rd.Removed(id.Queue)
		file, exists = rd.SegmentFile(id)
		return nil
	})
	if err != nil {
		return segmentCheck{err: err}
	}
	if !exists {
		r.damage.set(segmentPath(id), nil)
		return segmentCheck{}
	}
	missing := r.isMissing(file.Path) && !r.relinkFromSnapshot(file)
	check := r.repairSegment(ctx, file, removed.Keeps)
	if missing && file.Index == "" && check.err == nil && !r.suspended && r.opts.Cluster != nil {
		r.opts.Log.Warn().Str("file", file.Path).Msg("an open segment was deleted, restarting the broker to reopen it")
		r.repairFormat() // it may have been deleted too, and the start needs it
		r.host.restart()
	}
	return check
}

func (r *repairer) isMissing(path string) bool {
	_, err := r.disk.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// relinkFromSnapshot brings back a deleted segment to which this node's snapshot still has a link. That
// link may be the last good copy, and the next snapshot would replace it.
func (r *repairer) relinkFromSnapshot(file segment.File) bool {
	m := r.snapshots.newest.Load()
	if m == nil {
		return false
	}
	link, ok := m.File(snapshot.SegmentPath(segment.ID{Queue: file.Queue, Seg: file.Seg}))
	dir := snapshot.Describe(r.disk, filepath.Join(r.opts.Dir, snapshotsDir), m).Dir
	if !ok || r.disk.MkdirAll(filepath.Dir(file.Path), 0o755) != nil ||
		r.disk.Link(link.In(r.disk, dir), file.Path) != nil {
		return false
	}
	_ = durable.SyncDir(r.disk, filepath.Dir(file.Path)) // if the link is lost again, startup restores the snapshot
	r.logRepair(segmentPath(segment.ID{Queue: file.Queue, Seg: file.Seg}), link.Length)
	return true
}

// repairSegment verifies and repairs a segment, which may be a link in a snapshot, and records the outcome.
func (r *repairer) repairSegment(ctx context.Context, file segment.File, keeps func(record.Header) bool) segmentCheck {
	id := segment.ID{Queue: file.Queue, Seg: file.Seg}
	path := segmentPath(id)
	members, _ := r.node.OtherMembers()
	result, err := file.Repair(ctx, keeps, r.copiesOf(id, members, r.state.Applied()))
	r.reportBadCopies(ctx, id, members, result)
	check := segmentCheck{damaged: result.Damaged, written: result.Written, err: repairError(result, err)}
	if check.err == nil && result.Written > 0 {
		if again, err := file.Repair(ctx, keeps, nil); err != nil || len(again.Damaged) > 0 {
			check.err = errNotKept
		}
	}
	if errors.Is(check.err, errNoCopy) {
		check.err = r.withAdvice(ctx, id, members, check)
	}
	switch {
	case ctx.Err() != nil:
	case check.err != nil:
		d := r.describeDamage(id, check)
		r.damage.set(path, &d)
		check.err = fmt.Errorf("%s is damaged: %w", path, check.err)
	default:
		r.damage.set(path, nil)
		if result.Written > 0 {
			r.logRepair(path, result.Written)
		}
	}
	return check
}

// withAdvice returns the error of a segment without a good copy, with what may still bring the records back.
func (r *repairer) withAdvice(ctx context.Context, id segment.ID, members []string, check segmentCheck) error {
	req := fileRequest{Queue: id.Queue, Seg: id.Seg, Off: check.lastDamage()}
	if r.host.logHas(id, req.Off) {
		return fmt.Errorf("%w; node %d %w", check.err, r.opts.NodeID, errRebuild)
	}
	for _, member := range members {
		switch has, err := r.host.askFile(ctx, member, kindLogged, req); {
		case err != nil:
			return fmt.Errorf("waiting for a copy from %w", err)
		case string(has) == "true":
			return fmt.Errorf("%w; node %s %w", check.err, member, errRebuild)
		}
	}
	switch {
	case errors.Is(check.err, errUnlisted):
		return fmt.Errorf("%w: delete the queue, or restore a backup", check.err)
	case r.suspended:
		return fmt.Errorf("%w; if no node can start, restore a backup", check.err)
	}
	return check.err
}

func (r *repairer) logRepair(path string, bytes int64) {
	r.opts.Log.Warn().Str("file", path).Int64("bytes", bytes).
		Msg("damaged file repaired; replace the disk if this happens again")
}

// repairError returns nil if a repair has succeeded, and errNoCopy if it never can.
func repairError(result segment.RepairResult, err error) error {
	unavailable := cmp.Or(result.Unavailable...)
	switch {
	case err != nil && !errors.Is(err, record.ErrCorrupt), err == nil && len(result.Damaged) == 0:
		return err
	case unavailable != nil:
		return fmt.Errorf("waiting for a copy from %w", unavailable)
	case err != nil:
		return fmt.Errorf("%w: %w; %w", errNoCopy, err, errUnlisted)
	}
	return errNoCopy
}

func (r *repairer) describeDamage(id segment.ID, check segmentCheck) raftnode.Damage {
	queue := id.Queue
	d := raftnode.Damage{Detail: check.err.Error()}
	// A node that is behind may only lack the command that has removed the records.
	switch status := r.node.Status(); {
	case errors.Is(check.err, errRebuild) && (status.CaughtUp || status.Leader == ""):
		d.Remedy = raftnode.RemedyRebuild
	case errors.Is(check.err, errNoCopy) && status.CaughtUp:
		d.Remedy = raftnode.RemedyGiveUp
	case errors.Is(check.err, errNotKept), errors.Is(check.err, syscall.EIO), errors.Is(check.err, syscall.EROFS):
		d.Remedy = raftnode.RemedyNewDisk
	}
	var names []string
	_ = r.state.Read(func(rd *state.Reader) error { // a state that has failed has no names
		if config, ok := rd.QueueByID(queue); ok {
			d.Tenant = uuid.UUID(config.Tenant).String()
			d.Queue = config.Name
		}
		for _, h := range check.damaged[:min(len(check.damaged), maxNamedAppends)] {
			partition, _ := rd.PartitionName(queue, h.Partition)
			names = append(names, fmt.Sprintf("offsets %d to %d of partition %q",
				h.Base, h.Base+int64(h.Count)-1, partition))
		}
		return nil
	})
	if more := len(check.damaged) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more appends", more))
	}
	if len(names) > 0 {
		d.Detail = fmt.Sprintf("cannot read %s; %s", strings.Join(names, ", "), d.Detail)
	}
	return d
}

// copiesOf returns the members' copies of a segment, as it was at the index applied.
func (r *repairer) copiesOf(id segment.ID, members []string, applied uint64) (copies []segment.Copy) {
	for _, member := range members {
		copies = append(copies, func(ctx context.Context, off int64, n int) ([]byte, error) {
			ctx, cancel := context.WithTimeout(ctx, copyTimeout*time.Duration(1+n/readAheadBytes))
			defer cancel()
			req := fileRequest{Queue: id.Queue, Seg: id.Seg, Applied: applied, Off: off, Length: int64(n)}
			return r.host.askFile(ctx, member, kindSegment, req)
		})
	}
	return copies
}

// reportBadCopies tells the members whose copies are damaged too. A member that misses the message finds
// the damage in its scrub.
func (r *repairer) reportBadCopies(ctx context.Context, id segment.ID, members []string, result segment.RepairResult) {
	for i, member := range members {
		if result.Bad[i] {
			_, _ = r.host.askFile(ctx, member, kindCheck, fileRequest{Queue: id.Queue, Seg: id.Seg})
		}
	}
}

// repairAppend makes one attempt to repair an append. It takes no lock of the state.
func (r *repairer) repairAppend(ctx context.Context, queue record.QueueID, ref record.Ref) error {
	id := segment.ID{Queue: queue, Seg: ref.Seg}
	file, _ := r.segments.View(queue).File(id.Seg)
	members, _ := r.node.OtherMembers()
	result, err := file.RepairAppend(ctx, int64(ref.Off), r.copiesOf(id, members, r.state.Applied()))
	err = repairError(result, err)
	if err == nil && result.Written > 0 {
		r.logRepair(segmentPath(id), result.Written)
	}
	return err
}

// awaitRepair returns once an append that apply needs is readable. Apply holds the lock of the state
// meanwhile. The node that proposed the command could read the append, so a good copy existed then. If the
// other nodes have since removed the append, this node needs a snapshot.
func (r *repairer) awaitRepair(queue record.QueueID, h record.Header) error {
	for {
		err := r.repairAppend(r.running, queue, h.Ref)
		if err == nil || r.running.Err() != nil {
			return err
		}
		if errors.Is(err, errNoCopy) {
			if index, err := r.node.LeaderApplied(r.running); err == nil && index > r.state.Applied() {
				r.host.needSnapshot()
				return errReceiving
			}
		}
		path := segmentPath(segment.ID{Queue: queue, Seg: h.Ref.Seg})
		r.damage.set(path, &raftnode.Damage{Detail: "applying the log has stopped: " + err.Error()})
		select {
		case <-time.After(time.Second):
		case <-r.running.Done():
		case <-r.opts.Stopping:
			return err
		}
	}
}

// unrecoverable returns the damaged appends of a queue of which no node has a good copy. It first tries to
// repair them. It fails if a member cannot be asked. Without force, it also fails if a rebuild would recover
// records of any queue, because a give-up takes a snapshot (flushLoop).
func (r *repairer) unrecoverable(ctx context.Context, queue record.QueueID, force bool) ([]record.Header, error) {
	var appends []record.Header
	for _, d := range r.damage.list() {
		id, ok := r.segments.IDOf(d.File)
		if !ok || (id.Queue != queue && force) {
			continue
		}
		check := r.checkSegment(ctx, id)
		switch {
		case errors.Is(check.err, errRebuild) && !force:
			return nil, fmt.Errorf("%w; a give-up of any queue would end that, so it needs --force", check.err)
		case check.err != nil && !errors.Is(check.err, errNoCopy): // a rebuild may be under way
			return nil, check.err
		case id.Queue != queue:
			continue
		case errors.Is(check.err, errUnlisted):
			return nil, check.err
		}
		appends = append(appends, check.damaged...)
	}
	return appends, nil
}
