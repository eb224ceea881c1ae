package broker

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"

	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/broker/snapshot"
	"queen/broker/state"
)

// look reads the parts of the folder, and refuses them if they do not fit together. Afterwards
// everything that the state does not know is removed from the segments for good; that is only
// allowed if the log holds it. look changes nothing on the disk, with two exceptions: it repairs a
// raft log that a power loss left torn, and it replaces a state or segments that are lost or behind
// from a snapshot.
func (b *Broker) look(seed [16]byte) error {
	if err := b.finishRestore(seed); err != nil {
		return err
	}
	if err := sameCluster(b.disk, b.o.Dir, seed); err != nil {
		return err
	}
	whole, broken, err := b.findSnapshots(seed)
	if err != nil {
		return err
	}
	missing := b.load(seed)
	if missing != nil && (whole == nil || !errors.Is(missing, segment.ErrShort)) {
		return withBroken(missing, broken)
	}
	if err := b.openLogInside(); err != nil {
		return err
	}
	if whole != nil && (missing != nil || b.state.Applied() < whole.Index) {
		if err := b.restore(whole, missing, seed); err != nil {
			return withBroken(err, broken)
		}
	}
	return withBroken(b.validateLog(), broken)
}

// load opens the segments and reads the state. It changes nothing.
func (b *Broker) load(seed [16]byte) error {
	var generation [4]byte // of references to segments: a new one at each boot
	_, err := io.ReadFull(b.o.Rand, generation[:])
	if err != nil {
		return fmt.Errorf("generation of the segments: %w", err)
	}
	b.segs, err = segment.Open(segment.Options{
		FS:         b.disk,
		Dir:        filepath.Join(b.o.Dir, segmentsDir),
		SealBytes:  b.o.SealBytes,
		Generation: binary.BigEndian.Uint32(generation[:]),
	})
	if err != nil {
		return fmt.Errorf("open segments: %w", err)
	}
	folder := filepath.Join(b.o.Dir, stateDir)
	err = ofState(folder, func() error {
		b.state, err = state.Load(state.Options{
			FS:       b.disk,
			Dir:      folder,
			Segments: b.segs,
			Filters:  b.o.Filters,
			Fatal:    b.fatal,
		})
		return err
	})
	if err != nil {
		return err
	}
	return b.sameSeed(seed) // before raft runs: it would apply the log of another cluster
}

// unload closes what load opened.
func (b *Broker) unload() error {
	var errs []error
	if b.state != nil {
		errs = append(errs, b.state.Close())
	}
	errs = append(errs, b.segs.Close())
	b.state = nil
	b.segs = nil
	return errors.Join(errs...)
}

// openLogInside opens the raft log if there is one.
func (b *Broker) openLogInside() error {
	inside, err := contents(b.disk, filepath.Join(b.o.Dir, raftDir))
	if err != nil {
		return err
	}
	// opening would create a log, so look first; in tests it is in memory, and has to be opened to
	// know
	if len(inside) > 0 || b.o.FS != nil {
		return b.openLog()
	}
	return nil
}

// validateLog refuses a log that does not match the state and the segments.
func (b *Broker) validateLog() error {
	last, err := raftnode.Check(filepath.Join(b.o.Dir, raftDir), b.store, b.state.Applied(), b.base)
	if err != nil || last > 0 {
		return err
	}
	queues, err := b.segs.Queues()
	if err != nil || b.state.Applied() > 0 { // without log entries, the state comes from a snapshot that a leader sent
		return err
	}
	if len(queues) > 0 {
		return fmt.Errorf("data folder %s: %s holds the records of %d queues but %s and %s hold nothing: "+
			"they are lost, restore the folder from a copy",
			b.o.Dir, segmentsDir, len(queues), raftDir, stateDir)
	}
	b.o.Log.Info().Str("dir", b.o.Dir).Msg("the data folder is empty: a new log begins")
	return nil
}

func (b *Broker) openLog() (err error) {
	open := b.o.OpenStore
	if open == nil {
		open = func(dir string) (raftnode.Store, error) { return raftnode.OpenDisk(dir, 0, b.o.Log) }
	}
	b.store, err = open(filepath.Join(b.o.Dir, raftDir))
	return err
}

// begin creates missing parts, cuts the segments back to the state, and starts raft, which replays
// the rest.
func (b *Broker) begin(ctx context.Context, seed [16]byte) error {
	line := formatWhole
	if b.o.Cluster != nil {
		line = formatMember
	}
	if err := makeParts(b.disk, b.o.Dir, line, seed); err != nil {
		return err
	}
	if b.store == nil {
		if err := b.openLog(); err != nil {
			return err
		}
	}
	if err := ofState(filepath.Join(b.o.Dir, stateDir), b.state.Begin); err != nil {
		return err
	}
	if err := snapshot.Clean(b.disk, b.snapshotsAt(), ""); err != nil {
		return err
	}
	if err := snapshot.CleanIncoming(b.disk, b.snapshotsAt()); err != nil {
		return err
	}
	cluster, err := b.joinCluster(seed)
	if err != nil {
		return err
	}
	cache := int64(-1) // a single node has no followers that read the log back
	if cluster != nil {
		cache = 0
	}
	b.node, err = raftnode.Open(ctx, raftnode.Options{
		Cluster: cluster, Admit: b.admitForwarded, Snapshots: transfers{b: b}, Base: b.base, Restart: b.restart,
		Dir: filepath.Join(b.o.Dir, raftDir), NodeID: strconv.Itoa(b.o.NodeID), Now: b.o.Now, Elapsed: b.o.Elapsed,
		Log: b.o.Log,
		OpenStore: func(string) (raftnode.Store, error) {
			store := b.store
			b.store = nil // the node closes the store, even if it does not start
			return store, nil
		},
		Rand: b.o.Rand, Fatal: b.fatal,
		CacheBytes: cache,
	}, machine{State: b.state, wake: b.wake})
	return err
}

// ofState runs a step of opening the state. Some damage makes pebble panic, and some gives an error
// of many lines; ofState turns both into an error of one line.
func ofState(dir string, open func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("open state %s: the folder is damaged, restore it from a copy: %v", dir, p)
		}
	}()
	if err = open(); err != nil && strings.Contains(err.Error(), "\n") {
		err = errors.New(strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return err
}
