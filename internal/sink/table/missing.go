package table

import (
	"context"
	"fmt"
	"time"

	"queen/internal/sinkstate"
	"queen/stages"
)

// A lifecycle rule may delete objects that a table still lists. Queries then fail, but publishing
// does not, because it reads no object. So the sink looks for the oldest files of each table.
//
// Every node checks every table, one at a time. So a finding does not depend on who owns the queue,
// and the tables of paused and deleted queues are checked too. A check takes about four requests,
// which makes one request per second with 10,000 tables.

const (
	fileCheckInterval = 12 * time.Hour
	// fileRecheckInterval applies after a check that has failed, or has found a file missing.
	fileRecheckInterval = time.Hour
)

// fileChecker finds the tables that list a missing file. Only one goroutine uses it.
type fileChecker struct {
	*Set
	checks map[string]fileCheck // by queue
}

// fileCheck is the outcome of a table's last check.
type fileCheck struct {
	next   time.Time
	broken *sinkstate.Table // the table's entry, if a file was missing
}

// checkTables checks the tables that are due. A broken table is due as soon as it may be repaired.
func (c *fileChecker) checkTables(ctx context.Context, tables []sinkstate.Table) {
	checks := make(map[string]fileCheck, len(tables))
	for _, table := range tables {
		if !table.InCatalog() {
			continue
		}
		last := c.checks[table.Queue]
		isDue := !c.env.Now().Before(last.next) || (last.broken != nil && table.MayHaveRemovedFiles(*last.broken))
		down, _ := c.env.Bucket.State()
		if isDue && !down && ctx.Err() == nil {
			last = c.checkTable(ctx, table, last)
		}
		checks[table.Queue] = last
	}

	for queue := range c.checks {
		if _, exists := checks[queue]; !exists {
			c.env.Reporter.SetMissingFile(queue, "")
		}
	}
	c.checks = checks
}

func (c *fileChecker) checkTable(ctx context.Context, table sinkstate.Table, last fileCheck) fileCheck {
	var missing string
	err := stages.CatchPanic(func() (err error) {
		missing, err = c.publisher(c.env.Client, table.Queue).FindMissing(ctx, c.env.Client.Head)
		return err
	})
	if err != nil {
		if ctx.Err() == nil {
			c.env.Reporter.Retrying("table check", fmt.Errorf("check the table of queue %q: %w", table.Queue, err))
		}
		return fileCheck{next: c.env.Now().Add(fileRecheckInterval), broken: last.broken}
	}

	c.env.Reporter.SetMissingFile(table.Queue, missing)
	if missing != "" {
		return fileCheck{next: c.env.Now().Add(fileRecheckInterval), broken: &table}
	}
	return fileCheck{next: c.env.Now().Add(fileCheckInterval)}
}
