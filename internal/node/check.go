package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/rs/zerolog"
	"golang.org/x/sys/unix"

	"queen/broker"
	"queen/broker/datadir"
	"queen/broker/datadir/diskspace"
	"queen/broker/service/jwtauth"
	"queen/internal/base/human"
	"queen/internal/base/privileges"
	"queen/internal/base/tlsfiles"
	"queen/internal/config"
	"queen/internal/roster"
	"queen/internal/sink"
	"queen/upload/s3client"
)

// Time limits of the checks. They are short because a person is waiting for the result.
const (
	bucketCheckTimeout = 10 * time.Second // for each request
	lakeCheckTimeout   = 20 * time.Second // for all requests of the lake's check
)

// CheckResult is the outcome of one check. At most one of OK, Skipped and Warning is set. If none is
// set, the check has failed.
type CheckResult struct {
	Name    string `json:"name"`
	OK      bool   `json:"ok"`
	Skipped bool   `json:"skipped,omitempty"` // there is nothing to check, or no way to check it
	Warning bool   `json:"warning,omitempty"` // only the operator can tell if the finding is a problem
	Detail  string `json:"detail"`            // what was checked, or why the check was not OK
}

// Failed reports whether the check ran and found a problem.
func (r CheckResult) Failed() bool { return !r.OK && !r.Skipped && !r.Warning }

// resultOf returns a result with detail if err is nil, and otherwise a failure.
func resultOf(name, detail string, err error) CheckResult {
	if err != nil {
		detail = privileges.Explain(err).Error()
	}
	return CheckResult{Name: name, OK: err == nil, Detail: detail}
}

func skipCheck(name, reason string) CheckResult {
	return CheckResult{Name: name, Skipped: true, Detail: reason}
}

// needsSettings is the reason to skip a check that depends on a setting with an error.
const needsSettings = "this check needs a setting that is missing or invalid"

// Check tests what a node needs besides valid settings: its data directory, TLS files, identity provider,
// schema registry, bucket and lake. c and invalid are the results of config.Review; a check that depends
// on an invalid setting is skipped. Check binds no port and does not open the data directory, so it is
// safe while a node is running.
func Check(ctx context.Context, c config.Config, invalid config.Errors, now func() time.Time) (results []CheckResult) {
	// add runs a check, unless a setting whose name has this prefix is invalid.
	add := func(name, settings string, check func(name string) CheckResult) {
		if invalid.Concern(func(setting string) bool { return strings.HasPrefix(setting, settings) }) {
			results = append(results, skipCheck(name, needsSettings))
		} else {
			results = append(results, check(name))
		}
	}

	add("data directory", "QUEEN_DISK_RESERVE_MB", func(name string) CheckResult {
		_, err := datadir.IsNew(vfs.Default, c.Dir)
		err = cmp.Or(checkDir(c.Dir, c.Limits.DiskReserve), err)
		return resultOf(name, c.Dir+" is writable and has free space", err)
	})
	if c.Security.TLSCert != "" {
		add("TLS", "QUEEN_TLS_", func(name string) CheckResult {
			files, err := openClientTLS(c, now, zerolog.Nop())
			return certificateResult(name, files, err)
		})
	}
	if c.Cluster != nil && c.Cluster.TLS.Cert != "" {
		add("TLS between nodes", "QUEEN_RAFT_TLS_", func(name string) CheckResult {
			files, err := openRaftTLS(c, now, zerolog.Nop())
			return certificateResult(name, files, err)
		})
	}
	if jwt := c.Security.JWT; jwt.Enabled && jwt.JWKSURL != "" {
		add("identity provider", "JWT_ALGORITHM", func(name string) CheckResult {
			err := jwtauth.CheckJWKS(ctx, jwt.JWKSURL, jwt.Algorithms())
			if err != nil {
				err = fmt.Errorf("JWT_JWKS_URL: %w", err)
			}
			return resultOf(name, "JWT_JWKS_URL has a key for JWT_ALGORITHM="+jwt.Algorithm, err)
		})
	}
	if c.Kafka != nil && c.SchemaRegistry.URL != "" {
		add("schema registry", "QUEEN_KAFKA_SCHEMA_REGISTRY_", func(name string) CheckResult {
			return checkSchemaRegistry(ctx, name, c.SchemaRegistry, now)
		})
	}
	return append(results, checkSink(ctx, c, invalid, now)...)
}

// checkSchemaRegistry only warns of a registry that fails, because a node must be able to start without it.
func checkSchemaRegistry(ctx context.Context, name string, c config.SchemaRegistry, now func() time.Time) CheckResult {
	registry, err := newSchemaRegistry(c, now)
	if err != nil {
		return resultOf(name, "", err)
	}
	defer registry.Close()
	if err := registry.Check(ctx); err != nil {
		return CheckResult{Name: name, Warning: true, Detail: fmt.Sprintf("%.500s. Without %s, values are not "+
			"decoded: check QUEEN_KAFKA_SCHEMA_REGISTRY_URL, the user and the password", err, c.URL)}
	}
	return resultOf(name, c.URL+" answers", nil)
}

// certificateResult fails for a certificate that is not valid now, and warns of one that expires soon.
// err is the error of loading the files.
func certificateResult(name string, files *tlsfiles.Reloader, err error) CheckResult {
	if err != nil {
		return resultOf(name, "", err)
	}
	s := files.Status()
	if advice := s.Advice(); advice != "" {
		return CheckResult{Name: name, Warning: !s.Expired && !s.NotYetValid, Detail: s.String() + ": " + advice}
	}
	return resultOf(name, "the key matches, and "+s.String(), nil)
}

// checkSink checks the bucket, what the sink's features need besides, and then the lake in that bucket.
func checkSink(ctx context.Context, c config.Config, invalid config.Errors, now func() time.Time) []CheckResult {
	s := c.Sink
	switch {
	case s == nil:
		return []CheckResult{skipCheck("bucket", "the sink is off, because QUEEN_S3_EMBEDDED is not true")}
	case invalid.Concern(config.AffectsBucket):
		return []CheckResult{skipCheck("bucket", needsSettings)}
	case s.Bucket == "":
		return []CheckResult{skipCheck("bucket", "only tenants have sinks, because QUEEN_S3_QUEUES is not set")}
	}

	lake := fmt.Sprintf("s3://%s/%s/", s.Bucket, s.Prefix)
	results := checkBucketAndEncryption(ctx, s, lake)
	if !results[0].OK {
		return results
	}

	client, err := s3client.New(checkOptions(s))
	if err != nil {
		return []CheckResult{resultOf("bucket", "", err)}
	}
	defer client.Close()

	needsRoster := s.WaitForRoster && !s.WaitIsDefault // the default needs no further permission
	if s.Iceberg || needsRoster {
		results = append(results, checkOverwrite(ctx, client, s))
	}
	if needsRoster {
		results = append(results, checkRoster(ctx, client, s))
	}
	if s.Iceberg {
		results = append(results, checkTables(ctx, client, s))
	}
	if invalid.Concern(func(setting string) bool { return strings.HasPrefix(setting, "QUEEN_S3_GLUE_") }) {
		results = append(results, skipCheck("Glue", needsSettings))
	} else if s.GlueDatabase != "" {
		results = append(results, checkGlue(ctx, client, s, now))
	}

	decidesLake := []string{"QUEEN_S3_QUEUES", "QUEEN_RAFT_PEERS", "QUEEN_RAFT_JOIN"}
	if invalid.Concern(func(setting string) bool { return slices.Contains(decidesLake, setting) }) {
		return append(results, skipCheck("lake", needsSettings))
	}
	return append(results, checkLake(ctx, client, c, lake))
}

// checkBucketAndEncryption returns the result for the bucket. If the bucket works and the settings ask
// for server-side encryption, a second result says whether the store has confirmed it.
func checkBucketAndEncryption(ctx context.Context, s *config.Sink, lake string) []CheckResult {
	const name = "encryption"
	encryption := CheckResult{Name: name, Warning: true, Detail: "the store refuses to overwrite the object of an " +
		`earlier check, so it has not confirmed the encryption: "queen status" tells after the first window`}
	opts := checkOptions(s)
	opts.OnEncryption = func(err error) {
		if err != nil {
			err = fmt.Errorf("%w, so the lake may be stored unencrypted: "+
				"enable server-side encryption in the store, or unset QUEEN_S3_SSE", err)
		}
		encryption = resultOf(name, "the store confirms the encryption with "+s.SSE, err)
	}

	bucket := resultOf("bucket", lake+" can be read and written", checkAccessAndEndpoint(ctx, opts, s.Prefix))
	if !bucket.OK || s.SSE == "" {
		return []CheckResult{bucket}
	}
	return []CheckResult{bucket, encryption}
}

// CheckBucket fails if a sink cannot read and write its bucket. It writes <prefix>/_queen/probe, and
// accesses nothing outside the prefix.
func CheckBucket(ctx context.Context, s *config.Sink) error {
	client, err := s3client.New(checkOptions(s))
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Check(ctx, s.Prefix)
}

func checkAccessAndEndpoint(ctx context.Context, opts s3client.Options, prefix string) error {
	client, err := s3client.New(opts)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Check(ctx, prefix); err != nil {
		return err
	}
	return client.CheckEndpoint(ctx)
}

func checkOptions(s *config.Sink) s3client.Options {
	opts := sink.BucketOptions(s)
	opts.Attempts = 1
	opts.ResponseTimeout = bucketCheckTimeout
	return opts
}

// checkOverwrite fails if the store refuses to replace an object. Mirroring can do without that, but each
// version of a table replaces version-hint.text, and the roster is a single object.
func checkOverwrite(ctx context.Context, client *s3client.Client, s *config.Sink) CheckResult {
	const name = "overwrite"
	setting := "QUEEN_S3_WAIT_FOR_ROSTER"
	if s.Iceberg {
		setting = "QUEEN_S3_ICEBERG"
	}

	confirmed, err := client.CheckOverwrite(ctx, s.Prefix)
	switch {
	case s3client.IsRejected(err):
		err = fmt.Errorf("%s=true needs a key and a bucket that allow overwriting an object: %w", setting, err)
	case err != nil:
		err = fmt.Errorf("the request has failed, so run the command again: %w", err)
	case !confirmed:
		return CheckResult{Name: name, Warning: true, Detail: "the store has throttled the request, so it is not " +
			"known whether an object can be overwritten: run the command again"}
	}
	return resultOf(name, "an object can be overwritten", err)
}

// checkRoster fails if an empty cluster would wait for the roster.
func checkRoster(ctx context.Context, client *s3client.Client, s *config.Sink) CheckResult {
	return resultOf("roster", "the bucket can be listed, and the roster can be read or does not exist",
		roster.CheckAccess(ctx, client, s))
}

// checkTables fails if the sink could not tell which files of an Iceberg table exist.
func checkTables(ctx context.Context, client *s3client.Client, s *config.Sink) CheckResult {
	err := client.CheckListing(ctx, s.Prefix)
	if err != nil {
		err = fmt.Errorf("QUEEN_S3_ICEBERG=true needs to tell which objects exist: %w", err)
	}
	return resultOf("Iceberg", "the bucket can be listed, and reports a missing object as missing", err)
}

// checkGlue only reads, because Queen never deletes a table in Glue, and so must not create one for a test.
func checkGlue(ctx context.Context, client *s3client.Client, s *config.Sink, now func() time.Time) CheckResult {
	glue := client.Glue(s.GlueEndpoint, s.GlueDatabase, now)
	defer glue.Close()
	return resultOf("Glue", "the tables of database "+s.GlueDatabase+" can be read; writing was not tested",
		glue.Check(ctx))
}

// checkLake tells whether the sink would refuse to mirror a queue, because the lake has windows that
// the broker does not know. Without the broker's state, that is certain only for a new log, which
// knows no window unless it continues from a roster.
func checkLake(ctx context.Context, client *s3client.Client, c config.Config, lake string) CheckResult {
	const name = "lake"
	switch isNew, err := datadir.IsNew(vfs.Default, c.Dir); {
	case err != nil:
		return skipCheck(name, "this check needs a data directory that can be read")
	case broker.IsRestoredDir(vfs.Default, c.Dir):
		return CheckResult{Name: name, Warning: true, Detail: c.Dir + " was restored from a backup, so the sink will " +
			`not run until "queen cluster confirm". A copy needs another QUEEN_S3_PREFIX than the original`}
	case !isNew:
		return skipCheck(name, c.Dir+` is not new, so only its broker can compare it with the lake: run "queen status"`)
	case c.Cluster != nil && c.Cluster.Join:
		return skipCheck(name, `this node joins a cluster, which knows what is in the lake: run "queen status"`)
	}

	ctx, cancel := context.WithTimeout(ctx, lakeCheckTimeout)
	defer cancel()
	continued, rosterErr := roster.CountQueues(ctx, client, c.Sink)
	switch {
	case continued > 0:
		return CheckResult{Name: name, Warning: true, Detail: describeContinuation(c, lake, continued)}
	case roster.MayExist(rosterErr):
		// Another prefix would abandon the histories in the roster, and a resume refuses without it.
		// A node that has lost its disk may return to a cluster, which needs no roster to go on.
		return CheckResult{Name: name, Warning: c.Cluster != nil, Detail: describeUnreadRoster(c, rosterErr)}
	}

	queue, err := sink.FindBlockedQueue(ctx, client, c.Sink)
	switch {
	case err != nil: // the sink itself needs no permission to list the bucket
		return CheckResult{Name: name, Warning: true, Detail: fmt.Sprintf("cannot tell if %s is in use: %v", lake, err)}
	case queue == "":
		return resultOf(name, lake+" holds none of the selected queues yet", nil)
	}

	found := fmt.Sprintf("%s already holds queue %q, but the data directory %s is new", lake, queue, c.Dir)
	if c.Cluster != nil { // a node that has lost its disk has the same settings as one of a new cluster
		return CheckResult{Name: name, Warning: true, Detail: found + ". That is fine if this node returns to the " +
			"cluster that wrote the lake. A new cluster would mirror nothing until it is confirmed, " +
			"or gets another QUEEN_S3_PREFIX"}
	}
	return CheckResult{Name: name, Detail: found + ", so the sink would mirror nothing: " +
		"use another QUEEN_S3_PREFIX, or set QUEEN_RAFT_DIR to the directory that wrote the lake. " +
		`If that directory is lost, start the broker and follow the advice of "queen status"`}
}

// describeUnreadRoster says what to do about a new data directory, beside a roster that cannot be read.
func describeUnreadRoster(c config.Config, err error) string {
	text := fmt.Sprintf("the data directory %s is new, and a new cluster continues from the roster in the bucket: %v",
		c.Dir, err)
	if s3client.IsAccessDenied(err) {
		text += ". Give the key the permission s3:GetObject for that object"
	}
	return text
}

// describeContinuation says what a new data directory leads to, beside a roster that lists some queues.
func describeContinuation(c config.Config, lake string, queues int) string {
	text := fmt.Sprintf("%s contains the roster of a cluster, and the data directory %s is new. ", lake, c.Dir)
	if c.Cluster != nil {
		text += "That is fine if this node returns to the cluster that wrote the lake. "
	}
	return text + fmt.Sprintf("A new cluster continues %s with a history from the lake, and mirrors nothing until "+
		`"queen cluster confirm". If the original still runs, use another QUEEN_S3_PREFIX. `+
		"If its directory still exists, correct QUEEN_RAFT_DIR", human.Count(queues, "queue"))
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
		return fmt.Errorf("QUEEN_RAFT_DIR: %w", &fs.PathError{Op: "cannot write to", Path: dir, Err: err})
	}

	if err := datadir.CheckFormat(vfs.Default, dir); err != nil {
		return err
	}
	usage, err := vfs.Default.GetDiskUsage(dir)
	if wanted := diskspace.Reserve(reserve, usage.TotalBytes); err == nil && usage.AvailBytes < wanted {
		return fmt.Errorf("%s has %d MiB free, and pushes are rejected below %d MiB: "+
			"set or shorten a retention, free disk space, or lower QUEEN_DISK_RESERVE_MB",
			dir, usage.AvailBytes>>20, wanted>>20)
	}
	return nil
}
