package lake

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/dev"
	"queen/internal/cli/terminal"
	"queen/internal/lake"
	"queen/internal/lake/sql"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// This file has the commands for Iceberg tables (docs/iceberg.md).

// attachTables implements `queen lake ddl --iceberg`.
func attachTables(ctx context.Context, cmd *cobra.Command, l *openLake) error {
	reader := cmd.Flag("for").Value.String()
	if !slices.Contains(sql.IcebergReaders(), reader) {
		return cli.Usagef("with --iceberg, --for must be one of %s", strings.Join(sql.IcebergReaders(), ", "))
	}
	at, found := l.location, true
	if at.Bucket == "" {
		at, found = dev.FindStore(at.Dir)
	}
	if !found {
		return cli.Usagef("with --iceberg, TARGET must be s3://BUCKET, or the lake's directory that `queen dev` "+
			"prints when it starts, because a table names its objects by their URLs. %s is neither", l.target)
	}

	catalog := ""
	if flag := cmd.Flag("broker"); flag.Changed {
		nodes, err := brokerhttp.ParseAddresses(flag.Value.String())
		if err != nil {
			return cli.Usagef("--broker is invalid: %v", err)
		}
		catalog = adminclient.CatalogURL(nodes[0])
	}

	var text strings.Builder
	warnings := l.collectWarnings(cmd)
	l.sql.Options = l.options
	bar := l.showProgress(cmd, 0)
	err := sql.Attach(ctx, l.store, l.sql, reader, at, catalog, &text)
	bar.Close()
	if errors.Is(err, sql.ErrNoWindow) {
		when, _ := l.explainEmpty(ctx, cmd)
		return fmt.Errorf("%w. %s", err, when)
	}
	if err != nil {
		return err
	}

	document := map[string]any{"ok": true, "sql": text.String(), "warnings": warnings}
	return cli.Report(cmd, document, func(w io.Writer) { fmt.Fprint(w, &text) })
}

const gcHelp = `Remove the metadata files of Iceberg tables that newer versions have superseded. Also remove
the compacted files of dropped days, and those that no snapshot needs any more, as after a fill or an erasure.

Of the data objects, it removes only those that an erasure has rewritten, once their day is dropped. That
needs s3:GetObject on PREFIX/_queen/tenant=* and s3:DeleteObject on PREFIX/tenant=*.

Without --delete, the command only shows what it would remove. It never removes the manifest of a
window. It can run while the sink publishes, and can be interrupted and repeated.
Every version that was current within --min-age stays readable, with the snapshots that are within
the table's snapshot age. Below 24h, those snapshots lose the compacted files of dropped days.
With QUEEN_S3_GLUE_DATABASE in the sink, the version that Glue names stays too, however old it is.

`

const defaultMinAge = 24 * time.Hour

func newGCCommand(environ []string) *cobra.Command {
	var flags lakeFlags
	var minAge time.Duration
	var remove bool
	cmd := cli.WithJSON(&cobra.Command{
		Use:     "gc [TARGET]",
		Short:   "Remove superseded metadata and unused compacted files of Iceberg tables",
		Long:    gcHelp + TargetHelp,
		Example: "  queen lake gc s3://lake\n  queen lake gc s3://lake --delete",
	})
	flags.register(cli.WithAll(cmd))
	cmd.Flags().DurationVar(&minAge, "min-age", defaultMinAge,
		"keep the table versions that were current this recently")
	cmd.Flags().BoolVar(&remove, "delete", false, "remove the files; the default is a dry run")

	cmd.RunE = cli.Action(func(ctx context.Context, cmd *cobra.Command, args []string) error {
		if minAge < 0 {
			return cli.Usagef("--min-age is %v: it must not be negative", minAge)
		}
		l, err := flags.open(cmd, environ, args)
		if err != nil {
			return err
		}

		opts := lake.GCOptions{Cutoff: time.Now().Add(-minAge)}
		if minAge >= defaultMinAge { // whoever lowers it wants the dropped records gone
			opts.Now = time.Now()
		}
		l.collectWarnings(cmd)
		reading := l.showProgress(cmd, 0)
		var removing terminal.Progress
		startRemoving := sync.OnceFunc(func() {
			reading.Close()
			removing = terminal.NewProgress(cmd.ErrOrStderr(), "removing", 0, "files")
		})
		if remove {
			opts.Delete = func(ctx context.Context, key string) error {
				startRemoving()
				defer removing.Add(1)
				return l.deleter.Delete(ctx, key)
			}
		}

		tables, err := lake.GC(ctx, l.store, l.options, opts)
		reading.Close()
		removing.Close()
		if err != nil {
			return err
		}

		err = cli.Report(cmd, map[string]any{"dryRun": !remove, "tables": tables}, func(w io.Writer) {
			printGarbage(cmd, w, tables, remove)
		})
		if slices.ContainsFunc(tables, func(g lake.Garbage) bool { return g.Error != "" }) {
			return errors.New("damaged tables were left alone: run queen lake verify for details")
		}
		return err
	})
	return cmd
}

func printGarbage(cmd *cobra.Command, w io.Writer, tables []lake.Garbage, removed bool) {
	var files int
	var bytes int64
	t := terminal.NewTable(w, "TENANT", "TABLE", "SUPERSEDED", "SIZE", "KEPT", "SIZE")
	shown, omitted := cli.Shorten(cmd, tables, nil)
	for _, g := range shown {
		t.Row(g.Tenant, g.Table, g.Files, human.Bytes(g.Bytes), g.KeptFiles, human.Bytes(g.KeptBytes))
	}
	t.Flush()
	cli.PrintOmitted(w, omitted, "tables", "")

	for _, g := range tables {
		files += g.Files
		bytes += g.Bytes
		if g.Error != "" {
			fmt.Fprintln(w, terminal.Escape(g.Error))
		}
		if g.Rewritten > 0 {
			fmt.Fprintf(w, "table %s: the files include %s of dropped days that an erasure has rewritten\n",
				g.Table, human.Count(g.Rewritten, "data object"))
		}
		if g.GlueVersion > 0 {
			fmt.Fprintf(w, "table %s: kept version %d and all later ones, because Glue is behind. "+
				"If you no longer use Glue, delete %s\n", g.Table, g.GlueVersion, terminal.Escape(g.GlueKey))
		}
	}

	format := "dry run: --delete would remove %s, %s\n"
	if removed {
		format = "removed %s, %s\n"
	}
	fmt.Fprintf(w, format, human.Count(files, "file"), human.Bytes(bytes))
}

const dropHelp = `Drop the days before a date from Iceberg tables.

Queries fail if a table lists an object that is gone. So run this command before a lifecycle rule
deletes the objects of those days. The command deletes no object, and can be repeated. But a drop
cannot be undone. Earlier snapshots list the dropped days until they expire, so leave more time than
QUEEN_S3_ICEBERG_SNAPSHOT_HOURS between the drop and the deletion.
The queue option sinkTableDays drops days without this command: see "queen lake lifecycle".

The compacted files of the dropped days stay in the bucket until you run "queen lake gc --delete".
A lifecycle rule for the data objects does not cover them. gc also deletes the data objects of those
days that an erasure has rewritten.

With --remove-table, the command takes the whole table of a deleted queue out of the catalog, even if
the table's files are gone. The table returns if a new queue with that name gets a window.

` + cli.AdminTenantHelp

func newDropCommand(environ []string) *cobra.Command {
	var req protocol.DropRequest
	cmd := cli.WithConfirmation(cli.WithJSON(&cobra.Command{
		Use:   "drop (--before DATE | --remove-table --queue NAME)",
		Short: "Drop old days from Iceberg tables, or the table of a deleted queue",
		Long:  dropHelp,
		Example: "  queen lake drop --before 2026-01-31 --dry-run\n" +
			"  queen lake drop --before 2026-01-31 --queue orders --yes\n" +
			"  queen lake drop --remove-table --queue orders",
		Args: cobra.NoArgs,
	}))

	cli.WithAll(cmd)
	cli.AddTenantFlag(cmd, &req.Tenant, "change the tables of the tenant with this `UUID`, not the default tenant's")
	cmd.Flags().StringVar(&req.Before, "before", "", "first UTC `date` that stays, such as 2026-01-31")
	cmd.Flags().BoolVar(&req.Remove, "remove-table", false, "remove the table of a deleted queue from the catalog")
	cmd.Flags().StringVar(&req.Queue, "queue", "", "change only the table of this queue")
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "show how many records would be dropped, and change nothing")

	do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
		if req.Remove {
			return removeTable(ctx, cmd, c, req)
		}
		if _, err := time.Parse(time.DateOnly, req.Before); err != nil {
			return cli.Usagef("--before is %q: it must be a date such as 2026-01-31", req.Before)
		}

		cli.WarnAboutHistory(cmd, cli.HistoryQueues(ctx, c, req.Tenant, req.Queue),
			"consumers can no longer read its history from before "+req.Before)
		which := fmt.Sprintf("the table of queue %q", req.Queue)
		if req.Queue == "" {
			which = "all tables"
		}
		if !req.DryRun {
			if err := cli.Confirm(ctx, cmd, "drop the days before "+req.Before+" from "+which); err != nil {
				return err
			}
		}

		result, err := c.Drop(ctx, req)
		if err != nil {
			return err
		}
		err = cli.Report(cmd, result, func(w io.Writer) { printDropped(cmd, w, result, req.Before) })
		if slices.ContainsFunc(result.Tables, func(t protocol.DroppedTable) bool { return t.Error != "" }) {
			return errors.New("some tables may still list those days: run the command again")
		}
		return err
	}
	return cli.WithBroker(environ, cmd, do)
}

func removeTable(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, req protocol.DropRequest) error {
	if req.Queue == "" || req.Before != "" {
		return cli.Usagef("--remove-table needs --queue, and excludes --before")
	}
	if req.Tenant == "" || req.Tenant == record.DefaultTenant.String() { // only the default tenant has Glue
		if err := warnAboutGlue(ctx, cmd, c, req.Queue); err != nil {
			return err
		}
	}

	verb := "would remove"
	if !req.DryRun {
		verb = "removed"
		change := fmt.Sprintf("remove the table of queue %q from the catalog", req.Queue)
		if err := cli.Confirm(ctx, cmd, change); err != nil {
			return err
		}
	}

	result, err := c.Drop(ctx, req)
	if err != nil {
		return err
	}
	if len(result.Tables) == 1 && result.Tables[0].Error != "" {
		return fmt.Errorf("cannot remove the table of queue %q: %s", req.Queue, result.Tables[0].Error)
	}
	return cli.Report(cmd, result, func(w io.Writer) {
		fmt.Fprintf(w, "%s the table of queue %q from the catalog; its files stay in the bucket\n", verb, req.Queue)
	})
}

// warnAboutGlue says that a table which leaves the catalog stays in Glue.
func warnAboutGlue(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, queue string) error {
	registered, err := c.Sinks(ctx)
	for _, sink := range registered.Sinks {
		if sink.Glue != "" {
			cli.Warnf(cmd, "a removed table stays in AWS Glue, where its queries fail once its files are deleted or "+
				"expire: afterwards run `aws glue delete-table --database-name %s --name %s`",
				sink.Glue, sinkstate.TableName(queue))
		}
	}
	return err
}

func printDropped(cmd *cobra.Command, w io.Writer, resp protocol.DropResponse, before string) {
	dropped := "dropped"
	if resp.DryRun {
		dropped = "would drop"
	}

	// The result of a real drop cannot be asked for again, so it is never shortened.
	tables := resp.Tables
	var omitted terminal.Omitted
	if resp.DryRun {
		tables, omitted = cli.Shorten(cmd, tables, func(t protocol.DroppedTable) bool {
			return t.Error != "" || t.Records > 0
		})
	}

	for _, t := range tables {
		if t.Error != "" {
			fmt.Fprintf(w, "queue %q: cannot drop days: %s\n", t.Queue, terminal.Escape(t.Error))
		} else {
			records := human.Count(t.Records, "record")
			fmt.Fprintf(w, "queue %q: %s %s from before %s\n", t.Queue, dropped, records, before)
		}
	}
	cli.PrintOmitted(w, omitted, "tables", "with records to drop or an error")

	switch {
	case len(resp.Tables) == 0:
		fmt.Fprintln(w, "nothing to drop: no table has been published")
	case resp.DryRun:
		fmt.Fprintln(w, "dry run: nothing was changed")
	case slices.ContainsFunc(resp.Tables, func(t protocol.DroppedTable) bool { return t.Compacted && t.Records > 0 }):
		fmt.Fprintln(w, "compacted files may hold these records: queen lake gc --delete removes those files, "+
			"once its --min-age has passed")
	}
}
