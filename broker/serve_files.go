package broker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/raftnode/snapshot"
	"queen/broker/segment"
	"queen/stages/record"
)

// This file answers the requests with which another node reads the files of this node, to repair a
// segment or to download a snapshot (docs/internals/formats.md section 9).
const (
	maxReadBytes = 64 << 20 // more than the largest append
	// offerIdleTime is how long an offer stays without a request.
	offerIdleTime = 30 * time.Second
)

type offerResponse struct {
	Manifest []byte
	Now      record.Micros // the sender's log clock
}

type digestResponse struct {
	End    int64
	Digest []byte
}

// offer is a snapshot that was taken for one other node. It has a directory of its own, so it delays
// neither this node's snapshots nor the truncation of its log.
type offer struct {
	snapshot.Info
	usedAt time.Time
}

// offers holds the current offers. Adding or removing one also requires snapshots.mu.
type offers struct {
	mu     sync.Mutex
	byNode map[string]*offer
}

// serveFile is the raftnode.FileHandler.
func (b *Broker) serveFile(ctx context.Context, kind string, args url.Values) ([]byte, error) {
	b.serving.RLock()
	defer b.serving.RUnlock()

	var req raftnode.FileRequest
	switch err := json.Unmarshal([]byte(args.Get("request")), &req); {
	case b.running.Err() != nil:
		return nil, errors.New("the node is stopping")
	case err != nil:
		return nil, err
	case req.Off < 0 || req.Length < 0:
		return nil, fmt.Errorf("invalid range: %d bytes at %d", req.Length, req.Off)
	}

	switch kind {
	case raftnode.FileOffer:
		return b.serveOffer(req.From)
	case raftnode.FileDigest:
		return b.serveDigest(ctx, req)
	case raftnode.FileRead:
		dir, f, err := b.offers.find(req, b.opts.Now())
		if err != nil {
			return nil, err
		}
		return b.readPart(f.In(b.disk, dir), req, f.Length)
	case raftnode.FileSegment:
		return b.serveSegment(req)
	case raftnode.FileCheck:
		b.damage.SuspectSegment(segment.ID{Queue: req.Queue, Seg: req.Seg})
		return nil, nil
	case raftnode.FileLogged:
		return json.Marshal(b.logHas(segment.ID{Queue: req.Queue, Seg: req.Seg}, req.Off))
	}
	return nil, fmt.Errorf("unknown request %q", kind)
}

func (b *Broker) serveOffer(to string) ([]byte, error) {
	if members, _ := b.node.OtherMembers(); !slices.Contains(members, to) {
		return nil, fmt.Errorf("node %q is not a member", to)
	}
	if b.suspension != nil || b.failure.Load() != nil {
		return nil, errors.New("the node has no complete data")
	}

	b.snapshots.mu.Lock() // keeps segment files and log entries from being removed
	defer b.snapshots.mu.Unlock()
	root := b.path(datadir.OutgoingDir, to)
	if err := b.withdrawOffers(func(o *offer) bool { return filepath.Dir(o.Dir) == root }); err != nil {
		return nil, err
	}

	m, err := b.take(b.snapshotSource(root, b.node.SnapshotMeta))
	if err != nil {
		return nil, fmt.Errorf("take a snapshot: %w", err)
	}
	if m == nil {
		return nil, errors.New("the node has no data yet")
	}
	b.node.KeepLogFor(to, m.Applied)

	b.offers.mu.Lock()
	defer b.offers.mu.Unlock()
	if b.offers.byNode == nil {
		b.offers.byNode = map[string]*offer{}
	}
	b.offers.byNode[to] = &offer{Info: snapshot.Describe(b.disk, root, m), usedAt: b.opts.Now()}
	b.opts.Log.Info().Uint64("entry", m.Applied).Str("node", to).Msg("sending snapshot to lagging node")
	return json.Marshal(offerResponse{Manifest: m.Encode(), Now: b.state.Now()})
}

// find returns the file that a request names, and the directory of its snapshot.
func (all *offers) find(req raftnode.FileRequest, now time.Time) (dir string, _ snapshot.File, _ error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	o := all.byNode[req.From]
	if o == nil || o.Index != req.Snapshot {
		return "", snapshot.File{}, fmt.Errorf("the snapshot at entry %d was withdrawn", req.Snapshot)
	}
	o.usedAt = now
	f, ok := o.Manifest.File(req.Path)
	if !ok {
		return "", f, fmt.Errorf("the snapshot has no file %q", req.Path)
	}
	return o.Dir, f, nil
}

// withdrawOffers deletes the offers that match. The caller holds snapshots.mu.
func (b *Broker) withdrawOffers(match func(*offer) bool) error {
	var dirs []string
	b.offers.mu.Lock()
	for id, o := range b.offers.byNode {
		if match(o) {
			delete(b.offers.byNode, id)
			dirs = append(dirs, o.Dir)
		}
	}
	b.offers.mu.Unlock()

	var errs []error
	for _, dir := range dirs {
		errs = append(errs, b.disk.RemoveAll(dir))
	}
	return errors.Join(errs...)
}

// expireOffers deletes the offers that nobody reads. If the disk is short, it also deletes those that
// keep removed files on the disk. The other node then continues with a new offer.
func (b *Broker) expireOffers() {
	b.snapshots.mu.Lock()
	defer b.snapshots.mu.Unlock()

	err := b.withdrawOffers(func(o *offer) bool {
		if b.opts.Now().Sub(o.usedAt).Abs() > offerIdleTime {
			return true
		}
		if !b.space.Short() {
			return false
		}
		pinned, err := o.Manifest.PinnedBytes(b.disk, b.path(datadir.StateDir), b.segments.IsDropped)
		return err != nil || pinned >= lowSpaceSnapshotBytes
	})
	if err != nil {
		b.opts.Log.Warn().Err(err).Msg("cannot remove a snapshot that was sent to another node; the next start does")
	}
}

// serveDigest also verifies a file of the state. A segment is verified by its receiver.
func (b *Broker) serveDigest(ctx context.Context, req raftnode.FileRequest) ([]byte, error) {
	dir, f, err := b.offers.find(req, b.opts.Now())
	if err != nil {
		return nil, err
	}
	if err := b.repairer.VerifyStateFile(ctx, f.In(b.disk, dir)); err != nil {
		return nil, err
	}
	f.Length = min(f.Length, req.Length)
	end, digest, err := snapshot.Digest(ctx, b.disk, dir, f)
	if err != nil {
		return nil, err
	}
	return json.Marshal(digestResponse{End: end, Digest: digest})
}

// serveSegment takes no lock of the state, because apply may be waiting for a repair on both nodes.
func (b *Broker) serveSegment(req raftnode.FileRequest) ([]byte, error) {
	applied := b.state.Applied()
	path, _ := b.segments.Paths(segment.ID{Queue: req.Queue, Seg: req.Seg})
	end := req.Off + maxReadBytes
	if b.suspension == nil { // an append may be writing after the end
		file, _ := b.segments.View(req.Queue).File(req.Seg)
		end = file.Length
	}

	part, err := b.readPart(path, req, end)
	wrote := b.suspension == nil && end >= req.Off+req.Length // so missing bytes are damage
	if err == nil && int64(len(part)) < req.Length && applied < req.Applied && !wrote {
		return nil, errors.New("the node has not caught up yet; if it never does, see " +
			"`queen docs operations records-that-no-node-can-read`")
	}
	return part, err
}

// readPart returns as much of a requested range as can be read before the position end. A file that is
// missing or unreadable is a bad copy, and not an error.
func (b *Broker) readPart(path string, req raftnode.FileRequest, end int64) ([]byte, error) {
	f, err := b.disk.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	part := make([]byte, max(0, min(max(req.Length, raftnode.ReadAheadBytes), maxReadBytes, end-req.Off)))
	n, _ := f.ReadAt(part, req.Off)
	return part[:n], nil
}
