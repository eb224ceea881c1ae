package table

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/base/retry"
	"queen/internal/iceberg"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload/s3client"
)

// This file keeps the Iceberg tables current in AWS Glue. Each version describes the whole table, so Glue
// needs only the URL of the newest metadata file. One loop watches the tables' KV entries and sends that
// URL. Neither the windows nor the tables wait for the loop.
//
// Any node may update any table at any time, because of these rules:
//
//  1. An update fails unless Glue's table is still as it was read. It replaces only an older version of
//     the same table, or a version whose metadata file is gone. So Glue only moves forwards.
//  2. Before an update, the table's pin is at most the version that Glue names, and at most the version
//     that is sent. `queen lake gc` keeps every version from the pin on. The pin is raised only after Glue
//     has confirmed a version, so a lost response or a late PUT only makes gc keep more.
//  3. The KV entry sinkstate.GlueEntry names only windows that Glue has confirmed. `queen lake wait`, the
//     hour markers and the status rely on that entry. A node that finds in Glue neither that version
//     nor a later one of the table empties the entry before it does anything else.
//
// To save requests, a node leaves a table to the node that holds the queue's lease. A deleted or paused
// queue has no owner, but its table still changes when days are dropped. All nodes update such a table.

const (
	glueWorkers = 8
	// glueUpdateTimeout limits the update of one table, including its requests to the bucket.
	glueUpdateTimeout = time.Minute
	// glueCheckInterval is how often an idle table is read from Glue, where somebody may have deleted it.
	glueCheckInterval = time.Hour
)

// glueUpdater updates the tables of one sink.
type glueUpdater struct {
	*Set
	client *s3client.Glue

	mu     sync.Mutex
	tables map[string]*glueProgress // by KV key
}

// glueProgress is what this node knows about one table in Glue.
type glueProgress struct {
	entry     uint64 // the version of the KV entry that the next two fields are from
	queue     string
	published sinkstate.TableVersion

	sent     sinkstate.TableVersion // what published was before the last successful update
	next     time.Time              // of the next attempt after a failure, or of the next check
	since    time.Time              // since when Glue may be behind, or zero
	failures int
	err      error
}

func (g *glueUpdater) run(ctx context.Context) {
	defer g.client.Close()
	for range retry.Ticks(ctx, g.env.Config.DiscoveryInterval) {
		due, err := g.findDue(ctx)
		if err != nil && ctx.Err() == nil {
			g.env.Reporter.Retrying("glue", err)
		}

		var updates errgroup.Group
		updates.SetLimit(glueWorkers)
		for _, p := range due {
			updates.Go(func() error {
				g.env.AbortOnPanic("glue table of "+p.queue, func() { g.attempt(ctx, p) })
				return nil
			})
		}
		_ = updates.Wait() // each attempt reports its own error
	}
}

// findDue reads this node's copy of the KV store, and returns the tables to update now.
func (g *glueUpdater) findDue(ctx context.Context) (due []*glueProgress, err error) {
	entries, err := g.env.Applied.Prefix(ctx, sinkstate.SinkTablesPrefix(g.env.Config.Name))
	if err != nil {
		return nil, err
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	now := g.env.Now()
	tables := make(map[string]*glueProgress, len(entries))
	for _, entry := range entries {
		p := g.tables[entry.Key]
		if p == nil {
			p = &glueProgress{}
		}
		if p.entry != entry.Version {
			table, err := sinkstate.ParseTable(entry.Value)
			if err != nil || !table.InCatalog() || table.Location != g.table(table.Queue).Location() {
				continue // the catalog does not serve this table either
			}
			p.entry = entry.Version
			p.queue = table.Queue
			p.published = table.Published
		}
		tables[entry.Key] = p

		isBehind := p.published != p.sent
		if !isBehind && now.Before(p.next) {
			continue
		}
		if g.hasOtherOwner(ctx, p.queue) {
			*p = glueProgress{entry: p.entry, queue: p.queue, published: p.published}
			continue
		}

		if isBehind && p.since.IsZero() {
			p.since = now
		}
		if p.err == nil || !now.Before(p.next) {
			due = append(due, p)
		}
	}

	g.tables = tables
	return due, nil
}

func (g *glueUpdater) hasOtherOwner(ctx context.Context, queue string) bool {
	if q := g.get(queue); q != nil && q.queue.Lease.Held() {
		return false
	}
	leases, _ := g.env.Applied.Entries(ctx, []string{g.kvKeys(queue).Lease()}) // if in doubt, update
	return len(leases) > 0
}

// attempt updates one table, and notes the outcome.
func (g *glueUpdater) attempt(ctx context.Context, p *glueProgress) {
	err := g.send(ctx, p.queue)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		g.env.Reporter.GlueFailed(err)
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	p.err = err
	if err == nil {
		p.sent = p.published
		p.since = time.Time{}
		p.failures = 0
		p.next = g.env.Now().Add(time.Duration((1 - g.random()/2) * float64(glueCheckInterval)))
		return
	}

	if p.since.IsZero() {
		p.since = g.env.Now()
	}
	p.next = g.env.Now().Add(g.env.Backoff.Delay(p.failures))
	p.failures++
}

// send is update with a time limit, and with a second try after a conflict.
func (g *glueUpdater) send(ctx context.Context, queue string) error {
	ctx, cancel := context.WithTimeout(ctx, glueUpdateTimeout)
	defer cancel()
	err := g.update(ctx, queue)
	if errors.Is(err, s3client.ErrGlueConflict) { // usually, another node has sent the same version
		err = g.update(ctx, queue)
	}
	if err != nil {
		return fmt.Errorf("table %s.%s: %w", g.env.Config.GlueDatabase, sinkstate.TableName(queue), err)
	}
	return nil
}

// update makes Glue name the published version of a queue's table.
func (g *glueUpdater) update(ctx context.Context, queue string) error {
	name, table := sinkstate.TableName(queue), g.table(queue)
	key := sinkstate.GlueKey(g.env.Config.Name, queue)
	results, _, err := g.env.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGet, Key: key}})
	if err != nil {
		return fmt.Errorf("read KV entry %s: %w", key, err)
	}
	stored := results[0].Entry

	// Read Glue before the table. A version that another node has sent is then no newer than the table's.
	old, err := g.client.GetTable(ctx, name)
	if err != nil {
		return err
	}
	entry, metadata, err := g.LoadTable(ctx, name, nil)
	if errors.Is(err, sinkstate.ErrNoTable) {
		return nil // the table has just left the catalog
	} else if err != nil {
		return err
	}

	version := entry.Published.Version
	columns, err := table.Columns(metadata, version)
	if err != nil {
		return err
	}

	named := version
	if old != nil {
		named, err = g.checkReplaceable(ctx, table, old.Parameters["metadata_location"], version)
	}
	var known sinkstate.GlueEntry
	_ = json.Unmarshal(stored.Value, &known) // a missing entry confirms nothing
	if old == nil || err != nil || named < known.Version || named > version {
		if err := cmp.Or(g.store(ctx, key, &stored, sinkstate.GlueEntry{}), err); err != nil {
			return err
		}
	}

	lake := tableLake{g.lake(g.env.Client, queue)}
	next := glueTable(old, entry, columns)
	if old == nil || named != version || !slices.Equal(old.StorageDescriptor.Columns, next.StorageDescriptor.Columns) {
		if err := table.Pin(ctx, lake, min(named, version)); err != nil {
			return err
		}
		if err := g.client.PutTable(ctx, next); err != nil {
			return err
		}
	}

	confirmed := sinkstate.GlueEntry{
		Database: g.env.Config.GlueDatabase, Location: entry.Location, Version: version,
		K: entry.Published.K, End: entry.Published.End, DroppedBefore: entry.Published.DroppedBefore,
	}
	if err := g.store(ctx, key, &stored, confirmed); err != nil {
		return err
	}
	return table.Pin(ctx, lake, version)
}

// store replaces a table's GlueEntry, and updates stored. stored is from before Glue and the table were
// read, so a late write cannot undo a later confirmation.
func (g *glueUpdater) store(ctx context.Context, key string, stored *sinkapi.Entry, next sinkstate.GlueEntry) error {
	value, err := sinkapi.MarshalEntry(next)
	if err != nil || bytes.Equal(value, stored.Value) {
		return err
	}

	op := sinkapi.Op{
		Kind: sinkapi.OpPut, Key: key, Value: value, Forever: true, Expect: new(stored.Version), Required: true,
	}
	results, conflict, err := g.env.KV.Batch(ctx, []sinkapi.Op{op})
	switch {
	case err != nil:
		return fmt.Errorf("write KV entry %s: %w", key, err)
	case conflict != nil:
		return s3client.ErrGlueConflict
	}

	*stored = sinkapi.Entry{Value: value, Version: results[0].Entry.Version}
	return nil
}

// checkReplaceable returns the version at url, which Glue names. It fails if Glue must not name the
// published version instead.
func (g *glueUpdater) checkReplaceable(
	ctx context.Context, table iceberg.Table, url string, published int64,
) (named int64, err error) {
	named, ok := table.VersionAt(url)
	if !ok {
		return 0, fmt.Errorf("it has the metadata_location %.200q, which is not a version of %s, so it is left alone: "+
			"delete the table in Glue, or set another QUEEN_S3_GLUE_DATABASE", url, table.Location())
	}
	if named <= published {
		return named, nil
	}

	// After a remirror, the versions may start again at 1.
	_, exists, err := g.env.Client.Get(ctx, table.MetadataKey(named), iceberg.MaxMetadataBytes)
	if exists {
		err = fmt.Errorf("it has version %d, but this broker knows only version %d: "+
			"if you restored the broker from a backup, run `queen lake resume`", named, published)
	}
	return named, err
}

// glueTable returns what Glue is to have for the published version. It keeps the description, the owner
// and the other parameters of old, which is nil for a new table.
func glueTable(old *s3client.GlueTable, entry sinkstate.Table, columns []iceberg.Column) (t s3client.GlueTable) {
	parameters := map[string]string{}
	if old != nil {
		t = *old
		maps.Copy(parameters, old.Parameters)
	}
	parameters["table_type"] = "ICEBERG"
	parameters["metadata_location"] = entry.MetadataLocation()

	t.Name = sinkstate.TableName(entry.Queue)
	t.TableType = "EXTERNAL_TABLE"
	t.Parameters = parameters
	t.StorageDescriptor = s3client.GlueStorage{Location: entry.Location}

	// Hive spells the other types as Iceberg does.
	hiveTypes := map[typed.ColumnType]string{typed.Long: "bigint", typed.Timestamp: "timestamp"}
	for _, c := range columns { // Glue stores names in lower case
		hiveType := cmp.Or(hiveTypes[c.Type], string(c.Type))
		column := s3client.GlueColumn{Name: strings.ToLower(c.Name), Type: hiveType, Comment: c.Hints}
		for len(column.Comment) > s3client.MaxGlueComment { // drop whole sentences, so that no SQL is cut
			column.Comment = column.Comment[:strings.LastIndex(column.Comment, ". ")+1]
		}
		t.StorageDescriptor.Columns = append(t.StorageDescriptor.Columns, column)
	}
	return t
}

// report returns nil for a nil receiver, which stands for a sink without Glue.
func (g *glueUpdater) report() *status.GlueReport {
	if g == nil {
		return nil
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	report := &status.GlueReport{Database: g.env.Config.GlueDatabase}
	now := g.env.Now()
	var firstFailed string // the same table in each report
	for key, p := range g.tables {
		if !p.since.IsZero() {
			report.TablesBehind++
			report.LagSeconds = max(report.LagSeconds, float64(now.Sub(p.since).Milliseconds())/1e3)
		}
		if p.err != nil && (firstFailed == "" || key < firstFailed) {
			firstFailed = key
			report.LastError = status.NullString(p.err.Error())
		}
	}
	return report
}
