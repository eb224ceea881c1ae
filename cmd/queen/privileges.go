package main

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"queen/broker/datadir"
	"queen/internal/base/privileges"
	"queen/internal/cli/dev"
	"queen/internal/cli/root"
	"queen/internal/config"
)

// dropPrivileges does nothing unless the process runs as root and QUEEN_RUN_AS is set, as in the container
// image. Then it continues as that user. If the command uses the data directory, the user first gets it.
func dropPrivileges(args, environ []string, stderr io.Writer) error {
	setting, dir := config.RunAs(environ)
	if setting == "" || os.Geteuid() != 0 {
		return nil
	}
	user, err := privileges.ParseUser(setting)
	if err != nil {
		return fmt.Errorf("QUEEN_RUN_AS: %w", err)
	}

	var chownErr error
	if dir != "" && root.UsesDataDir(args) {
		chownErr = takeOver(dir, user)
	}
	if err := privileges.Drop(user); err != nil {
		return fmt.Errorf("cannot continue as user %d (QUEEN_RUN_AS): %w: start the container with --user %s, "+
			"or set QUEEN_RUN_AS to an empty value to stay root", user.UID, err, user)
	}

	// The directory may be writable even if its owner cannot be changed.
	if chownErr != nil && unix.Access(dir, unix.W_OK) != nil {
		fmt.Fprintf(stderr, "queen: warning: cannot give the data directory to user %d: %v\n", user.UID, chownErr)
	}
	return nil
}

func takeOver(dir string, user privileges.User) error {
	if err := datadir.Chown(dir, user.UID, user.GID); err != nil || filepath.Clean(dir) != dev.ImageDataDir {
		return err
	}
	// A directory of the host that is mounted as the volume may have mode 0700, and would hide the data
	// directory. One with other files may have been mounted by mistake.
	entries, err := os.ReadDir(dev.ImageVolume)
	isOther := func(e fs.DirEntry) bool {
		return e.Name() != filepath.Base(dev.ImageDataDir) && e.Name() != "lost+found"
	}
	if err != nil || slices.ContainsFunc(entries, isOther) {
		return err
	}
	return os.Chown(dev.ImageVolume, user.UID, user.GID)
}
