// Package repair finds and repairs the damaged files of a data directory.
//
// A node finds damage when it reads a file: for a client, for a backup, for another node, or in the scrub,
// which reads everything once a day. What it does then depends on the kind of file:
//
//   - A segment is repaired from the other members (segment/repair.go). An index is rebuilt.
//   - The raft log is truncated past the damaged entry (broker/snapshot.go).
//   - FORMAT and raft's meta file are written again from memory.
//   - A file of the state differs from node to node, so only a new disk helps.
//
// The node reports a damaged file until the file is repaired or deleted. The file DAMAGED lists these
// files, so that a restart does not forget them. Meanwhile the node keeps voting. If it leads, it hands
// the leadership to a voter without damage.
//
// Tests: go test ./broker -run 'Damage|Repair|Scrub|Segment|Given?Up|Copy|Copied|Rebuilt'
package repair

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
	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/broker/state/retention"
	"queen/internal/base/durable"
	"queen/stages/record"
)

const (
	maxScrubTick = time.Minute
	// RetryInterval is how often a repair that has to wait is tried again.
	RetryInterval = 5 * time.Second
	// copyTimeout is how long a member may take for each MiB of a copy, before the next member is asked.
	copyTimeout = 3 * time.Second
	// maxNamedAppends is how many unreadable appends of a segment the status names.
	maxNamedAppends = 3
)

var (
	// ErrNoCopy means that every member was asked for a damaged append, and that none can read it.
	ErrNoCopy = errors.New("no node has a good copy")
	// ErrUnlisted comes with ErrNoCopy if an index and the frame headers that it was made from are both lost.
	ErrUnlisted = errors.New("the records cannot be given up, because the list of them is lost too")
	// ErrRebuild is the advice for damage in appends that are newer than a node's snapshot (LogHas).
	ErrRebuild = errors.New("still has the records in its raft log, so rebuild that node " +
		"(see `queen docs operations rebuild-a-node-from-its-raft-log`)")
	// ErrReceiving means that the node lacks data which only a snapshot can bring.
	ErrReceiving = errors.New("the node is downloading a snapshot")

	errNotKept = errors.New("the file is still unreadable after a repair")
)

// Repairer finds and repairs the damaged files of a node whose raft has started. Its fields never change.
type Repairer struct {
	FS        vfs.FS
	Dir       string // the data directory
	NodeID    int
	Now       func() time.Time
	Log       zerolog.Logger
	State     *state.State
	Segments  *segment.Store
	Node      *raftnode.Node
	Damage    *DamageList
	Clustered bool            // false in single-node mode
	Suspended bool            // see broker/suspended.go
	Ready     <-chan struct{} // closed once the cluster ID is stored
	Running   context.Context // ends when the node stops

	// The broker does the following for a Repairer.
	Propose        func(ctx context.Context, kind command.Kind, body []byte) (any, error)
	NewestSnapshot func() *snapshot.Manifest           // returns nil if there is none
	LogHas         func(id segment.ID, off int64) bool // whether a replay writes these bytes again
	WatchDiskWork  func() (done func())                // reports a slow disk if done is late
	TrialSnapshot  func()                              // records damage of the state's directory
	NeedSnapshot   func()                              // begins to download a snapshot
	Restart        func()                              // reopens all files
}

// RepairLoop checks the files in which a reader has met damage, and retries the repairs that had to wait.
func (r *Repairer) RepairLoop(ctx context.Context) {
	tick := time.NewTicker(RetryInterval)
	defer tick.Stop()

	prepared := map[string]bool{}
	for {
		retry := false
		select {
		case <-r.Damage.wake:
		case <-tick.C:
			retry = true
		case <-ctx.Done():
			return
		}

		for _, path := range r.Damage.takeDue(retry) {
			r.CheckFile(ctx, path)
		}
		prepared = r.PrepareForRestart(ctx, prepared)
		if r.Damage.Any() {
			r.Node.HandOverToIntactVoter(ctx)
		}
	}
}

// PrepareForRestart makes sure that no node needs a segment without a good copy in order to start
// (state/give_up.go). It skips the files in done, and returns the files that are done now.
func (r *Repairer) PrepareForRestart(ctx context.Context, done map[string]bool) map[string]bool {
	now := map[string]bool{}
	for _, d := range r.Damage.List() {
		id, _ := r.Segments.IDOf(d.File)
		now[d.File] = done[d.File]
		if (d.Remedy == raftnode.RemedyGiveUp || d.Remedy == raftnode.RemedyRebuild) && !done[d.File] {
			_, err := r.Propose(ctx, command.KindGiveUp, command.GiveUp{Queue: id.Queue}.Append(nil))
			now[d.File] = err == nil
		}
	}
	return now
}

// ScrubLoop reads each file once per interval. A file's turn follows from its name and the
// wall clock. That spreads the reads evenly, and a node that often restarts still gets to all files.
func (r *Repairer) ScrubLoop(ctx context.Context, interval time.Duration) {
	for last := r.Now(); ; {
		select {
		case <-time.After(min(interval, maxScrubTick)):
		case <-ctx.Done():
			return
		}

		now := r.Now()
		for _, path := range r.AllFiles() {
			hash := fnv.New64a()
			fmt.Fprint(hash, r.NodeID, path) // the nodes do not all read the same file at once
			turn := time.Duration(hash.Sum64() % uint64(interval))
			if !now.Add(turn).Truncate(interval).Equal(last.Add(turn).Truncate(interval)) {
				r.CheckFile(ctx, path)
			}
		}
		last = now
	}
}

// AllFiles returns the paths for CheckFile.
func (r *Repairer) AllFiles() []string {
	paths := []string{datadir.FormatFile, datadir.RaftDir, datadir.StateDir}
	tables, _ := r.State.Tables() // fails only if the node is stopping
	for _, table := range tables {
		paths = append(paths, filepath.Join(datadir.StateDir, filepath.Base(table)))
	}

	var queues []record.QueueID
	_ = r.State.Read(func(rd *state.Reader) error { // likewise
		queues = rd.QueueIDs()
		return nil
	})
	for _, queue := range queues {
		for _, id := range r.Segments.View(queue).Segments() {
			paths = append(paths, SegmentPath(id))
		}
	}
	return paths
}

// CheckFile verifies a file, repairs it if possible, and records the outcome.
func (r *Repairer) CheckFile(ctx context.Context, path string) {
	defer r.WatchDiskWork()()
	id, isSegment := r.Segments.IDOf(path)
	switch {
	case ctx.Err() != nil:
	case isSegment:
		r.CheckSegment(ctx, id)
	case path == datadir.FormatFile:
		r.repairFormat()
	case path == datadir.RaftDir:
		r.checkRaftLog(ctx)
	case path == datadir.StateDir:
		r.TrialSnapshot()
	default:
		err := r.VerifyStateFile(ctx, filepath.Join(r.Dir, path))
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			r.Damage.Set(path, nil)
		}
	}
}

// checkRaftLog reads the log, unless its files would keep the node from starting again.
func (r *Repairer) checkRaftLog(ctx context.Context) {
	switch err := r.Node.CheckLogFiles(); {
	case err == nil:
		r.Damage.Set(datadir.RaftDir, nil)
	case !errors.Is(err, syscall.ENOSPC) && r.Running.Err() == nil:
		r.Damage.Set(datadir.RaftDir, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
		return
	}
	r.Node.VerifyLog(ctx)
}

// repairFormat replaces each copy of FORMAT that differs from what this node has written.
func (r *Repairer) repairFormat() {
	select {
	case <-r.Ready:
	default:
		return // the cluster ID may not be stored yet
	}

	clusterID, _ := r.State.ClusterID()
	want := datadir.FormatText(clusterID)
	for _, subdir := range append(datadir.SubdirsWithFormat(), "") {
		dir := filepath.Join(r.Dir, subdir)
		if text, _ := datadir.ReadSmallFile(r.FS, filepath.Join(dir, datadir.FormatFile)); text == want {
			continue
		}

		if err := datadir.WriteFormat(r.FS, dir, clusterID); err != nil {
			r.Damage.Set(datadir.FormatFile, &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()})
			return
		}
		r.logRepair(filepath.Join(subdir, datadir.FormatFile), int64(len(want)))
	}

	r.Damage.Set(datadir.FormatFile, nil)
}

// VerifyStateFile verifies a table of the state or of a snapshot, and records any damage. It ignores other
// files.
func (r *Repairer) VerifyStateFile(ctx context.Context, path string) error {
	if filepath.Ext(path) != ".sst" {
		return nil
	}
	err := r.State.VerifyTable(ctx, path)
	if errors.Is(err, record.ErrCorrupt) {
		d := &raftnode.Damage{Remedy: raftnode.RemedyNewDisk, Detail: err.Error()}
		r.Damage.Set(filepath.Join(datadir.StateDir, filepath.Base(path)), d)
	}
	return err
}

// SegmentCheck is the outcome of a repair.
type SegmentCheck struct {
	damaged []record.Header // the appends that are still unreadable
	Written int64           // bytes
	Err     error           // nil if the segment is intact now
}

// lastDamage returns the position in the file of the last damage that was found.
func (c SegmentCheck) lastDamage() int64 {
	_, off, _ := DamagedPosition(c.Err)
	if len(c.damaged) > 0 {
		return max(off, int64(c.damaged[len(c.damaged)-1].Ref.Off))
	}
	return off
}

// DamagedPosition returns the segment file and the position that an error names.
func DamagedPosition(err error) (file string, off int64, ok bool) {
	if corrupt, ok := errors.AsType[*segment.CorruptError](err); ok {
		return corrupt.File, corrupt.Off, true
	}
	if short, ok := errors.AsType[*segment.ShortError](err); ok {
		return short.File, short.Found, true
	}
	return "", 0, false
}

// CheckSegment verifies and repairs a segment of this node.
func (r *Repairer) CheckSegment(ctx context.Context, id segment.ID) SegmentCheck {
	var file segment.File
	var removed retention.Removed
	exists := false
	err := r.State.Read(func(rd *state.Reader) error {
		removed = rd.Removed(id.Queue)
		file, exists = rd.SegmentFile(id)
		return nil
	})
	if err != nil {
		return SegmentCheck{Err: err}
	}
	if !exists {
		r.Damage.Set(SegmentPath(id), nil)
		return SegmentCheck{}
	}

	missing := r.isMissing(file.Path) && !r.relinkFromSnapshot(file)
	check := r.RepairSegment(ctx, file, removed.Keeps)
	if missing && file.Index == "" && check.Err == nil && !r.Suspended && r.Clustered {
		r.Log.Warn().Str("file", file.Path).Msg("an open segment was deleted, restarting the broker to reopen it")
		r.repairFormat() // it may have been deleted too, and the start needs it
		r.Restart()
	}
	return check
}

func (r *Repairer) isMissing(path string) bool {
	_, err := r.FS.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// relinkFromSnapshot brings back a deleted segment to which this node's snapshot still has a link. That
// link may be the last good copy, and the next snapshot would replace it.
func (r *Repairer) relinkFromSnapshot(file segment.File) bool {
	m := r.NewestSnapshot()
	if m == nil {
		return false
	}
	link, ok := m.File(snapshot.SegmentPath(segment.ID{Queue: file.Queue, Seg: file.Seg}))
	dir := snapshot.Describe(r.FS, filepath.Join(r.Dir, datadir.SnapshotsDir), m).Dir
	if !ok || r.FS.MkdirAll(filepath.Dir(file.Path), 0o755) != nil ||
		r.FS.Link(link.In(r.FS, dir), file.Path) != nil {
		return false
	}
	_ = durable.SyncDir(r.FS, filepath.Dir(file.Path)) // if the link is lost again, startup restores the snapshot
	r.logRepair(SegmentPath(segment.ID{Queue: file.Queue, Seg: file.Seg}), link.Length)
	return true
}

// RepairSegment verifies and repairs a segment, which may be a link in a snapshot, and records the outcome.
func (r *Repairer) RepairSegment(ctx context.Context, file segment.File, keeps func(record.Header) bool) SegmentCheck {
	id := segment.ID{Queue: file.Queue, Seg: file.Seg}
	path := SegmentPath(id)
	members, _ := r.Node.OtherMembers()
	result, err := file.Repair(ctx, keeps, r.CopiesOf(id, members, r.State.Applied()))
	r.ReportBadCopies(ctx, id, members, result)

	check := SegmentCheck{damaged: result.Damaged, Written: result.Written, Err: repairError(result, err)}
	if check.Err == nil && result.Written > 0 {
		if again, err := file.Repair(ctx, keeps, nil); err != nil || len(again.Damaged) > 0 {
			check.Err = errNotKept
		}
	}
	if errors.Is(check.Err, ErrNoCopy) {
		check.Err = r.withAdvice(ctx, id, members, check)
	}

	switch {
	case ctx.Err() != nil:
	case check.Err != nil:
		d := r.describeDamage(id, check)
		r.Damage.Set(path, &d)
		check.Err = fmt.Errorf("%s is damaged: %w", path, check.Err)
	default:
		r.Damage.Set(path, nil)
		if result.Written > 0 {
			r.logRepair(path, result.Written)
		}
	}
	return check
}

// withAdvice returns the error of a segment without a good copy, with what may still bring the records back.
func (r *Repairer) withAdvice(ctx context.Context, id segment.ID, members []string, check SegmentCheck) error {
	req := raftnode.FileRequest{Queue: id.Queue, Seg: id.Seg, Off: check.lastDamage()}
	if r.LogHas(id, req.Off) {
		return fmt.Errorf("%w; node %d %w", check.Err, r.NodeID, ErrRebuild)
	}

	for _, member := range members {
		switch has, err := r.Node.FetchFile(ctx, member, raftnode.FileLogged, req); {
		case err != nil:
			return fmt.Errorf("waiting for a copy from %w", err)
		case string(has) == "true":
			return fmt.Errorf("%w; node %s %w", check.Err, member, ErrRebuild)
		}
	}

	switch {
	case errors.Is(check.Err, ErrUnlisted):
		return fmt.Errorf("%w: delete the queue, or restore a backup", check.Err)
	case r.Suspended:
		return fmt.Errorf("%w; if no node can start, restore a backup", check.Err)
	}
	return check.Err
}

func (r *Repairer) logRepair(path string, bytes int64) {
	r.Log.Warn().Str("file", path).Int64("bytes", bytes).
		Msg("damaged file repaired; replace the disk if this happens again")
}

// repairError returns nil if a repair has succeeded, and ErrNoCopy if it never can.
func repairError(result segment.RepairResult, err error) error {
	unavailable := cmp.Or(result.Unavailable...)
	switch {
	case err != nil && !errors.Is(err, record.ErrCorrupt), err == nil && len(result.Damaged) == 0:
		return err
	case unavailable != nil:
		return fmt.Errorf("waiting for a copy from %w", unavailable)
	case err != nil:
		return fmt.Errorf("%w: %w; %w", ErrNoCopy, err, ErrUnlisted)
	}
	return ErrNoCopy
}

func (r *Repairer) describeDamage(id segment.ID, check SegmentCheck) raftnode.Damage {
	queue := id.Queue
	d := raftnode.Damage{Detail: check.Err.Error()}
	// A node that is behind may only lack the command that has removed the records.
	switch status := r.Node.Status(); {
	case errors.Is(check.Err, ErrRebuild) && (status.CaughtUp || status.Leader == ""):
		d.Remedy = raftnode.RemedyRebuild
	case errors.Is(check.Err, ErrNoCopy) && status.CaughtUp:
		d.Remedy = raftnode.RemedyGiveUp
	case errors.Is(check.Err, errNotKept), errors.Is(check.Err, syscall.EIO), errors.Is(check.Err, syscall.EROFS):
		d.Remedy = raftnode.RemedyNewDisk
	}

	var names []string
	_ = r.State.Read(func(rd *state.Reader) error { // a state that has failed has no names
		if config, ok := rd.QueueByID(queue); ok {
			d.Tenant = config.Tenant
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

// CopiesOf returns the members' copies of a segment, as it was at the index applied.
func (r *Repairer) CopiesOf(id segment.ID, members []string, applied uint64) (copies []segment.Copy) {
	for _, member := range members {
		copies = append(copies, func(ctx context.Context, off int64, n int) ([]byte, error) {
			ctx, cancel := context.WithTimeout(ctx, copyTimeout*time.Duration(1+n/raftnode.ReadAheadBytes))
			defer cancel()
			req := raftnode.FileRequest{Queue: id.Queue, Seg: id.Seg, Applied: applied, Off: off, Length: int64(n)}
			return r.Node.FetchFile(ctx, member, raftnode.FileSegment, req)
		})
	}
	return copies
}

// ReportBadCopies tells the members whose copies are damaged too. A member that misses the message finds
// the damage in its scrub.
func (r *Repairer) ReportBadCopies(ctx context.Context, id segment.ID, members []string, result segment.RepairResult) {
	for i, member := range members {
		if result.Bad[i] {
			_, _ = r.Node.FetchFile(ctx, member, raftnode.FileCheck, raftnode.FileRequest{Queue: id.Queue, Seg: id.Seg})
		}
	}
}

// RepairAppend makes one attempt to repair an append. It takes no lock of the state.
func (r *Repairer) RepairAppend(ctx context.Context, queue record.QueueID, ref record.Ref) error {
	id := segment.ID{Queue: queue, Seg: ref.Seg}
	file, _ := r.Segments.View(queue).File(id.Seg)
	members, _ := r.Node.OtherMembers()
	result, err := file.RepairAppend(ctx, int64(ref.Off), r.CopiesOf(id, members, r.State.Applied()))
	err = repairError(result, err)
	if err == nil && result.Written > 0 {
		r.logRepair(SegmentPath(id), result.Written)
	}
	return err
}

// AwaitRepair returns once an append that apply needs is readable. Apply holds the lock of the state
// meanwhile. The node that proposed the command could read the append, so a good copy existed then. If the
// other nodes have since removed the append, this node needs a snapshot.
// Closing stopping ends the wait.
func (r *Repairer) AwaitRepair(queue record.QueueID, h record.Header, stopping <-chan struct{}) error {
	for {
		err := r.RepairAppend(r.Running, queue, h.Ref)
		if err == nil || r.Running.Err() != nil {
			return err
		}
		if errors.Is(err, ErrNoCopy) {
			if index, err := r.Node.LeaderApplied(r.Running); err == nil && index > r.State.Applied() {
				r.NeedSnapshot()
				return ErrReceiving
			}
		}

		path := SegmentPath(segment.ID{Queue: queue, Seg: h.Ref.Seg})
		r.Damage.Set(path, &raftnode.Damage{Detail: "applying the log has stopped: " + err.Error()})
		select {
		case <-time.After(time.Second):
		case <-r.Running.Done():
		case <-stopping:
			return err
		}
	}
}

// Unrecoverable returns the damaged appends of a queue of which no node has a good copy. It first tries to
// repair them. It fails if a member cannot be asked. Without force, it also fails if a rebuild would recover
// records of any queue, because a give-up takes a snapshot (broker/flush.go).
func (r *Repairer) Unrecoverable(ctx context.Context, queue record.QueueID, force bool) ([]record.Header, error) {
	var appends []record.Header
	for _, d := range r.Damage.List() {
		id, ok := r.Segments.IDOf(d.File)
		if !ok || (id.Queue != queue && force) {
			continue
		}

		check := r.CheckSegment(ctx, id)
		switch {
		case errors.Is(check.Err, ErrRebuild) && !force:
			return nil, fmt.Errorf("%w; a give-up of any queue would end that, so it needs --force", check.Err)
		case check.Err != nil && !errors.Is(check.Err, ErrNoCopy): // a rebuild may be under way
			return nil, check.Err
		case id.Queue != queue:
			continue
		case errors.Is(check.Err, ErrUnlisted):
			return nil, check.Err
		}
		appends = append(appends, check.damaged...)
	}
	return appends, nil
}
