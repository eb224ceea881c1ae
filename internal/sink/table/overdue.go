package table

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"queen/internal/iceberg"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
	"queen/upload"
)

// gcChecker finds the tables with a compacted file that `queen lake gc` should have removed
// (internal/iceberg/overdue.go). Like a fileChecker, it runs on every node, and on one goroutine.
type gcChecker struct {
	*Set
	checks map[string]gcCheck // by queue
}

// gcCheck is the outcome of a table's last check.
type gcCheck struct {
	covers  iceberg.Overdue
	key     string    // of a file that is overdue, or ""
	retryAt time.Time // set if the check has failed
}

// checkTables checks the tables that have further overdue files, which is about once a day for each table.
//
// The warning should end soon after gc has run, but thousands of tables may have it. So those tables are checked
// again only up to the first one that still has its file.
func (c *gcChecker) checkTables(ctx context.Context, tables []sinkstate.Table) {
	checks := make(map[string]gcCheck, len(tables))
	keys := map[string]string{}
	for _, table := range tables {
		if !table.InCatalog() {
			continue
		}

		check := c.checks[table.Queue]
		publisher := c.publisher(c.env.Client, table.Queue)
		overdue := publisher.Overdue(table)
		isDue := overdue != check.covers || (check.key != "" && len(keys) == 0)
		down, _ := c.env.Bucket.State()
		if isDue && !down && !c.env.Now().Before(check.retryAt) && ctx.Err() == nil {
			check = c.checkTable(ctx, publisher, overdue, check)
		}

		checks[table.Queue] = check
		if check.key != "" {
			keys[table.Queue] = check.key
		}
	}

	c.checks = checks
	c.env.Reporter.SetOverdueFiles(keys)
}

func (c *gcChecker) checkTable(ctx context.Context, p *iceberg.Publisher, o iceberg.Overdue, last gcCheck) gcCheck {
	key, err := p.FindOverdue(ctx, o, c.env.Client.Head)
	if err == nil && key == "" && o.DroppedBefore() != "" {
		key, err = c.findRewritten(ctx, p.Table.Queue, o.DroppedBefore())
	}
	if err == nil {
		return gcCheck{covers: o, key: key}
	}

	if ctx.Err() == nil {
		c.env.Reporter.Retrying("gc check", fmt.Errorf("check the table of queue %q: %w", p.Table.Queue, err))
	}
	last.retryAt = c.env.Now().Add(fileRecheckInterval)
	return last
}

// maxSearchedWindows limits the manifests that findRewritten reads.
const maxSearchedWindows = 8

// findRewritten returns the key of an object of a day before a date that an erasure has rewritten, or "". A lifecycle
// rule counts from that new upload, so gc has to delete the object. Once the rule has deleted the other objects of
// those days, it is among the queue's first keys.
func (c *gcChecker) findRewritten(ctx context.Context, queue, date string) (string, error) {
	if e, err := c.findErasure(ctx, queue); e.Generation == 0 {
		return "", err
	}

	lake := c.lake(c.env.Client, queue)
	root := sinkapi.DataRoot(lake.Prefix, lake.Identity.Tenant, queue)
	stored := map[string]bool{}
	var windows []uint64
	for object, err := range lake.Client.ListPaged(ctx, root, "", tablePageSize) {
		if err != nil {
			return "", err
		}
		if strings.TrimPrefix(object.Key, root+"dt=") >= date || len(stored) == tablePageSize {
			break
		}
		stored[object.Key] = true
		windows = append(windows, upload.WindowOf(object.Key))
	}

	windows = slices.Compact(windows)
	for _, k := range windows[:min(len(windows), maxSearchedWindows)] {
		if key, err := firstRewritten(ctx, lake, k, stored); key != "" || err != nil {
			return key, err
		}
	}
	return "", nil
}

// firstRewritten returns the first of some keys that is a rewritten object of window k, or "".
func firstRewritten(ctx context.Context, lake upload.Lake, k uint64, keys map[string]bool) (string, error) {
	m, err := lake.OpenManifest(ctx, k)
	if m == nil || !m.Rewritten {
		return "", err
	}
	for object, err := range m.All(ctx) {
		if err != nil || (len(object.Earlier) > 0 && keys[object.Key]) {
			return object.Key, err
		}
	}
	return "", nil
}
