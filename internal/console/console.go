// Package console implements the web console and the report of `queen status` (docs/console.md).
//
// Package health has the verdict and the problems. Each route returns the part of them that its caller
// may see, and adds the details of queues, groups and windows (views.go). Nothing goes through the log,
// so the console works without a quorum. The pages themselves are the static files in assets. The console
// also serves the documentation (docs.go).
package console

import (
	"queen/internal/health"
)

// Console serves the routes of the console. It is safe for concurrent use.
type Console struct {
	monitor *health.Monitor
	opts    health.Options // of monitor
	lakeDir string
	files   map[string]func() file
	search  docSearch
	reads   *bucketLimiter
}

// New returns the console of a monitor's node. lakeDir, if not "", is the absolute path of a directory
// that has the objects of the default tenant's bucket as files.
func New(monitor *health.Monitor, lakeDir string) *Console {
	return &Console{
		monitor: monitor,
		opts:    monitor.Options(),
		lakeDir: lakeDir,
		files:   loadFiles(),
		reads:   newBucketLimiter(),
	}
}
