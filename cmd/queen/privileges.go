package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"queen/broker"
	"queen/internal/config"
	"queen/internal/privileges"
)

// imageVolume is the volume of the container image. The default data directory lies below it.
const imageVolume = "/var/lib/queen"

// dropPrivileges does nothing unless the process runs as root and QUEEN_RUN_AS is set, as in the container
// image. Then it gives the data directory to that user, and continues as that user.
func dropPrivileges(environ []string, stderr io.Writer) error {
	setting, dir := config.RunAs(environ)
	if setting == "" || os.Geteuid() != 0 {
		return nil
	}
	user, err := privileges.ParseUser(setting)
	if err != nil {
		return fmt.Errorf("QUEEN_RUN_AS: %w", err)
	}
	// Most commands do not use the directory, and it may be writable even if its owner cannot be changed.
	if err := takeOver(dir, user); err != nil {
		fmt.Fprintf(stderr, "queen: warning: cannot give the data directory to user %d: %v\n", user.UID, err)
	}
	if err := privileges.Drop(user); err != nil {
		return fmt.Errorf("cannot continue as user %d (QUEEN_RUN_AS): %w: start the container with --user %s, "+
			"or set QUEEN_RUN_AS to an empty value to stay root", user.UID, err, user)
	}
	return nil
}

func takeOver(dir string, user privileges.User) (err error) {
	if dir != "" {
		err = broker.ChownDataDir(dir, user.UID, user.GID)
	}
	// A directory of the host that is mounted here may have mode 0700, and would hide the data directory.
	if dir == imageVolume+"/raft" {
		if info, statErr := os.Stat(imageVolume); statErr == nil && info.Mode()&0o001 == 0 {
			err = errors.Join(err, os.Chown(imageVolume, user.UID, user.GID))
		}
	}
	return err
}
