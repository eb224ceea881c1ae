// Command queen runs the broker and its S3 sink, and is the command line for both. This package
// only prepares the process: each command has a package under internal/cli.
//
// Tests: go test ./internal/cli/... ./internal/base/privileges, and make e2e deploy-test
package main

import (
	"fmt"
	"os"
	"strings"
	"syscall"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/config"
)

func main() {
	if err := dropPrivileges(os.Args[1:], os.Environ(), os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "queen:", err)
		os.Exit(cli.ExitConfig)
	}
	// Every file that Queen creates holds user data, so files get mode 0600 and directories 0700.
	// The umask enforces that, because pebble and raft-wal have no option for the mode.
	syscall.Umask(0o077)
	trimExternalSettings()
	os.Exit(root.Run(os.Args[1:], os.Environ(), os.Stdout, os.Stderr))
}

// trimExternalSettings trims white space from the environment variables that libraries read, as
// package config does for Queen's own variables. A secret that was created from a file often ends
// with a newline.
func trimExternalSettings() {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); config.IsExternal(name) {
			_ = os.Setenv(name, strings.TrimSpace(os.Getenv(name))) // cannot fail for an existing variable
		}
	}
}
