package sql

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"queen/internal/lake"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/typed"
)

// This file prints the statements with which query engines (readers) open Iceberg tables.
// docs/iceberg.md shows those for DuckDB and PyIceberg.

// icebergReader has the statements of one reader.
type icebergReader struct {
	comment string // the text that begins a comment line
	// catalog returns the statements that attach the REST catalog at uri, under the name "lake". It is nil
	// for a reader that finds the tables in AWS Glue.
	catalog   func(at Location, uri string) string
	reference string // format string for a table's name in a query through the catalog
	// setUp and open return the statements that make a table available without the catalog. open is
	// nil for a reader that needs the catalog.
	setUp func(at Location) string
	open  func(at Location, name, root string) string
	// typedView returns a view over a table with typed columns. It is nil for a reader without
	// views.
	typedView func(name, table string, t typedColumns) string
	// afterReplacement has the statements that the reader needs for a table in which a typed column
	// has been replaced.
	afterReplacement string
}

func icebergReaders() map[string]icebergReader {
	const namespace = sinkstate.TableNamespace
	return map[string]icebergReader{
		"pyiceberg": {
			comment:   "#",
			catalog:   pyIcebergCatalog,
			reference: `lake.load_table("` + namespace + `.%s")`,
			setUp: func(at Location) string {
				return "from pyiceberg.table import StaticTable\n\n" + pyIcebergStore(at) + "tables = {}\n"
			},
			open: func(at Location, name, root string) string {
				return fmt.Sprintf("tables[%q] = StaticTable.from_metadata(\n    %q, s3)\n", name, at.s3URL(root))
			},
		},
		"duckdb": {
			comment:   "--",
			catalog:   duckDBCatalog,
			reference: "lake." + namespace + `."%s"`,
			setUp:     duckDBStore,
			open: func(at Location, name, root string) string {
				return view(`VIEW "`+name+`"`, "FROM iceberg_scan("+quoted(at.s3URL(root))+")")
			},
			typedView: func(name, table string, t typedColumns) string {
				return duckDBColumns().tableView(`VIEW "`+name+`"`, t, table, duckDBPayload)
			},
		},
		"clickhouse": {
			comment:   "--",
			catalog:   clickHouseCatalog,
			reference: `lake."` + namespace + `.%s"`,
			setUp:     func(Location) string { return "" },
			open: func(at Location, name, root string) string {
				return fmt.Sprintf("CREATE OR REPLACE TABLE \"%s\" ENGINE = IcebergS3(\n  %s,\n  '%s', '%s');\n",
					name, quoted(at.address()+"/"+root), at.keys().Access, at.keys().Secret)
			},
			typedView: func(name, table string, t typedColumns) string {
				return clickHouseColumns().tableView(`VIEW "`+name+`"`, t, table, "payload")
			},
			afterReplacement: clickHouseAfterReplacement,
		},
		"trino": {
			comment:   "--",
			catalog:   trinoCatalog,
			reference: "lake." + namespace + `."%s"`,
			typedView: trinoTableView,
		},
		"athena": {comment: "--", reference: `"%s"`, typedView: athenaTableView},
		"spark": {
			comment:   "--",
			catalog:   sparkCatalog,
			reference: "lake." + namespace + ".`%s`",
			typedView: func(name, table string, t typedColumns) string {
				return sparkColumns().tableView("TEMPORARY VIEW `"+name+"`", t, table, "payload")
			},
		},
	}
}

// preamble returns what precedes the statements of the first table.
func (r icebergReader) preamble(at Location, catalog string) string {
	keys := r.comment + " Replace <ACCESS_KEY> and <SECRET_KEY> with keys that can only read the bucket.\n"
	if at.PublicKeys != (Keys{}) {
		keys = r.comment + " These are the public keys of queen dev, which must run during the queries.\n"
	}

	switch {
	case r.catalog == nil:
		return r.comment + " Run the statements one at a time, in the database that QUEEN_S3_GLUE_DATABASE names.\n" +
			r.comment + " They were tested with Trino, on which Athena is based, but not with Athena itself.\n"
	case catalog == "":
		return keys + r.setUp(at)
	}
	return keys + r.comment + " Replace <TOKEN> if the broker requires one.\n" + r.catalog(at, catalog)
}

// IcebergReaders returns the readers that Attach supports, by the names that --for takes.
func IcebergReaders() []string { return slices.Sorted(maps.Keys(icebergReaders())) }

// ErrNoWindow is what Attach wraps if the selected queues have neither a table nor a window.
var ErrNoWindow = errors.New("found no window")

// Attach prints the statements with which a reader opens the Iceberg tables of a bucket. catalog is
// the URI of the REST catalog. If catalog is "", the statements open the tables directly from the
// bucket. Secrets appear as placeholders. A table with typed columns also gets a view, which
// fills the columns for the records from before they were added. Options.Warn receives each queue
// that has no table, or whose table lacks records of the lake.
func Attach(
	ctx context.Context, store lake.Store, o Options, reader string, at Location, catalog string, to io.Writer,
) error {
	r, ok := icebergReaders()[reader]
	inGlue := ok && r.catalog == nil
	if !ok || (catalog == "" && r.open == nil && !inGlue) {
		return fmt.Errorf("%s reads Iceberg tables only through the catalog: add --broker", reader)
	}

	tables, lastWindows, err := findTables(ctx, store, o.Options)
	if err != nil {
		return err
	}

	defer lake.Expect(store, lake.NewReader(store, o.Options).PlanSchemas(tables, lastWindows))()
	var b strings.Builder
	b.WriteString(r.preamble(at, catalog))
	names := localNames(tables)
	tenants := map[string]string{} // by the name of a table
	for _, t := range tables {
		version := t.NewestVersion()
		if version == 0 {
			continue
		}
		m, err := lake.NewTableReader(t, store).ReadMetadata(ctx, version)
		if err != nil {
			return err
		}

		queue := record.EscapeName(m.Properties["queen.queue"])
		schema, err := readTableColumns(ctx, store, o, t, m.Properties)
		if err != nil {
			return err
		}
		schema.lastID = m.LastColumn
		schema = schema.withQueueColumns(o, t.Tenant, m.Properties["queen.queue"])

		name := t.Name
		if catalog == "" && !inGlue { // a catalog has the tables of only one tenant, under fixed names
			name = names[t.Tenant+"/"+t.Name]
		}
		if other, isTaken := tenants[name]; isTaken {
			return fmt.Errorf("the tenants %s and %s both have a table named %s: choose one of them with --tenant",
				other, t.Tenant, t.Name)
		}
		tenants[name] = t.Tenant

		hasView := len(schema.columns) > 0 && r.typedView != nil
		table := fmt.Sprintf(r.reference, t.Name)
		if catalog != "" || inGlue {
			fmt.Fprintf(&b, "%s queue=%s is %s\n", r.comment, queue, table)
		} else {
			opened := name
			if hasView {
				opened += "__table" // a table's name has two underscores only before its hash
			}
			table = `"` + opened + `"`
			fmt.Fprintf(&b, "%s tenant=%s/queue=%s\n%s", r.comment, t.Tenant, queue, r.open(at, opened, t.Root))
		}

		path := lake.QueuePath(t.Tenant, m.Properties["queen.queue"])
		for _, text := range m.Current().Omissions(lastWindows[path]) {
			fmt.Fprintf(&b, "%s The table %s.\n", r.comment, text)
			o.Warnf(path, "the table %s. Without --iceberg, the views read every object that exists", text)
		}
		delete(lastWindows, path)
		if day, err := time.Parse(time.DateOnly, m.Properties["queen.dropped-before"]); err == nil {
			fmt.Fprintf(&b, "%s The days before %s were dropped from the table.\n",
				r.comment, day.Format(time.DateOnly))
		}

		for _, c := range schema.columns {
			if c.Since == lake.Never {
				fmt.Fprintf(&b, "%s The table does not have the column %s yet.\n", r.comment, c.Name)
			} else if c.Since > schema.first {
				fmt.Fprintf(&b, "%s In the table, the column %s may be NULL before %s.\n",
					r.comment, c.Name, lake.FormatTime(c.Since))
			}
		}
		b.WriteString(schema.comments(o, reader, r.comment, t.Tenant, m.Properties["queen.queue"]))
		if schema.hasLostAColumn() {
			b.WriteString(r.afterReplacement)
		}
		if hasView {
			b.WriteString(r.typedView(name, table, schema))
		}
	}

	if len(tenants) == 0 {
		return fmt.Errorf(`no Iceberg table under %s/ has been published yet: "queen status" shows why`, o.Prefix)
	}
	for _, path := range slices.Sorted(maps.Keys(lastWindows)) {
		o.Warnf(path, "has no Iceberg table. Without --iceberg, the views read every object")
	}

	_, err = io.WriteString(to, b.String())
	return err
}

// localNames returns the names under which a reader opens tables without a catalog, keyed by tenant/table.
// Only the tables of different tenants can share a name.
func localNames(tables []*lake.TableKeys) map[string]string {
	wanted := map[string]string{}
	for _, t := range tables {
		wanted[t.Tenant+"/"+t.Name] = t.Name
	}
	return distinctNames(wanted)
}

// findTables returns the selected tables, and the result of lake.Reader.LastWindows. Keys that are
// limited to one table cannot list the bucket. The last window of that table's queue is then unknown.
func findTables(ctx context.Context, store lake.Store, o lake.Options) ([]*lake.TableKeys, map[string]uint64, error) {
	lastWindows, err := lake.NewReader(store, o).LastWindows(ctx)
	if lake.IsAccessDenied(err) && o.Queue != "" {
		table, err := lake.FindTable(ctx, store, o)
		if err != nil {
			return nil, nil, fmt.Errorf("the keys cannot list the bucket, so --queue and --tenant must name "+
				"a published table that they can read: %w", err)
		}
		return []*lake.TableKeys{table}, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}

	tables, err := lake.ListTables(ctx, store, o)
	if err != nil && len(lastWindows) == 0 {
		err = fmt.Errorf("%w, and %w", ErrNoWindow, err)
	}
	return tables, lastWindows, err
}

// readTableColumns returns the typed columns of a table, given the table's properties.
func readTableColumns(
	ctx context.Context, store lake.Store, o Options, t *lake.TableKeys, properties map[string]string,
) (typedColumns, error) {
	schema := typedColumns{first: record.Beginning}
	text, found := properties["queen.columns"]
	if !found {
		return schema, nil
	}

	err := json.Unmarshal([]byte(text), &schema.columns)
	if err := cmp.Or(err, typed.CheckLakeColumns(schema.columns)); err != nil {
		return schema, fmt.Errorf("%s: the property queen.columns is invalid: %w", t.Root, err)
	}

	// Without the first manifest, which may have expired, the view only gets a period that may be
	// empty.
	r := lake.NewReader(store, o.Options)
	q := &lake.QueueKeys{Tenant: t.Tenant, Queue: properties["queen.queue"]}
	if m, err := r.ReadManifest(ctx, r.ManifestKey(q, 1)); err == nil {
		schema.first = m.Start
	}
	return schema, nil
}

func (p Location) s3URL(key string) string { return "s3://" + p.Bucket + "/" + key }

// endpoint returns the URL of the store, without a final slash.
func (p Location) endpoint() string {
	if p.Endpoint == "" {
		return "https://s3." + p.Region + ".amazonaws.com"
	}
	return strings.TrimSuffix(p.Endpoint, "/")
}

func pyIcebergStore(at Location) string {
	virtual := ""
	if !at.PathStyle {
		virtual = "    \"s3.force-virtual-addressing\": \"true\",\n"
	}
	return fmt.Sprintf(`s3 = {
    "s3.endpoint": %q,
    "s3.region": %q,
%s    "s3.access-key-id": %q,
    "s3.secret-access-key": %q,
}
`, at.endpoint(), at.Region, virtual, at.keys().Access, at.keys().Secret)
}

func pyIcebergCatalog(at Location, uri string) string {
	return "from pyiceberg.catalog import load_catalog\n\n" + pyIcebergStore(at) +
		fmt.Sprintf("lake = load_catalog(\"lake\", uri=%q, token=\"<TOKEN>\", **s3)\n", uri)
}

func duckDBStore(at Location) string {
	endpoint, _ := url.Parse(at.endpoint()) // the settings are valid
	style := "vhost"
	if at.PathStyle {
		style = "path"
	}
	return fmt.Sprintf(`CREATE OR REPLACE SECRET lake (TYPE s3, KEY_ID '%s', SECRET '%s',
  ENDPOINT %s, USE_SSL %t, URL_STYLE '%s', REGION %s);
`, at.keys().Access, at.keys().Secret, quoted(endpoint.Host), endpoint.Scheme == "https", style, quoted(at.Region))
}

func duckDBCatalog(at Location, uri string) string {
	return duckDBStore(at) + fmt.Sprintf(`ATTACH IF NOT EXISTS '' AS lake (TYPE iceberg, ENDPOINT %s,
  TOKEN '<TOKEN>', ACCESS_DELEGATION_MODE 'none');
`, quoted(uri))
}

func clickHouseCatalog(at Location, uri string) string {
	return fmt.Sprintf(`SET allow_experimental_database_iceberg = 1;
CREATE DATABASE IF NOT EXISTS lake ENGINE = DataLakeCatalog(%s, '%s', '%s')
SETTINGS catalog_type = 'rest', warehouse = 'lake', auth_header = 'Authorization: Bearer <TOKEN>',
  storage_endpoint = %s, vended_credentials = 0;
`, quoted(uri), at.keys().Access, at.keys().Secret, quoted(at.address()))
}

// clickHouseAfterReplacement works around ClickHouse 26.11, which reads the columns of a table by
// field id, but finds their statistics by name. In an old file, that name may belong to the
// replaced column. IS NULL would then skip the file, although the new column is NULL in all of it.
const clickHouseAfterReplacement = `-- A column was replaced. Filters must not use the old statistics.
SET input_format_parquet_filter_push_down = 0;
`

func sparkCatalog(at Location, uri string) (statements string) {
	for _, s := range [][2]string{
		{"", "org.apache.iceberg.spark.SparkCatalog"},
		{".catalog-impl", "org.apache.iceberg.rest.RESTCatalog"}, // Iceberg 1.0 does not know type=rest
		{".uri", uri},
		{".token", "<TOKEN>"},
		{".token-refresh-enabled", "false"}, // the catalog has no OAuth endpoint
		{".cache-enabled", "false"},         // with the cache, Spark never sees new versions of a busy table
		{".io-impl", "org.apache.iceberg.aws.s3.S3FileIO"},
		{".client.region", at.Region},
		{".s3.endpoint", at.endpoint()},
		{".s3.path-style-access", fmt.Sprint(at.PathStyle)},
		{".s3.access-key-id", at.keys().Access},
		{".s3.secret-access-key", at.keys().Secret},
	} {
		statements += fmt.Sprintf("SET `spark.sql.catalog.lake%s` = %s;\n", s[0], s[1])
	}
	return statements
}
