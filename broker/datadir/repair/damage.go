package repair

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"

	"queen/broker/datadir"
	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/internal/base/durable"
)

// DamageList holds the files that are damaged, or may be. Paths are relative to the data directory.
type DamageList struct {
	fs   vfs.FS
	dir  string
	log  zerolog.Logger
	wake chan struct{} // wakes RepairLoop

	mu       sync.Mutex
	suspects map[string]bool // not checked yet
	files    map[string]raftnode.Damage

	saveMu sync.Mutex // serializes the writes of DAMAGED
}

// NewDamageList returns an empty list for the data directory dir.
func NewDamageList(fs vfs.FS, dir string, log zerolog.Logger) *DamageList {
	return &DamageList{fs: fs, dir: dir, log: log, wake: make(chan struct{}, 1)}
}

func (l *DamageList) suspect(path string) {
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
func (l *DamageList) takeDue(all bool) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	paths := slices.Collect(maps.Keys(l.suspects))
	clear(l.suspects)
	for path, d := range l.files {
		if all && (d.Remedy != raftnode.RemedyNewDisk || !strings.HasPrefix(path, datadir.SegmentsDir)) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// remember is the part of Set that is in memory. It reports whether the list has changed.
func (l *DamageList) remember(path string, d *raftnode.Damage) (changed bool) {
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

// List returns the damaged files, sorted by path.
func (l *DamageList) List() []raftnode.Damage {
	l.mu.Lock()
	defer l.mu.Unlock()
	byFile := func(a, b raftnode.Damage) int { return cmp.Compare(a.File, b.File) }
	return slices.SortedFunc(maps.Values(l.files), byFile)
}

// Has reports whether a file is known to be damaged.
func (l *DamageList) Has(path string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, known := l.files[path]
	return known
}

// Any reports whether any file is known to be damaged.
func (l *DamageList) Any() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.files) > 0
}

// Set records the damage of a file, or with nil that it is intact, and keeps DAMAGED current.
func (l *DamageList) Set(path string, d *raftnode.Damage) {
	if !l.remember(path, d) {
		return
	}
	if d != nil {
		l.log.Error().Str("file", path).Str("detail", d.Detail).Msg("damaged file found")
	}

	l.saveMu.Lock()
	defer l.saveMu.Unlock()
	var text []byte
	for _, d := range l.List() {
		text = fmt.Appendln(text, d.File)
	}
	if err := durable.WriteFile(l.fs, l.dir, datadir.DamagedFile, text); err != nil {
		l.log.Warn().Err(err).Msg("cannot store the list of damaged files; after a restart, the scrub finds them")
	}
}

// Load reads the file DAMAGED. Each file counts as damaged until it is checked.
func (l *DamageList) Load() {
	// After an error, the scrub finds what is not listed.
	text, _ := datadir.ReadSmallFile(l.fs, filepath.Join(l.dir, datadir.DamagedFile))
	paths := strings.Split(text, "\n")
	for _, path := range paths[:len(paths)-1] {
		l.suspect(path)
		l.remember(path, &raftnode.Damage{Detail: "the file has not been checked since the start"})
	}
}

// Replace forgets the damage of files that a snapshot replaces, and records the snapshot's.
func (l *DamageList) Replace(segments []segment.ID) {
	for _, d := range l.List() {
		l.Set(d.File, nil)
	}
	for _, id := range segments {
		l.Set(SegmentPath(id), &raftnode.Damage{Detail: "no good copy was available for the snapshot"})
	}
}

// SuspectSegment makes RepairLoop check a segment.
func (l *DamageList) SuspectSegment(id segment.ID) { l.suspect(SegmentPath(id)) }

// SegmentPath returns the path of a segment, relative to the data directory.
func SegmentPath(id segment.ID) string { return filepath.Join(datadir.SegmentsDir, id.Path()) }
