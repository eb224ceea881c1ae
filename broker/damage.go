package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/google/uuid"

	"queen/broker/command"
	"queen/broker/raftnode"
	"queen/broker/retention"
	"queen/broker/segment"
	"queen/broker/snapshot"
	"queen/broker/state"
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

// damageList holds the files that are damaged, or may be. Paths are relative to the data directory.
type damageList struct {
	wake chan struct{} // wakes repairLoop

	mu       sync.Mutex
	suspects map[string]bool // not checked yet
	files    map[string]raftnode.Damage

	saveMu sync.Mutex // serializes the writes of DAMAGED
}

func (l *damageList) suspect(path string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, known := l.files[path]; known {
		return
	}
	if l.suspects == nil {
		l.suspects = map[string]bool{}
	}
	l.suspects[path] = true
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// takeDue returns the suspects, and with all also the files that are known to be damaged. It leaves a
// segment that needs a new disk to the scrub, because each attempt may fetch the whole segment.
func (l *damageList) takeDue(all bool) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	paths := slices.Collect(maps.Keys(l.suspects))
	clear(l.suspects)
	for path, d := range l.files {
		if all && (d.Remedy != raftnode.RemedyNewDisk || !strings.HasPrefix(path, segmentsDir)) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// set records the damage of a file, or with nil that the file is intact. It reports whether that is news.
func (l *damageList) set(path string, d *raftnode.Damage) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, known := l.files[path]
	if d == nil {
		delete(l.files, path)
		return known
	}
	if l.files == nil {
		l.files = map[string]raftnode.Damage{}
	}
	d.File = path
	l.files[path] = *d
	return !known
}

func (l *damageList) list() []raftnode.Damage {
	l.mu.Lock()
	defer l.mu.Unlock()
	byFile := func(a, b raftnode.Damage) int { return cmp.Compare(a.File, b.File) }
	return slices.SortedFunc(maps.Values(l.files), byFile)
}

func (l *damageList) has(path string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, known := l.files[path]
	return known
}

func (l *damageList) any() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.files) > 0
}

// HasDamage reports whether this node knows of a damaged file that is not repaired yet.
func (b *Broker) HasDamage() bool { return b.damage.any() }

// setDamage calls damageList.set, and keeps the file DAMAGED current.
func (b *Broker) setDamage(path string, d *raftnode.Damage) {
	if !b.damage.set(path, d) {
		return
	}
	if d != nil {
		b.opts.Log.Error().Str("file", path).Str("detail", d.Detail).Msg("damaged file found")
	}
	b.damage.saveMu.Lock()
	defer b.damage.saveMu.Unlock()
	var text []byte
	for _, d := range b.damage.list() {
		text = fmt.Appendln(text, d.File)
	}
	if err := durable.WriteFile(b.disk, b.opts.Dir, damagedFile, text); err != nil {
		b.opts.Log.Warn().Err(err).Msg("cannot store the list of damaged files; after a restart, the scrub finds them")
	}
}

// loadDamage reads the file DAMAGED. Each file counts as damaged until it is checked.
func (b *Broker) loadDamage() {
	text, _ := readSmallFile(b.disk, filepath.Join(b.opts.Dir, damagedFile)) // the scrub finds what is not listed
	paths := strings.Split(text, "\n")
	for _, path := range paths[:len(paths)-1] {
		b.damage.suspect(path)
		b.damage.set(path, &raftnode.Damage{Detail: "the file has not been checked since the start"})
	}
}

// replaceDamage forgets the damage of files that a snapshot replaces, and records the snapshot's.
func (b *Broker) replaceDamage(segments []segment.ID) {
	for _, d := range b.damage.list() {
		b.setDamage(d.File, nil)
	}
	for _, id := range segments {
		b.setDamage(b.segmentPath(id), &raftnode.Damage{Detail: "no good copy was available for the snapshot"})
	}
}

func (b *Broker) segmentPath(id segment.ID) string {
	path, _ := b.segments.Paths(id)
	return strings.TrimPrefix(path, filepath.Clean(b.opts.Dir)+string(filepath.Separator))
}

func (b *Broker) suspectSegment(id segment.ID) { b.damage.suspect(b.segmentPath(id)) }

// repairLoop checks the files in which a reader has met damage, and retries the repairs that had to wait.
func (b *Broker) repairLoop(ctx context.Context) {
	tick := time.NewTicker(repairRetryInterval)
	defer tick.Stop()
	prepared := map[string]bool{}
	for {
		retry := false
		select {
		case <-b.damage.wake:
		case <-tick.C:
			retry = true
		case <-ctx.Done():
			return
		}
		for _, path := range b.damage.takeDue(retry) {
			b.checkFile(ctx, path)
		}
		prepared = b.prepareForRestart(ctx, prepared)
		if b.damage.any() {
			b.node.HandOverToIntactVoter(ctx)
		}
	}
}

// prepareForRestart makes sure that no node needs a segment without a good copy in order to start
// (state/give_up.go). It skips the files in done, and returns the files that are done now.
func (b *Broker) prepareForRestart(ctx context.Context, done map[string]bool) map[string]bool {
	now := map[string]bool{}
	for _, d := range b.damage.list() {
		id, _ := b.segments.IDOf(d.File)
		now[d.File] = done[d.File]
		if (d.Remedy == raftnode.RemedyGiveUp || d.Remedy == raftnode.RemedyRebuild) && !done[d.File] {
			_, err := b.Propose(ctx, command.KindGiveUp, command.GiveUp{Queue: id.Queue}.Append(nil))
			now[d.File] = err == nil
		}
	}
	return now
}

// scrubLoop reads each file once per Options.ScrubInterval. A file's turn follows from its name and the
// wall clock. That spreads the reads evenly, and a node that often restarts still gets to all files.
func (b *Broker) scrubLoop(ctx context.Context) {
	interval := b.opts.ScrubInterval
	for last := b.opts.Now(); ; {
		select {
		case <-time.After(min(interval, maxScrubTick)):
		case <-ctx.Done():
			return
		}
		now := b.opts.Now()
		for _, path := range b.allFiles() {
			hash := fnv.New64a()
			fmt.Fprint(hash, b.opts.NodeID, path) // the nodes do not all read the same file at once
			turn := time.Duration(hash.Sum64() % uint64(interval))
			if !now.Add(turn).Truncate(interval).Equal(last.Add(turn).Truncate(interval)) {
				b.checkFile(ctx, path)
			}
		}
		last = now
	}
}

// allFiles returns the paths for checkFile.
func (b *Broker) allFiles() []string {
	paths := []string{formatFile, raftDir, stateDir}
	tables, _ := b.state.Tables() // fails only if the node is stopping
	for _, table := range tables {
		paths = append(paths, filepath.Join(stateDir, filepath.Base(table)))
	}
	var queues []record.QueueID
	_ = b.state.Read(func(r *state.Reader) error { // likewise
		queues = r.QueueIDs()
		return nil
	})
	for _, queue := range queues {
		for _, id := range b.segments.View(queue).Segments() {
			paths = append(paths, b.segmentPath(id))
		}
	}
	return paths
}

// checkFile verifies a file, repairs it if possible, and records the outcome.
func (b *Broker) checkFile(ctx context.Context, path string) {
	defer b.watchDiskWork()()
	id, isSegment := b.segments.IDOf(path)
	switch {
	case ctx.Err() != nil:
	case isSegment:
		b.checkSegment(ctx, id)
	case path == formatFile:
		b.repairFormat()
	case path == raftDir:
		b.checkRaftLog(ctx)
	case path == stateDir: // a trial snapshot reads pebble's list of files, and links every file
		root := filepath.Join(b.opts.Dir, outgoingDir, "scrub")
		b.snapshots.mu.Lock()
		defer b.snapshots.mu.Unlock()
		_, _ = b.take(b.snapshotSource(root, b.node.SnapshotMeta)) // take records any damage
		_ = b.disk.RemoveAll(root)                                 // if this fails, the next start does it
	default:
		err := b.verifyStateFile(ctx, filepath.Join(b.opts.Dir, path))
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			b.setDamage(path, nil)
		}
	}
}

// checkRaftLog reads the log, unless its files would keep the node from starting again.
func (b *Broker) checkRaftLog(ctx context.Context) {
	switch err := b.node.CheckLogFiles(); {
	case err == nil:
		b.setDamage(raftDir, nil)
	case !errors.Is(err, syscall.ENOSPC) && b.running.Err() == nil:
		b.setDamage(raftDir, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
		return
	}
	b.node.VerifyLog(ctx)
}

// repairFormat replaces each copy of FORMAT that differs from what this node has written.
func (b *Broker) repairFormat() {
	select {
	case <-b.ready:
	default:
		return // the cluster ID may not be stored yet
	}
	clusterID, _ := b.state.ClusterID()
	want := formatText(clusterID)
	for _, subdir := range append(subdirsWithFormat(), "") {
		dir := filepath.Join(b.opts.Dir, subdir)
		if text, _ := readSmallFile(b.disk, filepath.Join(dir, formatFile)); text == want {
			continue
		}
		if err := writeFormat(b.disk, dir, clusterID); err != nil {
			b.setDamage(formatFile, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
			return
		}
		b.logRepair(filepath.Join(subdir, formatFile), int64(len(want)))
	}
	b.setDamage(formatFile, nil)
}

// take calls snapshot.Take, and records whether the state could be copied. The caller holds snapshots.mu.
func (b *Broker) take(source snapshot.Source) (*snapshot.Manifest, error) {
	m, err := snapshot.Take(source)
	switch {
	case err == nil:
		b.setDamage(stateDir, nil)
	case errors.Is(err, snapshot.ErrState) && !errors.Is(err, syscall.ENOSPC) && b.running.Err() == nil:
		b.setDamage(stateDir, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
	}
	return m, err
}

// verifyStateFile verifies a table of the state or of a snapshot, and records any damage. It ignores other
// files.
func (b *Broker) verifyStateFile(ctx context.Context, path string) error {
	if filepath.Ext(path) != ".sst" {
		return nil
	}
	err := b.state.VerifyTable(ctx, path)
	if errors.Is(err, record.ErrCorrupt) {
		d := &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()}
		b.setDamage(filepath.Join(stateDir, filepath.Base(path)), d)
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
func (b *Broker) checkSegment(ctx context.Context, id segment.ID) segmentCheck {
	var file segment.File
	var removed retention.Removed
	exists := false
	err := b.state.Read(func(r *state.Reader) error {
		removed = r.Removed(id.Queue)
		file, exists = r.SegmentFile(id)
		return nil
	})
	if err != nil {
		return segmentCheck{err: err}
	}
	if !exists {
		b.setDamage(b.segmentPath(id), nil)
		return segmentCheck{}
	}
	missing := b.isMissing(file.Path) && !b.relinkFromSnapshot(file)
	check := b.repairSegment(ctx, file, removed.Keeps)
	if missing && file.Index == "" && check.err == nil && b.suspension == nil && b.opts.Cluster != nil {
		b.opts.Log.Warn().Str("file", file.Path).Msg("an open segment was deleted, restarting the broker to reopen it")
		b.repairFormat() // it may have been deleted too, and the start needs it
		b.restartOnce.Do(b.opts.Restart)
	}
	return check
}

func (b *Broker) isMissing(path string) bool {
	_, err := b.disk.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// relinkFromSnapshot brings back a deleted segment to which this node's snapshot still has a link. That
// link may be the last good copy, and the next snapshot would replace it.
func (b *Broker) relinkFromSnapshot(file segment.File) bool {
	m := b.snapshots.newest.Load()
	if m == nil {
		return false
	}
	link, ok := m.File(snapshot.SegmentPath(segment.ID{Queue: file.Queue, Seg: file.Seg}))
	if !ok || b.disk.MkdirAll(filepath.Dir(file.Path), 0o755) != nil ||
		b.disk.Link(link.In(b.disk, snapshot.Describe(b.disk, b.snapshotsPath(), m).Dir), file.Path) != nil {
		return false
	}
	_ = durable.SyncDir(b.disk, filepath.Dir(file.Path)) // if the link is lost again, startup restores the snapshot
	b.logRepair(b.segmentPath(segment.ID{Queue: file.Queue, Seg: file.Seg}), link.Length)
	return true
}

// logHas reports whether a segment's bytes from off on are newer than this node's snapshot. A node that
// starts without its state writes them again, from its raft log.
func (b *Broker) logHas(id segment.ID, off int64) bool {
	m := b.snapshots.newest.Load()
	switch {
	case m == nil && b.node == nil:
		return !b.snapshots.forced // startup sets it if there is a snapshot that cannot be used
	case m == nil:
		return b.node.Status().FirstLog <= 1
	}
	link, _ := m.File(snapshot.SegmentPath(id))
	return off >= link.Length
}

// repairSegment verifies and repairs a segment, which may be a link in a snapshot, and records the outcome.
func (b *Broker) repairSegment(ctx context.Context, file segment.File, keeps func(record.Header) bool) segmentCheck {
	id := segment.ID{Queue: file.Queue, Seg: file.Seg}
	path := b.segmentPath(id)
	members, _ := b.node.OtherMembers()
	result, err := file.Repair(ctx, keeps, b.copiesOf(id, members, b.state.Applied()))
	b.reportBadCopies(ctx, id, members, result)
	check := segmentCheck{damaged: result.Damaged, written: result.Written, err: repairError(result, err)}
	if check.err == nil && result.Written > 0 {
		if again, err := file.Repair(ctx, keeps, nil); err != nil || len(again.Damaged) > 0 {
			check.err = errNotKept
		}
	}
	if errors.Is(check.err, errNoCopy) {
		check.err = b.withAdvice(ctx, id, members, check)
	}
	switch {
	case ctx.Err() != nil:
	case check.err != nil:
		d := b.describeDamage(id, check)
		b.setDamage(path, &d)
		check.err = fmt.Errorf("%s is damaged: %w", path, check.err)
	default:
		b.setDamage(path, nil)
		if result.Written > 0 {
			b.logRepair(path, result.Written)
		}
	}
	return check
}

// withAdvice returns the error of a segment without a good copy, with what may still bring the records back.
func (b *Broker) withAdvice(ctx context.Context, id segment.ID, members []string, check segmentCheck) error {
	req := fileRequest{Queue: id.Queue, Seg: id.Seg, Off: check.lastDamage()}
	if b.logHas(id, req.Off) {
		return fmt.Errorf("%w; node %d %w", check.err, b.opts.NodeID, errRebuild)
	}
	for _, member := range members {
		switch has, err := b.askFile(ctx, member, kindLogged, req); {
		case err != nil:
			return fmt.Errorf("waiting for a copy from %w", err)
		case string(has) == "true":
			return fmt.Errorf("%w; node %s %w", check.err, member, errRebuild)
		}
	}
	switch {
	case errors.Is(check.err, errUnlisted):
		return fmt.Errorf("%w: delete the queue, or restore a backup", check.err)
	case b.suspension != nil:
		return fmt.Errorf("%w; if no node can start, restore a backup", check.err)
	}
	return check.err
}

func (b *Broker) logRepair(path string, bytes int64) {
	b.opts.Log.Warn().Str("file", path).Int64("bytes", bytes).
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

func (b *Broker) describeDamage(id segment.ID, check segmentCheck) raftnode.Damage {
	queue := id.Queue
	d := raftnode.Damage{Detail: check.err.Error()}
	// A node that is behind may only lack the command that has removed the records.
	switch status := b.node.Status(); {
	case errors.Is(check.err, errRebuild) && (status.CaughtUp || status.Leader == ""):
		d.Remedy = raftnode.RemedyRebuild
	case errors.Is(check.err, errNoCopy) && status.CaughtUp:
		d.Remedy = raftnode.RemedyGiveUp
	case errors.Is(check.err, errNotKept), errors.Is(check.err, syscall.EIO), errors.Is(check.err, syscall.EROFS):
		d.Remedy = raftnode.RemedyNewDisk
	}
	var names []string
	_ = b.state.Read(func(r *state.Reader) error { // a state that has failed has no names
		if config, ok := r.QueueByID(queue); ok {
			d.Tenant = uuid.UUID(config.Tenant).String()
			d.Queue = config.Name
		}
		for _, h := range check.damaged[:min(len(check.damaged), maxNamedAppends)] {
			partition, _ := r.PartitionName(queue, h.Partition)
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
func (b *Broker) copiesOf(id segment.ID, members []string, applied uint64) (copies []segment.Copy) {
	for _, member := range members {
		copies = append(copies, func(ctx context.Context, off int64, n int) ([]byte, error) {
			ctx, cancel := context.WithTimeout(ctx, copyTimeout*time.Duration(1+n/readAheadBytes))
			defer cancel()
			req := fileRequest{Queue: id.Queue, Seg: id.Seg, Applied: applied, Off: off, Length: int64(n)}
			return b.askFile(ctx, member, kindSegment, req)
		})
	}
	return copies
}

// reportBadCopies tells the members whose copies are damaged too. A member that misses the message finds
// the damage in its scrub.
func (b *Broker) reportBadCopies(ctx context.Context, id segment.ID, members []string, result segment.RepairResult) {
	for i, member := range members {
		if result.Bad[i] {
			_, _ = b.askFile(ctx, member, kindCheck, fileRequest{Queue: id.Queue, Seg: id.Seg})
		}
	}
}

// repairAppend makes one attempt to repair an append. It takes no lock of the state.
func (b *Broker) repairAppend(ctx context.Context, queue record.QueueID, ref record.Ref) error {
	id := segment.ID{Queue: queue, Seg: ref.Seg}
	file, _ := b.segments.View(queue).File(id.Seg)
	members, _ := b.node.OtherMembers()
	result, err := file.RepairAppend(ctx, int64(ref.Off), b.copiesOf(id, members, b.state.Applied()))
	err = repairError(result, err)
	if err == nil && result.Written > 0 {
		b.logRepair(b.segmentPath(id), result.Written)
	}
	return err
}

// repairForReader reports whether an append that a reader could not read is intact now. So a client does
// not notice the damage, unless the repair has to wait.
func (b *Broker) repairForReader(ctx context.Context, queue record.QueueID, ref record.Ref) bool {
	select {
	case <-b.started:
	default:
		return false
	}
	known := b.damage.has(b.segmentPath(segment.ID{Queue: queue, Seg: ref.Seg})) // repairLoop is trying already
	return !known && b.repairAppend(ctx, queue, ref) == nil
}

// repairForApply returns once an append that apply needs is readable. Apply holds the lock of the state
// meanwhile. The node that proposed the command could read the append, so a good copy existed then. If the
// other nodes have since removed the append, this node needs a snapshot.
func (b *Broker) repairForApply(queue record.QueueID, h record.Header) error {
	if b.opts.Cluster == nil {
		return errNoCopy
	}
	<-b.started // nothing is committed before raft has started
	for {
		err := b.repairAppend(b.running, queue, h.Ref)
		if err == nil || b.running.Err() != nil {
			return err
		}
		if errors.Is(err, errNoCopy) {
			if index, err := b.node.LeaderApplied(b.running); err == nil && index > b.state.Applied() {
				b.needSnapshot()
				return errReceiving
			}
		}
		path := b.segmentPath(segment.ID{Queue: queue, Seg: h.Ref.Seg})
		b.setDamage(path, &raftnode.Damage{Detail: "applying the log has stopped: " + err.Error()})
		select {
		case <-time.After(time.Second):
		case <-b.running.Done():
		case <-b.opts.Stopping:
			return err
		}
	}
}

// unrecoverable returns the damaged appends of a queue of which no node has a good copy. It first tries to
// repair them. It fails if a member cannot be asked. Without force, it also fails if a rebuild would recover
// records of any queue, because a give-up takes a snapshot (flushLoop).
func (b *Broker) unrecoverable(ctx context.Context, queue record.QueueID, force bool) ([]record.Header, error) {
	var appends []record.Header
	for _, d := range b.damage.list() {
		id, ok := b.segments.IDOf(d.File)
		if !ok || (id.Queue != queue && force) {
			continue
		}
		check := b.checkSegment(ctx, id)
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
