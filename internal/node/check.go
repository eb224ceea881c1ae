package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"
	"golang.org/x/sys/unix"

	"queen/broker"
	"queen/internal/config"
	"queen/upload/s3client"
)

// bucketCheckTimeout limits each request of a check. The limit is short because a person is waiting
// for the result.
const bucketCheckTimeout = 10 * time.Second

// CheckResult is the outcome of one check.
type CheckResult struct {
	Name    string `json:"name"`
	OK      bool   `json:"ok"`
	Skipped bool   `json:"skipped,omitempty"` // the settings leave nothing to check; OK is false
	Detail  string `json:"detail"`            // what was checked, or why it failed or was skipped
}

// Failed reports whether the check ran and found a problem.
func (r CheckResult) Failed() bool { return !r.OK && !r.Skipped }

// Check tests what a node needs besides valid settings: its data directory, TLS files and bucket.
// Check binds no port and does not open the data directory, so it is safe while a node is running.
func Check(ctx context.Context, c config.Config, now func() time.Time) (results []CheckResult) {
	add := func(name, detail string, err error) {
		if err != nil {
			detail = err.Error()
		}
		results = append(results, CheckResult{Name: name, OK: err == nil, Detail: detail})
	}
	skip := func(name, reason string) {
		results = append(results, CheckResult{Name: name, Skipped: true, Detail: reason})
	}
	add("data directory", c.Dir+" is writable and has free space", checkDir(c.Dir, c.Limits.DiskReserve))
	if c.Security.TLSCert != "" {
		_, err := newTLSConfig(Options{Config: c, Now: now, Log: zerolog.Nop()})
		add("TLS", c.Security.TLSCert+" matches its key", err)
	}
	if c.Cluster != nil && c.Cluster.TLS.Cert != "" {
		_, err := clusterOptions(c, nil)
		add("TLS between nodes", c.Cluster.TLS.Cert+" matches its key", err)
	}
	switch s := c.Sink; {
	case s == nil:
		skip("bucket", "the sink is off, because QUEEN_S3_EMBEDDED is not true")
	case !s.HasQueues():
		skip("bucket", "only tenants have sinks, because QUEEN_S3_QUEUES is not set")
	default:
		opts := BucketOptions(s)
		opts.Attempts = 1
		opts.ResponseTimeout = bucketCheckTimeout
		client, err := s3client.New(opts)
		if err == nil {
			defer client.Close()
			err = client.ProbeWrite(ctx, s.Prefix)
		}
		add("bucket", fmt.Sprintf("s3://%s/%s/ can be read and written", s.Bucket, s.Prefix), err)
	}
	return results
}

// checkDir checks that dir is writable and has the free space that pushes need. If dir does not
// exist, checkDir checks the directory in which dir would be created.
func checkDir(dir string, reserve int64) error {
	info, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && filepath.Dir(dir) != dir:
		return checkDir(filepath.Dir(dir), reserve)
	case err == nil && !info.IsDir():
		err = unix.ENOTDIR
	case err == nil:
		err = unix.Access(dir, unix.W_OK|unix.X_OK)
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w: set QUEEN_RAFT_DIR to a writable directory", dir, err)
	}
	if err := broker.CheckFormat(vfs.Default, dir); err != nil {
		return err
	}
	usage, err := vfs.Default.GetDiskUsage(dir)
	if wanted := broker.DiskReserve(reserve, usage.TotalBytes); err == nil && usage.AvailBytes < wanted {
		return fmt.Errorf("%s has %d MiB free, and pushes are rejected below %d MiB: "+
			"free disk space, or lower QUEEN_DISK_RESERVE_MB", dir, usage.AvailBytes>>20, wanted>>20)
	}
	return nil
}

// BucketOptions returns the options for a client of a sink's bucket.
func BucketOptions(s *config.Sink) s3client.Options {
	return s3client.Options{
		Endpoint:              s.Endpoint,
		Region:                s.Region,
		Bucket:                s.Bucket,
		AccessKey:             s.AccessKey,
		SecretKey:             s.SecretKey,
		SessionToken:          s.SessionToken,
		UseDefaultCredentials: s.Ambient,
		PathStyle:             s.PathStyle,
		SSE:                   s.SSE,
		KMSKeyID:              s.SSEKMSKeyID,
	}
}
