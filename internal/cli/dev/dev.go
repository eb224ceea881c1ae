// Package dev has the parts of `queen dev`, which runs Queen on a developer's machine without any
// set-up: the default settings, a local S3 store, the banner and the traffic of --demo.
//
// The node is an ordinary node. It gets the store's address and keys as settings, and cannot tell the
// store from any other.
package dev

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"queen/internal/config"
	"queen/internal/s3server"
)

// Defaults of Options. The store avoids port 9000, which MinIO and ClickHouse use.
const (
	DefaultDir       = "queen-dev"
	DefaultStorePort = 6639
)

// The keys of the local store. They are no secret: the banner and the guides show them.
const (
	accessKey = "queen"
	secretKey = "queen-secret-key"
)

// Options configures an Environment.
type Options struct {
	Dir       string   // holds the log and the lake; it is created if missing
	StorePort int      // 0 lets the system pick a free port
	Environ   []string // the variables of the process, which override the defaults
}

// Environment is what a node of `queen dev` runs in.
type Environment struct {
	// Environ has the node's settings, in the form of os.Environ.
	Environ []string
	// LakeDir is the absolute path of the local store's bucket. It is empty if QUEEN_S3_ENDPOINT
	// names another store.
	LakeDir string

	dir        string
	config     config.Config
	overridden []string // the names of the settings that the user has set

	listener net.Listener // of the local store
	bucket   *s3server.Dir
	server   *http.Server
	serving  sync.WaitGroup
}

// Open works out the settings, and starts the local store unless they name another store. A problem
// with the settings is a *config.Error. The caller must close the Environment after the node.
func Open(o Options) (_ *Environment, err error) {
	e := &Environment{}
	if e.dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			e.Close()
		}
	}()
	defaults := nodeDefaults(e.dir)
	if usesLocalStore(o) {
		if err := e.openStore(o.StorePort); err != nil {
			return nil, err
		}
		defaults = append(defaults, storeDefaults(e.listener.Addr())...)
	}
	if err := e.configure(o.Environ, defaults); err != nil {
		return nil, err
	}
	if e.listener != nil {
		e.serveStore()
	}
	return e, nil
}

// usesLocalStore reports whether QUEEN_S3_ENDPOINT is unset or names the local store. It does so in a
// shell that was set up for `queen lake ls s3://lake`.
func usesLocalStore(o Options) bool {
	port := strconv.Itoa(o.StorePort)
	endpoint := strings.TrimSuffix(lookup(o.Environ, "QUEEN_S3_ENDPOINT"), "/")
	return slices.Contains([]string{"", "http://127.0.0.1:" + port, "http://localhost:" + port}, endpoint)
}

func nodeDefaults(dir string) []string {
	return []string{
		"QUEEN_RAFT_DIR=" + filepath.Join(dir, "data"),
		"QUEEN_KAFKA_PORT=9092",
		"QUEEN_LOG_LEVEL=warn",
		"QUEEN_S3_EMBEDDED=true",
		"QUEEN_S3_QUEUES=*",
		"QUEEN_S3_START=earliest",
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

func storeDefaults(address net.Addr) []string {
	return []string{
		"QUEEN_S3_ENDPOINT=http://" + address.String(),
		"QUEEN_S3_REGION=us-east-1",
		"QUEEN_S3_PATH_STYLE=true",
		"QUEEN_S3_BUCKET=lake",
		"QUEEN_S3_ACCESS_KEY=" + accessKey,
		"QUEEN_S3_SECRET_KEY=" + secretKey,
	}
}

// configure merges the user's variables with the defaults, and checks the result.
func (e *Environment) configure(environ, defaults []string) (err error) {
	for _, s := range config.Settings() {
		if isSet(environ, s.Env) {
			e.overridden = append(e.overridden, s.Env)
		}
	}
	e.Environ = withDefaults(environ, defaults...)
	// Iceberg is on by default only where it can be, so that QUEEN_S3_FORMAT=jsonl works by itself.
	withIceberg := withDefaults(e.Environ, "QUEEN_S3_ICEBERG=true")
	if e.config, err = config.FromEnv(withIceberg); err == nil {
		e.Environ = withIceberg
	} else if e.config, err = config.FromEnv(e.Environ); err != nil {
		return err
	}
	return e.rejectUnsupported()
}

// rejectUnsupported fails for the settings with which the banner's commands or the store would not work.
func (e *Environment) rejectUnsupported() error {
	c := e.config
	var names []string
	for name, isUsed := range map[string]bool{
		"QUEEN_S3_EMBEDDED": c.Sink == nil,
		"QUEEN_RAFT_PEERS":  c.Cluster != nil && !c.Cluster.Join,
		"QUEEN_RAFT_JOIN":   c.Cluster != nil && c.Cluster.Join,
		"JWT_ENABLED":       c.Security.JWT.Enabled,
		"QUEEN_TLS_CERT":    c.Security.TLSCert != "",
		"QUEEN_S3_SSE":      e.LakeDir != "" && c.Sink != nil && c.Sink.SSE != "",
	} {
		if isUsed {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return &config.Error{Message: fmt.Sprintf("queen dev runs one node with its sink, without authentication, TLS "+
		`or an encrypting store: unset %s, or run "queen serve"`, strings.Join(names, " and "))}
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

func (e *Environment) openStore(port int) (err error) {
	e.LakeDir = filepath.Join(e.dir, "lake")
	e.bucket, err = s3server.OpenDir(e.LakeDir, filepath.Join(e.dir, "uploads"))
	if errors.Is(err, s3server.ErrLocked) {
		return fmt.Errorf("another queen dev is running in %s: stop it, or choose another directory with --dir", e.dir)
	}
	if err != nil {
		return fmt.Errorf("open the S3 store: %w: choose a writable directory with --dir", err)
	}
	e.listener, err = net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("port %d of the S3 store is in use: stop the other process, "+
			"or choose another port with --s3-port", port)
	}
	return err
}

func (e *Environment) serveStore() {
	sink := e.config.Sink
	e.server = &http.Server{
		Handler: s3server.Handler{
			Name:      sink.Bucket,
			Bucket:    e.bucket,
			AccessKey: sink.AccessKey,
			SecretKey: sink.SecretKey.Reveal(),
		},
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       5 * time.Minute,
	}
	// If Serve fails, the sink reports that it cannot reach its bucket.
	e.serving.Go(func() { _ = e.server.Serve(e.listener) })
}

// Close stops the local store.
func (e *Environment) Close() {
	if e.server != nil {
		e.server.Close()
		e.serving.Wait()
	}
	if e.listener != nil {
		e.listener.Close()
	}
	if e.bucket != nil {
		e.bucket.Close()
	}
}
