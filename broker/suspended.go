package broker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"
	"time"

	"queen/broker/datadir"
	"queen/broker/datadir/repair"
	"queen/broker/raftnode"
	"queen/broker/raftnode/raftlog"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/internal/base/durable"
	"queen/internal/base/retry"
	"queen/stages/record"
)

// A cluster member whose data is incomplete starts suspended. It keeps its raft log, term and vote, takes
// part in elections, and lets other nodes read its segments. It applies nothing, serves no client and
// never leads. Once it has completed its data, it restarts. So the state is never replaced while it is
// in use. There are two reasons for a suspension:
//
//   - The leader has truncated entries that the node needs. The node then downloads a snapshot. The
//     download deletes the segments that the cluster has expired, so the node first writes the file
//     RECEIVING, which suspends every start until a snapshot is installed.
//   - Startup has found a damaged segment that it cannot do without. The node repairs the segment. If no
//     peer has a copy, the node downloads a snapshot instead.

const (
	minSuspendedRetry = 250 * time.Millisecond
	maxSuspendedRetry = 5 * time.Second
	// minSuspension delays the download for damage that was known before the start. The damage may have come
	// with the last snapshot, and the node would otherwise restart all the time.
	minSuspension = time.Minute
)

var errNoLeaderKnown = errors.New("no leader is known")

// suspension is the state of a suspended node.
type suspension struct {
	cause       error       // repair.ErrReceiving, or why the segments could not be loaded
	damaged     *segment.ID // the segment that cause names, if a repair may help
	mustReceive atomic.Bool // the node needs a snapshot
	lastErr     atomic.Pointer[error]
}

// describe returns the text for Status.Suspended. s may be nil.
func (s *suspension) describe() string {
	if s == nil {
		return ""
	}
	if err := s.lastErr.Load(); err != nil {
		return fmt.Sprintf("%v; the last attempt failed: %v", s.cause, *err)
	}
	return s.cause.Error()
}

// maySuspend is false if no other node could complete this node's data.
func (b *Broker) maySuspend() bool {
	stage, _ := datadir.ReadSmallFile(b.disk, b.path(datadir.RecoveryFile))
	recovering := b.opts.ForceRecover && stage != recoveryDone
	return b.opts.Cluster != nil && !recovering && (stage == "" || stage == recoveryDone)
}

// loadSuspended loads the state without the segments. It returns cause if a suspension cannot help.
func (b *Broker) loadSuspended(clusterID [16]byte, cause error) error {
	s := &suspension{cause: cause}
	file, _, isDamage := repair.DamagedPosition(cause)
	switch {
	case !b.maySuspend():
		return cause
	case isDamage:
		id, _ := b.segments.IDOf(file)
		s.damaged = &id
	case errors.Is(cause, repair.ErrReceiving):
		s.mustReceive.Store(true)
	default:
		return cause
	}

	b.suspension = s
	if err := b.unload(); err != nil {
		return err
	}
	if err := b.load(clusterID); err != nil {
		return err
	}
	if err := b.openLogIfExists(); err != nil {
		return err
	}
	_, err := raftlog.Check(b.path(datadir.RaftDir), b.logStore, b.state.Applied(), b.base)
	return err
}

// markReceiving writes the file RECEIVING. The download deletes this node's own snapshot, so the file
// stores the snapshot's last entry, which the raft log may lack.
func (b *Broker) markReceiving() error {
	text := fmt.Appendf(nil, "%d %d\n", b.base.Index, b.base.Term)
	return durable.WriteFile(b.disk, b.opts.Dir, datadir.ReceivingFile, text)
}

// loadReceivingMark reports whether the node has to go on with a download.
func (b *Broker) loadReceivingMark() (receiving bool, _ error) {
	path := b.path(datadir.ReceivingFile)
	text, err := datadir.ReadSmallFile(b.disk, path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}

	var base raftlog.Base
	if err == nil {
		_, err = fmt.Sscanf(text, "%d %d\n", &base.Index, &base.Term)
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", path, err)
	}

	if base.Index > b.base.Index {
		b.base = base
	}
	// A forced recovery uses the node's old data. It fails if the download has deleted any.
	return b.maySuspend(), nil
}

// clearReceivingMark removes RECEIVING, if a forced recovery has ignored it.
func (b *Broker) clearReceivingMark() error {
	err := b.disk.Remove(b.path(datadir.ReceivingFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(err, durable.SyncDir(b.disk, b.opts.Dir))
}

// needSnapshot is called when the leader has removed entries or records that this node needs.
func (b *Broker) needSnapshot() {
	if b.suspension != nil {
		b.suspension.mustReceive.Store(true)
		return
	}
	b.restartOnce.Do(func() {
		if err := b.markReceiving(); err != nil {
			b.fatal(fmt.Errorf("prepare to download a snapshot: %w", err))
		} else if b.failure.Load() == nil {
			b.opts.Log.Warn().Uint64("applied", b.state.Applied()).
				Msg("the leader no longer has what this node needs, restarting the broker to download a snapshot")
			b.opts.Restart()
		}
	})
}

// suspendedLoop completes the data of a suspended node, and then restarts the node.
func (b *Broker) suspendedLoop(ctx context.Context, clusterID [16]byte) {
	s := b.suspension
	b.opts.Log.Warn().AnErr("why", s.cause).Msg("this node only votes until its data is complete")
	d := &snapshot.Download{FS: b.disk, Root: b.path(datadir.SnapshotsDir), Segments: b.segments}
	downloadAt := b.opts.Now()
	if s.damaged != nil && b.damage.Has(repair.SegmentPath(*s.damaged)) {
		downloadAt = downloadAt.Add(minSuspension)
	}

	for delay := minSuspendedRetry; ; delay = min(2*delay, maxSuspendedRetry) {
		err := repair.ErrNoCopy
		if s.damaged != nil { // a repair needs no leader, so it comes first
			// If the repair finds nothing to do, a restart would fail again.
			if check := b.repairer.CheckSegment(ctx, *s.damaged); check.Err != nil || check.Written > 0 {
				err = check.Err
			}
		}
		if (err != nil && s.mustReceive.Load()) ||
			(errors.Is(err, repair.ErrNoCopy) && !b.opts.Now().Before(downloadAt)) {
			err = b.download(ctx, d, clusterID)
		}

		switch last := s.lastErr.Swap(&err); {
		case ctx.Err() != nil:
			return
		case err == nil:
			s.lastErr.Store(nil)
			b.opts.Restart()
			return
		case errors.Is(err, raftlog.ErrDiverged):
			b.fatal(err)
			return
		case errors.Is(err, errNoLeaderKnown): // normal right after the start
		case last == nil || (*last).Error() != err.Error():
			b.opts.Log.Warn().Err(err).Msg("cannot complete this node's data yet, retrying")
		}

		b.space.Check()
		if retry.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// download makes one attempt to get the leader's snapshot, which the next startup installs.
func (b *Broker) download(ctx context.Context, d *snapshot.Download, clusterID [16]byte) error {
	from, m, err := b.askForOffer(ctx, clusterID)
	if err != nil {
		return err
	}

	b.opts.Log.Info().Uint64("entry", m.Applied).Uint64("applied", b.state.Applied()).
		Msg("receiving snapshot from leader")
	if err := d.Compare(ctx, m, from); err != nil {
		return err
	}
	if err := b.markReceiving(); err != nil {
		return err
	}

	snap, err := d.Fetch(ctx, m, from)
	if err != nil {
		return err
	}
	if err := b.verifySnapshot(&snap, b.state.Now()); err != nil {
		return err
	}
	b.damage.Replace(d.Damaged)

	// RESTORE is written before the snapshot is renamed into place. Otherwise a startup after a crash would
	// mistake the snapshot for a local one, and expect the raft log to continue from its index.
	text := []byte(snap.Name + "\n" + fromLeader + "\n")
	if err := durable.WriteFile(b.disk, b.opts.Dir, datadir.RestoreFile, text); err != nil {
		return err
	}
	if err := snapshot.Commit(b.disk, snap); err != nil { // startup ignores a RESTORE whose snapshot is missing
		return err
	}

	b.opts.Log.Warn().Str("snapshot", snap.Name).Int64("bytes", d.Fetched).
		Msg("snapshot received, restarting the broker to install it")
	return nil
}

// askForOffer asks the leader for a snapshot that can have followed from this node's state.
func (b *Broker) askForOffer(ctx context.Context, clusterID [16]byte) (*sender, *snapshot.Manifest, error) {
	members, hasLeader := b.node.OtherMembers()
	if !hasLeader {
		return nil, nil, errNoLeaderKnown
	}

	var got offerResponse
	text, err := b.node.FetchFile(ctx, members[0], raftnode.FileOffer, raftnode.FileRequest{})
	if err == nil {
		err = json.Unmarshal(text, &got)
	}
	if err != nil {
		return nil, nil, err
	}

	m, err := snapshot.Decode(got.Manifest)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("manifest: %w", err)
	case clusterID != [16]byte{} && m.ClusterID != clusterID:
		return nil, nil, fmt.Errorf("the snapshot has cluster ID %x, but this node has %x", m.ClusterID, clusterID)
	case m.Applied < b.state.Applied():
		return nil, nil, fmt.Errorf("the leader has applied only entry %d", m.Applied)
	case got.Now < b.state.Now():
		return nil, nil, fmt.Errorf("the leader has later entries than this node, but an earlier log clock: %w",
			raftlog.ErrDiverged)
	}
	return &sender{broker: b, members: members, index: m.Applied}, m, nil
}

// sender implements snapshot.Sender.
type sender struct {
	broker  *Broker
	members []string // the first has made the offer, and the others may have what is damaged there
	index   uint64   // of the offer
}

// Digest implements snapshot.Sender.
func (s *sender) Digest(ctx context.Context, path string, length int64) (end int64, digest []byte, _ error) {
	var got digestResponse
	req := raftnode.FileRequest{Snapshot: s.index, Path: path, Length: length}
	text, err := s.broker.node.FetchFile(ctx, s.members[0], raftnode.FileDigest, req)
	if err == nil {
		err = json.Unmarshal(text, &got)
	}
	return got.End, got.Digest, err
}

// Read implements snapshot.Sender.
func (s *sender) Read(ctx context.Context, path string, off int64) ([]byte, error) {
	req := raftnode.FileRequest{Snapshot: s.index, Path: path, Off: off}
	return s.broker.node.FetchFile(ctx, s.members[0], raftnode.FileRead, req)
}

// Repair implements snapshot.Sender.
func (s *sender) Repair(
	ctx context.Context, f segment.File, keeps func(record.Header) bool,
) (segment.RepairResult, error) {
	id := segment.ID{Queue: f.Queue, Seg: f.Seg}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	copies := s.broker.repairer.CopiesOf(id, s.members, s.index)
	copies[0] = func(ctx context.Context, off int64, n int) ([]byte, error) {
		req := raftnode.FileRequest{Snapshot: s.index, Path: snapshot.SegmentPath(id), Off: off, Length: int64(n)}
		part, err := s.broker.node.FetchFile(ctx, s.members[0], raftnode.FileRead, req)
		if err != nil {
			cancel(err)
		}
		return part, err
	}

	result, err := f.Repair(ctx, keeps, copies)
	if ctx.Err() != nil {
		return result, context.Cause(ctx)
	}
	s.broker.repairer.ReportBadCopies(ctx, id, s.members, result)
	return result, err
}
