package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/spf13/cobra"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/snapshot"
	"queen/internal/durable"
)

const backupHelp = `Save a consistent backup of a running node to FILE, or to standard output if FILE is -.

The backup has every write that was acknowledged before the command started. Any node of a
cluster can provide it. FILE is replaced only when the backup is complete and its checksums match.
It contains all tenants, so it needs the client port and, with authentication, the admin role.`

const restoreHelp = `Verify the backup in FILE, or on standard input if FILE is -, and make a data directory from it.

The directory must be empty or missing, and is left as it was if the backup is truncated or corrupt.
Start a single node on it, or the first node of a new cluster (docs/recovery.md).`

// backupStallTimeout is how long a backup may make no progress.
const backupStallTimeout = 5 * time.Minute

func newBackupCommand(environ []string) *cobra.Command {
	var flags clientFlags
	var stale bool
	cmd := &cobra.Command{
		Use:     "backup FILE",
		Short:   "Save a backup of a running node",
		Long:    backupHelp,
		Example: "  queen backup queen.backup --broker http://10.0.0.1:6632\n  queen backup - | zstd > backup.zst",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			client, err := flags.newClient(environ)
			if err != nil {
				return err
			}
			return runTransfer(cmd, func(ctx context.Context) (*snapshot.Manifest, error) {
				if args[0] == "-" {
					return downloadBackup(ctx, client, stale, cmd.OutOrStdout())
				}
				return saveBackup(ctx, client, stale, args[0])
			})
		},
	}
	flags.register(cmd, defaultBrokerURL, "`URL` of the node")
	cmd.Flags().BoolVar(&stale, "stale", false, "save what the node has, even if it is behind or has lost its quorum")
	return cmd
}

func newRestoreCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:     "restore FILE --dir DIRECTORY",
		Short:   "Verify a backup and make a data directory from it",
		Long:    restoreHelp,
		Example: "  queen restore queen.backup --dir queen-data",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if dir == "" {
				return errors.New("restore needs --dir: the data directory to make")
			}
			return runTransfer(cmd, func(ctx context.Context) (*snapshot.Manifest, error) {
				in := cmd.InOrStdin()
				if args[0] != "-" {
					f, err := os.Open(args[0])
					if err != nil {
						return nil, err
					}
					defer f.Close()
					in = f
				}
				return broker.Restore(ctx, dir, readerFunc(func(b []byte) (int, error) {
					if ctx.Err() != nil {
						return 0, context.Cause(ctx)
					}
					return in.Read(b)
				}))
			})
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "", "the data `directory` to make (required)")
	return cmd
}

// runTransfer runs a backup or a restore and reports the result on standard error. The first signal
// cancels it, so that it can clean up; the second ends the process.
func runTransfer(cmd *cobra.Command, transfer func(context.Context) (*snapshot.Manifest, error)) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop)
	m, err := transfer(ctx)
	if err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "queen: %s failed: %v\n", cmd.Name(), err)
		return exitWith(exitFailed)
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "ok: %s of cluster %x at entry %d, %d bytes\n",
		cmd.Name(), m.ClusterID, m.Applied, snapshot.StreamSize(m))
	return nil
}

// saveBackup replaces path with a backup, atomically and durably. Only its owner can read the file.
func saveBackup(ctx context.Context, from *brokerClient, stale bool, path string) (*snapshot.Manifest, error) {
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file: name a file, or - for standard output", path)
	}
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*"+durable.TempExt)
	if err != nil {
		return nil, err
	}
	m, err := downloadBackup(ctx, from, stale, f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(f.Name()))
	}
	return m, durable.SyncDir(vfs.Default, filepath.Dir(path))
}

// downloadBackup copies a backup to w and verifies its checksums on the way.
func downloadBackup(ctx context.Context, from *brokerClient, stale bool, w io.Writer) (*snapshot.Manifest, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(backupStallTimeout, func() {
		cancel(fmt.Errorf("no progress for %s", backupStallTimeout))
	})
	defer stalled.Stop()
	resp, err := from.do(ctx, http.MethodGet, api.BackupPath+"?stale="+strconv.FormatBool(stale), nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	m, err := snapshot.Verify(io.TeeReader(readerFunc(func(b []byte) (int, error) {
		stalled.Reset(backupStallTimeout)
		return resp.Body.Read(b)
	}), w))
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = fmt.Errorf("the connection to %s ended before the backup was complete: see the node's log",
			from.url.Host)
	}
	return m, err
}

// readerFunc adapts a function to io.Reader.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }
