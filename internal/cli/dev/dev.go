// Package dev has the command "queen dev", which runs Queen on a developer's machine without any
// set-up. It has the default settings, a local S3 store, the banner and the traffic of --demo.
//
// The node is an ordinary node. It gets the store's address and keys as settings, and cannot tell the
// store from any other.
//
// Tests: go -C test test ./e2e -run TestDev
package dev

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"queen/internal/config"
	"queen/internal/lake/sql"
	"queen/internal/s3server"
)

// Defaults of the flags. The store avoids port 9000, which MinIO and ClickHouse use.
const (
	defaultDirName   = "queen-dev"
	defaultStorePort = 6639
)

// The bucket and the keys of the local store. They are no secret: the banner and the guides show them.
const (
	bucketName = "lake" // also the name of its directory
	region     = "us-east-1"
	accessKey  = "queen"
	secretKey  = "queen-secret-key"
)

// stagingDir holds the store's unfinished uploads. It also marks a directory as one of `queen dev`.
const stagingDir = ".queen-staging"

// portFile has the port on which the store was last started, for FindStore.
const portFile = ".queen-s3-port"

// environment is what a node of `queen dev` runs in.
type environment struct {
	Environ []string // the node's settings, in the form of os.Environ
	LakeDir string   // the absolute path of the directory that has the bucket's objects

	config     config.Config
	overridden []string // the names of the settings that the user has set

	bucket  *s3server.Dir
	server  *http.Server
	serving sync.WaitGroup
}

// openEnvironment works out the settings, and starts the local store. A setting that `queen dev`
// does not support is a *config.Error. The caller must close the environment after the node.
func openEnvironment(dir string, storePort int, environ []string) (_ *environment, err error) {
	dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, err
	}

	listener, err := listen(storePort)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			listener.Close()
		}
	}()

	e := &environment{LakeDir: filepath.Join(dir, bucketName)}
	own := locations(dir, listener.Addr())
	e.configure(environ, append(own, defaultSettings()...))
	if err := e.rejectUnsupported(own); err != nil {
		return nil, err
	}
	if err := e.openBucket(dir); err != nil {
		return nil, err
	}
	port := strconv.Itoa(listener.Addr().(*net.TCPAddr).Port)
	if err := os.WriteFile(filepath.Join(dir, portFile), []byte(port), 0o666); err != nil {
		e.bucket.Close()
		return nil, err
	}

	store := s3server.Handler{Name: bucketName, Bucket: e.bucket, AccessKey: accessKey, SecretKey: secretKey}
	e.server = &http.Server{Handler: store, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 5 * time.Minute}
	// If Serve fails, the sink reports that it cannot reach its bucket.
	e.serving.Go(func() { _ = e.server.Serve(listener) })
	return e, nil
}

// Close stops the local store.
func (e *environment) Close() {
	e.server.Close()
	e.serving.Wait()
	e.bucket.Close()
}

// FindStore returns the store that serves a directory as its bucket, with the store's public keys. found is
// false unless the directory is the lake of a `queen dev`, which need not be running.
func FindStore(lakeDir string) (_ sql.Location, found bool) {
	if filepath.Base(lakeDir) != bucketName {
		return sql.Location{}, false
	}

	text, _ := os.ReadFile(filepath.Join(filepath.Dir(lakeDir), portFile)) // a missing file is no number either
	port, err := strconv.ParseUint(string(text), 10, 16)
	return sql.Location{
		Bucket:     bucketName,
		Endpoint:   fmt.Sprint("http://127.0.0.1:", port),
		Region:     region,
		PathStyle:  true,
		PublicKeys: sql.Keys{Access: accessKey, Secret: secretKey},
	}, err == nil
}

func listen(port int) (net.Listener, error) {
	listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("port %d of the S3 store is in use, perhaps by another queen dev: stop that process, "+
			"or choose other ports, as in PORT=6732 QUEEN_KAFKA_PORT=9192 queen dev --s3-port 6739", port)
	}
	return listener, err
}

// locations returns the settings that say where the data goes. The user cannot override them: a shell
// that is set up for a real broker must not let an experiment write to that broker's log or bucket.
func locations(dir string, store net.Addr) []string {
	return []string{
		"QUEEN_RAFT_DIR=" + filepath.Join(dir, "data"),
		"QUEEN_S3_ENDPOINT=http://" + store.String(),
		"QUEEN_S3_BUCKET=" + bucketName,
		"QUEEN_S3_ACCESS_KEY=" + accessKey,
		"QUEEN_S3_SECRET_KEY=" + secretKey,
	}
}

// defaultSettings returns the settings that the user may override.
func defaultSettings() []string {
	return []string{
		"JWT_ENABLED=false", // a developer's shell may have the JWT_SECRET of another program
		"QUEEN_KAFKA_PORT=9092",
		"QUEEN_LOG_LEVEL=warn",
		"QUEEN_MAX_CLOCK_JUMP_DAYS=36500", // the directory may lie unused for any time
		"QUEEN_S3_EMBEDDED=true",
		"QUEEN_S3_REGION=" + region,
		"QUEEN_S3_PATH_STYLE=true",
		"QUEEN_S3_QUEUES=*",
		"QUEEN_S3_WAIT_FOR_ROSTER=true",
		"QUEEN_S3_FORMAT=parquet",
		"QUEEN_S3_MAX_WINDOW_MS=2000",
		"QUEEN_S3_SAFE_GUARD_MS=1000",
		"QUEEN_S3_DISCOVERY_INTERVAL_MS=500",
		// A table keeps up with the short windows. Each of its versions lists all snapshots, so with
		// a day of snapshots, a busy table would write 1 GB of metadata an hour.
		"QUEEN_S3_ICEBERG_INTERVAL_MS=1000",
		"QUEEN_S3_ICEBERG_SNAPSHOT_HOURS=0",
	}
}

// configure merges the user's variables with the defaults. It ignores invalid settings, because the
// node reports them when it starts.
func (e *environment) configure(environ, defaults []string) {
	for _, s := range config.Settings() {
		if isSet(environ, s.Env) {
			e.overridden = append(e.overridden, s.Env)
		}
	}

	e.Environ = withDefaults(environ, defaults...)
	// Columns and Iceberg are on by default only where they can be, so that QUEEN_S3_FORMAT=jsonl works by itself.
	c, _ := config.FromEnv(e.Environ)
	if c.Sink != nil && c.Sink.Format == "parquet" {
		e.Environ = withDefaults(e.Environ, "QUEEN_S3_AUTO_COLUMNS=true")
	}
	if c.Sink != nil && c.Sink.Format == "parquet" && c.Sink.Align != "none" {
		e.Environ = withDefaults(e.Environ, "QUEEN_S3_ICEBERG=true")
	}
	e.config, _ = config.FromEnv(e.Environ)
}

// rejectUnsupported fails if the user has changed one of the locations, or has made a setting with which
// the banner's commands or the store would not work.
func (e *environment) rejectUnsupported(locations []string) error {
	var names []string
	reject := func(name string, isUsed bool) {
		if isUsed && lookup(e.Environ, name) != "" {
			names = append(names, name)
		}
	}

	for _, entry := range locations {
		name, value, _ := strings.Cut(entry, "=")
		reject(name, lookup(e.Environ, name) != value)
		reject(name+"_FILE", true)
	}

	c := e.config
	reject("QUEEN_S3_EMBEDDED", c.Sink == nil)
	reject("QUEEN_S3_SSE", true)
	reject("QUEEN_S3_ROLE_ARN", true)
	reject("QUEEN_S3_EXTERNAL_ID", true)
	reject("QUEEN_S3_EXTERNAL_ID_FILE", true)
	reject("QUEEN_S3_GLUE_DATABASE", true)
	reject("QUEEN_RAFT_PEERS", true)
	reject("QUEEN_RAFT_JOIN", c.Cluster != nil)
	reject("QUEEN_TLS_CERT", true)
	reject("JWT_ENABLED", c.Security.JWT.Enabled)

	if len(names) == 0 {
		return nil
	}
	return &config.Error{Message: fmt.Sprintf("queen dev runs one local node with a directory and a store of its "+
		"own, but this shell is set up for another broker: open a new terminal, or run `unset %s`. "+
		"To use these settings, run `queen serve`", strings.Join(names, " "))}
}

// lookup returns the value of a variable as package config reads it: the first occurrence, trimmed.
func lookup(environ []string, name string) string {
	for _, entry := range environ {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func isSet(environ []string, name string) bool {
	return lookup(environ, name) != "" || lookup(environ, name+"_FILE") != ""
}

// withDefaults adds the defaults whose variables are not set. They go first, to win over blank values.
func withDefaults(environ []string, defaults ...string) []string {
	missing := slices.DeleteFunc(slices.Clone(defaults), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return isSet(environ, name)
	})
	return append(missing, environ...)
}

func (e *environment) openBucket(dir string) (err error) {
	// In a project's directory, data and lake could be the user's own.
	entries, _ := os.ReadDir(dir)
	isOurs := slices.ContainsFunc(entries, func(entry os.DirEntry) bool { return entry.Name() == stagingDir })
	if len(entries) > 0 && !isOurs {
		return fmt.Errorf("%s has files that queen dev did not write: choose a new or empty directory with --dir", dir)
	}

	// Half of the data would make the sink stop, or leave a lake that lacks its first windows.
	log, _ := os.ReadDir(e.config.Dir)
	objects, lakeErr := os.ReadDir(e.LakeDir)
	switch {
	case len(log) > 0 && errors.Is(lakeErr, os.ErrNotExist):
		return fmt.Errorf("%s has a log, but its lake is gone: to start over, delete the whole directory", dir)
	case len(log) == 0 && len(objects) > 0:
		return fmt.Errorf("%s has a lake, but its log is gone: to start over, delete the whole directory", dir)
	}

	e.bucket, err = s3server.OpenDir(e.LakeDir, filepath.Join(dir, stagingDir))
	if errors.Is(err, s3server.ErrLocked) {
		return fmt.Errorf("another queen dev is running in %s: stop it, or choose another directory with --dir", dir)
	}
	if err != nil {
		return fmt.Errorf("open the S3 store: %w: choose a writable directory with --dir", err)
	}
	return nil
}
