package main

import (
	"context"
	_ "embed" // for queryScript
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"queen/internal/cli/bench"
)

// checkouts generates events of about 1 KB, with nested objects, an array, escapes and random ids.
type checkouts struct{}

// checkoutColumns has one column of each type. The last two are at the end of the payload, so the
// sink has to scan all of it.
const checkoutColumns = `[{"name":"at","type":"timestamptz"},
	{"name":"customer","type":"long","path":["customer","id"]},
	{"name":"gift","type":"boolean","path":["shipping","gift"]},
	{"name":"total","type":"double","path":["payment","total"]},
	{"name":"status","type":"string"}]`

func (checkouts) Sizes() (mean, largest int) { return 1000, 1300 }

func (checkouts) AppendPayload(dst []byte, i int) []byte {
	r := rand.New(rand.NewPCG(uint64(i), 1))
	pick := func(words ...string) string { return words[r.IntN(len(words))] }
	customer := r.IntN(50_000)
	dst = fmt.Appendf(dst, `{"id":"%016x","type":"checkout.updated","at":%q,"trace":"%016x%016x",`+
		`"customer":{"id":%d,"email":"user%[5]d@example.com","tier":%q,"locale":%q},`+
		`"client":{"ip":"10.%d.%d.%d","agent":"Mozilla/5.0 (%s) AppleWebKit/537.36 Chrome/%d.0.0.0"},"items":[`,
		r.Uint64(), time.UnixMilli(1_767_225_600_000+int64(i)*37).UTC().Format(time.RFC3339Nano),
		r.Uint64(), r.Uint64(), customer, pick("free", "plus", "business"), pick("en-GB", "de-DE", "sv-SE"),
		r.IntN(256), r.IntN(256), r.IntN(256), pick("Windows NT 10.0", "X11; Linux", "Android 15"), 120+r.IntN(20))
	for range 3 + r.IntN(3) {
		dst = fmt.Appendf(dst, `{"sku":"A-%04d","title":"%s %s, %d\"","quantity":%d,"price":%.2f,"tags":[%q,%q]},`,
			r.IntN(4000), pick("Oak", "Steel", "Linen", "Glass"), pick("shelf", "lamp", "frame", "table"),
			10+r.IntN(40), 1+r.IntN(5), r.Float64()*200, pick("home", "office", "garden"), pick("new", "sale"))
	}
	return fmt.Appendf(dst[:len(dst)-1], `],"shipping":{"street":"%d %s Street","city":%q,"zip":"%05d",`+
		`"carrier":%q,"tracking":"%d","gift":%t,"note":null},`+
		`"payment":{"method":%q,"reference":"pay_%016x","currency":"EUR","total":%.2f},"status":%q}`,
		1+r.IntN(200), pick("High", "Mill", "Church", "Station"), pick("London", "Köln", "Malmö", "Lyon"),
		r.IntN(100_000), pick("dhl", "ups", "post"), r.Int64(), r.IntN(10) == 0,
		pick("card", "invoice", "wallet"), r.Uint64(), r.Float64()*900,
		pick("created", "paid", "packed", "shipped", "delivered", "returned"))
}

// withCheckouts returns a suite with a backlog of checkouts, and its data directory for each build. A column
// cannot be removed, so backfills with other columns need another build. The caller must close the suite.
func (b *suite) withCheckouts(
	ctx context.Context, builds ...bench.Build,
) (_ *suite, dirs map[string]string, err error) {
	own := *b
	own.builds = builds
	own.setup.Builds = builds
	if own.Runner, err = bench.NewRunner(own.setup); err != nil {
		return nil, nil, err
	}
	own.Source = checkouts{}
	d, err := own.Dataset(ctx, bench.OneQueue)
	if err != nil {
		own.Close()
		return nil, nil, err
	}
	return &own, d.Dirs, nil
}

// columns measures what five typed columns cost a backfill, and what they save a query.
func (b *suite) columns(ctx context.Context, bin bench.Build) ([]row, error) {
	if _, err := b.query(ctx, "", "SELECT 1"); err != nil {
		return nil, err
	}
	plain := bin
	plain.Name = "no columns"
	own, dirs, err := b.withCheckouts(ctx, bin, plain)
	if err != nil {
		return nil, err
	}
	defer own.Close()
	if err := addColumns(ctx, bin, dirs[bin.Name], "backlog-0", checkoutColumns); err != nil {
		return nil, err
	}

	var rows []row
	for _, budget := range []int{b.MemoryMB, 64} {
		own.MemoryMB = budget
		name := fmt.Sprintf("five columns, %d MiB budget", budget)
		settings := parquetZstd.With(bench.Settings{"QUEEN_S3_MEMORY_MB": fmt.Sprint(budget)})
		trial := bench.Trial{Name: name, Shape: bench.OneQueue, Settings: settings}
		if err := own.repeat(ctx, []bench.Trial{trial}, own.builds); err != nil {
			return rows, err
		}
		with := own.Samples[bin.Name].Summary(name)
		without := own.Samples[plain.Name].Summary(name)
		speed := row{
			Name:      name,
			Value:     with.MBPerSecond,
			Unit:      "MB/s",
			Cores:     with.Cores,
			MemoryMiB: with.MemoryMiB,
			BoundMiB:  own.memoryBound(8),
		}
		perCore := row{Name: name + ", per core", Value: bench.Ratio(with.MBPerSecond, with.Cores), Unit: "MB/CPU-s"}
		rows = append(rows, speed.atLeast(0.6, without.MBPerSecond, plain.Name),
			perCore.compare(bench.Ratio(without.MBPerSecond, without.Cores), plain.Name))
		own.runs = 1 // for the small budget, to save time
	}
	queries, err := own.columnQueries(ctx, bin)
	if err != nil {
		return rows, err
	}
	automatic, err := b.automaticColumns(ctx, bin)
	return slices.Concat(rows, queries, automatic), err
}

// allCheckoutColumns returns the columns that the sink chooses for checkouts.
func allCheckoutColumns() string {
	var list []string
	for _, group := range [][2]string{
		{"string", "id type trace status customer.email customer.tier customer.locale client.ip client.agent " +
			"shipping.street shipping.city shipping.zip shipping.carrier shipping.tracking " +
			"payment.method payment.reference payment.currency"},
		{"timestamptz", "at"}, {"long", "customer.id"}, {"boolean", "shipping.gift"}, {"double", "payment.total"},
	} {
		for path := range strings.FieldsSeq(group[1]) {
			list = append(list, fmt.Sprintf(`{"name":%q,"type":%q,"path":["%s"]}`,
				strings.ReplaceAll(path, ".", "_"), group[0], strings.ReplaceAll(path, ".", `","`)))
		}
	}
	return "[" + strings.Join(list, ",") + "]"
}

// automaticColumns compares a backfill with automatic columns with one for which the same columns are declared.
func (b *suite) automaticColumns(ctx context.Context, bin bench.Build) (rows []row, _ error) {
	declared := bin
	declared.Name = "declared"
	own, dirs, err := b.withCheckouts(ctx, bin, declared)
	if err != nil {
		return nil, err
	}
	defer own.Close()
	options := `{"sinkAutoColumns":false,"columns":` + allCheckoutColumns() + "}"
	if err := configureQueue(ctx, bin, dirs[declared.Name], "backlog-0", options); err != nil {
		return nil, err
	}
	for _, budget := range []int{b.MemoryMB, 64} {
		own.MemoryMB = budget
		name := fmt.Sprintf("21 automatic columns, %d MiB budget", budget)
		settings := bench.Settings{"QUEEN_S3_MEMORY_MB": fmt.Sprint(budget), "QUEEN_S3_AUTO_COLUMNS": "true"}
		trial := bench.Trial{Name: name, Shape: bench.OneQueue, Settings: parquetZstd.With(settings)}
		if err := own.repeat(ctx, []bench.Trial{trial}, own.builds); err != nil {
			return rows, err
		}
		with := own.Samples[bin.Name].Summary(name)
		speed := row{
			Name: name, Value: with.MBPerSecond, Unit: "MB/s", Cores: with.Cores,
			MemoryMiB: with.MemoryMiB, BoundMiB: own.memoryBound(8),
		}
		rows = append(rows, speed.atLeast(0.65, own.Samples[declared.Name].Summary(name).MBPerSecond, declared.Name))
	}
	return rows, nil
}

// columnQueries mirrors the dataset into a directory, and compares queries on the typed columns
// with the same queries on the payload.
func (b *suite) columnQueries(ctx context.Context, bin bench.Build) ([]row, error) {
	s := newMemoryStore(everyKey)
	defer s.Close()
	keep := bench.Trial{Shape: bench.OneQueue, Settings: parquetZstd.With(s.settings(), lakePrefix)}
	if _, err := b.Backfill(ctx, keep, bin); err != nil {
		return nil, err
	}
	dir := filepath.Join(b.Work, "bucket")
	if err := s.save(dir); err != nil {
		return nil, err
	}
	ddl := exec.CommandContext(ctx, bin.Path, "lake", "ddl", dir, "--for", "duckdb", "--prefix", "queen")
	ddl.Stderr = os.Stderr
	views, err := ddl.Output()
	if err != nil {
		return nil, fmt.Errorf("queen lake ddl: %w", err)
	}
	// DuckDB parses a payload once for a list of paths, but once per member with the operator ->>.
	files := fmt.Sprintf("read_parquet('%s/**/*.parquet')", strings.ReplaceAll(dir, "'", "''"))
	payload := `(SELECT m[1] AS status, m[2]::DOUBLE AS total
		FROM (SELECT json_extract_string(payload, ['$.status', '$.payment.total']) AS m FROM ` + files + `))`

	var rows []row
	for _, q := range []struct{ name, sql string }{
		{name: "filter", sql: "SELECT count(*) FROM %s WHERE status = 'paid' AND total > 800"},
		{name: "aggregate", sql: "SELECT status, count(*), round(sum(total), 2) FROM %s GROUP BY 1 ORDER BY 1"},
	} {
		var costs []queryCost
		for _, source := range []string{payload, files, `"backlog_0"`} {
			cost, err := b.query(ctx, string(views), fmt.Sprintf(q.sql, source))
			if err != nil {
				return rows, err
			}
			costs = append(costs, cost)
		}
		if err := sameResults(costs); err != nil {
			return rows, err
		}
		slow := row{Name: q.name + " on the payload", Value: costs[0].CPUMs, Unit: "CPU-ms"}
		rows = append(rows, slow.atLeast(20, costs[1].CPUMs, "typed columns"),
			slow.atLeast(20, costs[2].CPUMs, "the view of lake ddl"))
	}
	return rows, nil
}

// lakePrefix replaces the prefix that differs for each sink, so that a query can name the objects.
var lakePrefix = bench.Settings{"QUEEN_S3_PREFIX": "queen"}

// addColumns gives typed columns to a queue in a data directory. columns is a JSON list.
func addColumns(ctx context.Context, bin bench.Build, dir, queue, columns string) error {
	return configureQueue(ctx, bin, dir, queue, `{"columns":`+columns+"}")
}

// configureQueue changes a queue in a data directory. options is a JSON object.
func configureQueue(ctx context.Context, bin bench.Build, dir, queue, options string) error {
	p, err := bench.Start(ctx, bin, dir, nil)
	if err != nil {
		return err
	}
	defer p.Kill()
	if err := p.Configure(ctx, queue, options); err != nil {
		return err
	}
	return p.Stop()
}

//go:embed duckdb_query.py
var queryScript string

// queryCost is the output of queryScript.
type queryCost struct {
	Result string
	Runs   int
	CPUMs  float64 // the median of the runs
}

// query measures a query in a new DuckDB, after loading the extensions and running the statements.
func (b *suite) query(ctx context.Context, statements, sql string, extensions ...string) (cost queryCost, err error) {
	cmd := exec.CommandContext(ctx, b.python, append([]string{"-c", queryScript, statements, sql}, extensions...)...)
	cmd.Stderr = os.Stderr
	output, err := cmd.Output()
	if err != nil {
		return cost, fmt.Errorf("%s cannot run %q in DuckDB with the extensions %v: %w "+
			"(bench/README.md says how to install DuckDB, and which -python to use)", b.python, sql, extensions, err)
	}
	return cost, json.Unmarshal(output, &cost)
}

func sameResults(costs []queryCost) error {
	for _, cost := range costs {
		if cost.Result != costs[0].Result {
			return fmt.Errorf("equivalent queries returned %s and %s", costs[0].Result, cost.Result)
		}
	}
	return nil
}
