// Package backupdir manages a directory of scheduled backups, which are named after the time at which
// they began. It never touches a file with another name.
package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"queen/internal/base/durable"
)

// backupLayout is the name of a backup, such as queen-20261002T030000Z.backup. The names sort by time.
const backupLayout = "queen-20060102T150405Z.backup"

// prepareBackupDir removes what interrupted backups have left in dir, and returns the path for a new backup.
func prepareBackupDir(dir string, now time.Time) (string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	for _, e := range entries {
		if name := e.Name(); strings.HasSuffix(name, durable.TempExt) && isBackup(name[:min(len(name), len(backupLayout))]) {
			err = errors.Join(err, os.Remove(filepath.Join(dir, name)))
		}
	}
	return filepath.Join(dir, now.UTC().Format(backupLayout)), err
}

// pruneBackups removes the oldest backups beside the new backup at path, until at most keep backups remain. It
// returns their names, oldest first. The new backup remains even if a wrong clock makes it look old.
func pruneBackups(path string, keep int) ([]string, error) {
	dir, name := filepath.Split(path)
	older, err := listBackups(filepath.Clean(dir))
	if err != nil {
		return nil, err
	}
	older = slices.DeleteFunc(older, func(other string) bool { return other == name })
	for ; len(older) >= max(keep, 1); older = older[1:] {
		if err := os.Remove(filepath.Join(dir, older[0])); err != nil {
			return nil, err
		}
	}
	return append(older, name), nil
}

// newestBackup returns the path of the newest backup in dir. It fails if there is none, or if a wrong clock has
// dated a backup more than an hour after now.
func newestBackup(dir string, now time.Time) (string, error) {
	names, err := listBackups(dir)
	if err != nil {
		return "", err
	}
	if len(names) == 0 {
		return "", fmt.Errorf(`the directory %s has no backup of "queen backup --keep": name a file`, dir)
	}
	newest := names[len(names)-1]
	if newest > now.Add(time.Hour).UTC().Format(backupLayout) {
		return "", fmt.Errorf("the backup %s is dated in the future, so the newest one is unknown: name a file", newest)
	}
	return filepath.Join(dir, newest), nil
}

// listBackups returns the names of the backups in dir, oldest first.
func listBackups(dir string) (names []string, _ error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Type().IsRegular() && isBackup(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

func isBackup(name string) bool {
	_, err := time.Parse(backupLayout, name)
	return err == nil
}
