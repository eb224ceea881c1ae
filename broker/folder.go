package broker

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/durable"
)

// Names in the data folder (docs/formats.md section 1).
const (
	formatFile  = "FORMAT"
	formatTemp  = formatFile + durable.TempExt
	lockFile    = "LOCK"
	raftDir     = "raft"
	stateDir    = "state"
	segmentsDir = "segments"

	snapshotsDir = "snapshots"
	restoreFile  = "RESTORE"
	// second line of RESTORE if the snapshot came from another node: the raft log then continues
	// from it
	fromLeader = "from leader"

	formatWhole  = "queen data 1" // the raft log begins with its first entry
	formatCut    = "queen data 2" // the log may begin later, after the entry that a snapshot covers
	formatMember = "queen data 3" // the same, for one node of several
	noSeed       = "seed -"       // of a node that does not know its cluster's seed yet
)

// seedOf reads the cluster seed from FORMAT. If the folder is new, it creates FORMAT. A single node
// then takes a new seed from random. One of several nodes creates none: it learns the seed from the
// log, and has zeros until then.
func seedOf(disk vfs.FS, dir string, random io.Reader, several bool) (seed [16]byte, err error) {
	text, err := readFile(disk, filepath.Join(dir, formatFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := mustBeNew(disk, dir); err != nil {
			return seed, err
		}
		if several {
			return seed, writeFormat(disk, dir, formatMember, seed)
		}
		if _, err := io.ReadFull(random, seed[:]); err != nil {
			return seed, fmt.Errorf("cluster seed: %w", err)
		}
		return seed, writeFormat(disk, dir, formatWhole, seed)
	case err != nil:
		return seed, fmt.Errorf("data folder: %w", err)
	}
	if seed, err = parseFormat(dir, text); err == nil && seed == [16]byte{} && !several {
		err = fmt.Errorf("data folder %s is of a node that waits for its cluster: "+
			"start it as a member again (QUEEN_RAFT_PEERS or QUEEN_RAFT_JOIN), or use another folder", dir)
	}
	return seed, err
}

// ownParts are the parts that hold a copy of FORMAT, because nothing else in them says which
// cluster they belong to. The state has its seed in a row.
func ownParts() []string { return []string{raftDir, segmentsDir} }

// sameCluster refuses a folder if one of its parts belongs to another cluster or does not say to
// which. It changes nothing.
func sameCluster(disk vfs.FS, dir string, seed [16]byte) error {
	for _, part := range ownParts() {
		text, err := readFile(disk, filepath.Join(dir, part, formatFile))
		if errors.Is(err, fs.ErrNotExist) {
			inside, err := contents(disk, filepath.Join(dir, part))
			if err != nil {
				return err
			}
			if len(inside) > 0 {
				return fmt.Errorf("data folder %s: %s holds %s but no %s, so it cannot be told whose it is: "+
					"restore the folder from one copy", dir, part, inside[0], formatFile)
			}
			continue
		}
		if err != nil {
			return fmt.Errorf("data folder: %w", err)
		}
		have, err := parseFormat(filepath.Join(dir, part), text)
		if err != nil {
			return err
		}
		// zeros: a process stopped while it wrote a seed that it had just learned
		if have != seed && seed != [16]byte{} && have != [16]byte{} {
			return twoClusters(dir, part, have, seed)
		}
	}
	return nil
}

func twoClusters(dir, part string, have, seed [16]byte) error {
	return fmt.Errorf("data folder %s: %s has the seed %x but %s is of the cluster with the seed %x: "+
		"its parts come from two clusters, restore the folder from one copy",
		dir, formatFile, seed, part, have)
}

// contents lists the files of a part except its FORMAT. A missing part is empty.
func contents(disk vfs.FS, dir string) ([]string, error) {
	names, err := disk.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == formatFile || name == formatTemp })
	slices.Sort(names)
	return names, nil
}

// mustBeNew refuses a folder that has lost its FORMAT: a new seed would change the UUID of every
// id.
func mustBeNew(disk vfs.FS, dir string) error {
	for _, name := range []string{raftDir, stateDir, segmentsDir, snapshotsDir} {
		inside, err := disk.List(filepath.Join(dir, name))
		if err == nil && len(inside) > 0 {
			return fmt.Errorf("data folder %s holds %s but no %s: restore that file from a copy, or choose an empty folder", dir, name, formatFile)
		}
	}
	return nil
}

func parseFormat(dir, text string) (seed [16]byte, err error) {
	first, rest, _ := strings.Cut(text, "\n")
	if first != formatWhole && first != formatCut && first != formatMember {
		return seed, fmt.Errorf("data folder %s has the format %q, this binary reads %q, %q and %q: "+
			"use the binary that wrote it, or a newer one; if no binary writes this, %s is damaged, "+
			"restore it from a copy",
			dir, first, formatWhole, formatCut, formatMember, formatFile)
	}
	if first == formatMember && rest == noSeed+"\n" {
		return seed, nil
	}
	word, found := strings.CutPrefix(strings.TrimSuffix(rest, "\n"), "seed ")
	if n, err := hex.Decode(seed[:], []byte(word)); !found || len(word) != 32 || err != nil || n != 16 {
		return seed, fmt.Errorf("data folder %s: %s is damaged (%q), restore it from a copy", dir, formatFile, text)
	}
	return seed, nil
}

// writeFormat replaces FORMAT atomically.
func writeFormat(disk vfs.FS, dir, line string, seed [16]byte) error {
	if seed == [16]byte{} {
		return durable.WriteFile(disk, dir, formatFile, []byte(line+"\n"+noSeed+"\n"))
	}
	return durable.WriteFile(disk, dir, formatFile, fmt.Appendf(nil, "%s\nseed %x\n", line, seed))
}

// sayLogIsCut marks the folder before the raft log is cut for the first time, so that binaries
// which need the whole log refuse it. The copies of FORMAT come first.
func sayLogIsCut(disk vfs.FS, dir string) error {
	for _, part := range append(ownParts(), "") {
		part = filepath.Join(dir, part)
		text, err := readFile(disk, filepath.Join(part, formatFile))
		if err != nil {
			return fmt.Errorf("data folder: %w", err)
		}
		seed, err := parseFormat(part, text)
		if err != nil {
			return err
		}
		if !strings.HasPrefix(text, formatWhole+"\n") {
			continue
		}
		if err := writeFormat(disk, part, formatCut, seed); err != nil {
			return err
		}
	}
	return nil
}

// markClustered marks the folder as one node of several, with the seed of its cluster. The copies
// of FORMAT come first.
func markClustered(disk vfs.FS, dir string, seed [16]byte) error {
	for _, part := range append(ownParts(), "") {
		part = filepath.Join(dir, part)
		text, err := readFile(disk, filepath.Join(part, formatFile))
		if err != nil {
			return fmt.Errorf("data folder: %w", err)
		}
		if have, err := parseFormat(part, text); err != nil || strings.HasPrefix(text, formatMember+"\n") &&
			have == seed {
			if err != nil {
				return err
			}
			continue
		}
		if err := writeFormat(disk, part, formatMember, seed); err != nil {
			return err
		}
	}
	return nil
}

func readFile(disk vfs.FS, name string) (string, error) {
	f, err := disk.Open(name)
	if err != nil {
		return "", err
	}
	const most = 4096 // FORMAT has two lines
	text, err := io.ReadAll(io.LimitReader(f, most))
	return string(text), errors.Join(err, f.Close())
}

// makeFolder creates the data folder, durably.
func makeFolder(disk vfs.FS, dir string) error {
	if _, err := disk.Stat(dir); err == nil {
		return nil
	}
	if err := disk.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return durable.SyncDir(disk, filepath.Dir(dir))
}

// makeParts creates the folders inside the data folder and their copies of FORMAT, durably. If the
// entry of a new folder is not synced, a power loss can remove the folder with a synced raft log in
// it.
func makeParts(disk vfs.FS, dir, line string, seed [16]byte) error {
	for _, name := range []string{raftDir, stateDir, segmentsDir} {
		if err := disk.MkdirAll(filepath.Join(dir, name), 0o755); err != nil {
			return fmt.Errorf("data folder: %w", err)
		}
	}
	if err := durable.SyncDir(disk, dir); err != nil {
		return err
	}
	for _, part := range ownParts() {
		if _, err := disk.Stat(filepath.Join(dir, part, formatFile)); err == nil {
			continue
		} else if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("data folder: %w", err)
		}
		if err := writeFormat(disk, filepath.Join(dir, part), line, seed); err != nil {
			return err
		}
	}
	return nil
}

// lock is a flock on the file LOCK, held while the node runs. The kernel releases it when the
// process ends, in whatever way.
type lock struct{ file *os.File }

// takeLock locks the data folder. If another process uses it, the error says so.
func takeLock(dir string) (*lock, error) {
	name := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		return &lock{file: f}, nil
	}
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = fmt.Errorf("data folder %s is in use by another process: stop that process, "+
			"or set QUEEN_RAFT_DIR to another folder", dir)
	} else {
		err = fmt.Errorf("lock %s: %w", name, err)
	}
	return nil, errors.Join(err, f.Close())
}

func (l *lock) release() error {
	if l == nil {
		return nil
	}
	return l.file.Close()
}
