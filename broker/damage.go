package broker

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"

	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/internal/base/durable"
	"queen/stages/record"
)

// damageList holds the files that are damaged, or may be. Paths are relative to the data directory.
type damageList struct {
	fs   vfs.FS
	dir  string
	log  zerolog.Logger
	wake chan struct{} // wakes repairLoop

	mu       sync.Mutex
	suspects map[string]bool // not checked yet
	files    map[string]raftnode.Damage

	saveMu sync.Mutex // serializes the writes of DAMAGED
}

func newDamageList(fs vfs.FS, opts Options) *damageList {
	return &damageList{fs: fs, dir: opts.Dir, log: opts.Log, wake: make(chan struct{}, 1)}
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

// remember records the damage of a file, or with nil that the file is intact. It reports whether that is news.
func (l *damageList) remember(path string, d *raftnode.Damage) (changed bool) {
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

// set calls remember, and keeps the file DAMAGED current.
func (l *damageList) set(path string, d *raftnode.Damage) {
	if !l.remember(path, d) {
		return
	}
	if d != nil {
		l.log.Error().Str("file", path).Str("detail", d.Detail).Msg("damaged file found")
	}
	l.saveMu.Lock()
	defer l.saveMu.Unlock()
	var text []byte
	for _, d := range l.list() {
		text = fmt.Appendln(text, d.File)
	}
	if err := durable.WriteFile(l.fs, l.dir, damagedFile, text); err != nil {
		l.log.Warn().Err(err).Msg("cannot store the list of damaged files; after a restart, the scrub finds them")
	}
}

// load reads the file DAMAGED. Each file counts as damaged until it is checked.
func (l *damageList) load() {
	text, _ := readSmallFile(l.fs, filepath.Join(l.dir, damagedFile)) // the scrub finds what is not listed
	paths := strings.Split(text, "\n")
	for _, path := range paths[:len(paths)-1] {
		l.suspect(path)
		l.remember(path, &raftnode.Damage{Detail: "the file has not been checked since the start"})
	}
}

// replace forgets the damage of files that a snapshot replaces, and records the snapshot's.
func (l *damageList) replace(segments []segment.ID) {
	for _, d := range l.list() {
		l.set(d.File, nil)
	}
	for _, id := range segments {
		l.set(segmentPath(id), &raftnode.Damage{Detail: "no good copy was available for the snapshot"})
	}
}

func (l *damageList) suspectSegment(id segment.ID) { l.suspect(segmentPath(id)) }

// segmentPath returns the path of a segment, relative to the data directory.
func segmentPath(id segment.ID) string { return filepath.Join(segmentsDir, id.Path()) }

// HasDamage reports whether this node knows of a damaged file that is not repaired yet.
func (b *Broker) HasDamage() bool { return b.damage.any() }

// repairForReader reports whether an append that a reader could not read is intact now. So a client does
// not notice the damage, unless the repair has to wait.
func (b *Broker) repairForReader(ctx context.Context, queue record.QueueID, ref record.Ref) bool {
	select {
	case <-b.started:
	default:
		return false
	}
	known := b.damage.has(segmentPath(segment.ID{Queue: queue, Seg: ref.Seg})) // repairLoop is trying already
	return !known && b.repairer.repairAppend(ctx, queue, ref) == nil
}

// repairForApply returns once an append that apply needs is readable, or cannot become readable.
func (b *Broker) repairForApply(queue record.QueueID, h record.Header) error {
	if b.opts.Cluster == nil {
		return errNoCopy
	}
	<-b.started // nothing is committed before raft has started
	return b.repairer.awaitRepair(queue, h)
}
