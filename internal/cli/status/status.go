// Package status has the commands "queen status" and "queen health".
//
// Tests: go test ./internal/cli/root ./internal/cli/status
package status

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/docs"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/base/retry"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/internal/health"
	"queen/internal/sink/status"
	"queen/stages/record"
)

const (
	watchInterval = 2 * time.Second
	statusTimeout = 10 * time.Second
	clearScreen   = "\x1b[H\x1b[2J"
	// On a terminal, these lists are shorter than others, so that the queues stay on the screen.
	maxProblemsShown = 10
	maxTablesShown   = 5
)

// clusterStatus is the report of `queen status`.
type clusterStatus struct {
	Healthy bool `json:"healthy"` // there is no problem, not even a warning
	console.Overview
	Queues console.QueuePage `json:"queues"`
}

// NewCommand returns the command "queen status".
func NewCommand(environ []string) *cobra.Command {
	var watch bool
	var tenant, search string
	var limit uint
	cmd := cli.WithJSON(&cobra.Command{
		Use:   "status",
		Short: "Show the state of the whole cluster, what is wrong, and what to do",
		Long: "Show the problems, nodes, sinks and queues of the whole cluster, as the console does. Any node\n" +
			"can report, even without a quorum. Queues with problems come first.\n\n" +
			"Healthy means that every record of a registered queue that is older than the sink's allowed\n" +
			"lag is in the lake, unless the sink is paused or you have acknowledged the record's loss.\n\n" +
			"LAKE LAG is how far the lake trails the log. It grows while records wait in an open window, and\n" +
			"STATE says when that window is due. \"queen sink flush\" closes it sooner.\n\n" +
			"MIRRORED is how fast the recent windows brought payload to the lake, before compression.\n" +
			"The size of a backfill is an estimate of its payload.\n" +
			"FETCH CONCURRENCY is the value in force on the node that reports.\n\n" +
			"The exit code is 1 if any problem is reported as ERROR, and 0 if there are only warnings.",
		Example: "  queen status\n  queen status --watch --search orders\n" +
			"  queen status --broker 10.0.0.2:6632 --json | jq '.problems[].cause'",
		Args: cobra.NoArgs,
	})

	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "repeat every two seconds; with --json, print one line each time")
	cmd.Flags().StringVar(&search, "search", "", "show only queues whose names contain this `text`")
	cmd.Flags().UintVar(&limit, "limit", 20, "show at most this `number` of queues, up to 200")
	cmd.Flags().Bool("all", false, "show all problems, sinks and tables, also on a terminal")
	cli.AddTenantFlag(cmd, &tenant, "as an operator, show the queues of the tenant with this `UUID`")

	do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
		if limit == 0 || limit > 200 {
			return cli.Usagef(`--limit must be from 1 to 200: "queen queue list" shows all queues`)
		}

		query := url.Values{"tenant": {tenant}, "search": {search}, "limit": {fmt.Sprint(limit)}}
		if watch {
			return watchStatus(ctx, cmd, c, query, environ)
		}

		s, err := readStatus(ctx, c, query)
		if err == nil {
			err = s.report(cmd, environ)
		}
		if err == nil && s.hasError() {
			return cli.ExitWith(cli.ExitFailed)
		}
		return err
	}
	return cli.WithBroker(environ, cmd, do)
}

func readStatus(ctx context.Context, c *adminclient.Client, query url.Values) (s clusterStatus, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, statusTimeout, fmt.Errorf("no response within %v", statusTimeout))
	defer cancel()
	if err := c.ConsoleOverview(ctx, query, &s.Overview); err != nil {
		return s, err
	}

	s.Healthy = len(s.Problems) == 0
	node := *c.URL()
	node.User = nil
	for i := range s.Problems {
		p := &s.Problems[i]
		p.Advice = docs.Link(p.Advice, node.String())
		p.Docs = docs.Link(p.Docs, node.String())
	}
	return s, c.ConsoleQueues(ctx, query, &s.Queues)
}

func (s clusterStatus) hasError() bool {
	return slices.ContainsFunc(s.Problems, func(p health.Problem) bool { return p.Severity == health.SeverityError })
}

// watchStatus prints the status repeatedly until ctx ends. It keeps going while the broker
// restarts.
func watchStatus(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client, query url.Values, environ []string,
) error {
	for {
		s, err := readStatus(ctx, c, query)
		out := terminal.NewWriter(cmd.OutOrStdout())
		if terminal.Is(cmd.OutOrStdout()) && !cli.WantsJSON(cmd) && ctx.Err() == nil {
			fmt.Fprint(cmd.OutOrStdout(), clearScreen)
		}

		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			fmt.Fprintf(terminal.NewWriter(cmd.ErrOrStderr()), "queen: %v\n", err)
		case cli.WantsJSON(cmd):
			err = json.NewEncoder(out).Encode(s)
		default:
			fmt.Fprint(out, time.Now().UTC().Format(time.TimeOnly+" UTC  "))
			err = s.report(cmd, environ)
			fmt.Fprintln(out)
		}

		if brokerhttp.HasStatus(err, 401) || brokerhttp.HasStatus(err, 403) {
			return cli.ExitWith(cli.ExitFailed)
		}
		if retry.Sleep(ctx, watchInterval) != nil {
			return nil
		}
	}
}

// report prints the status. The text does not go through cli.Report, which would escape its colours.
func (s clusterStatus) report(cmd *cobra.Command, environ []string) error {
	if cli.WantsJSON(cmd) {
		return cli.Report(cmd, s, nil)
	}
	page := terminal.NewPage(cmd.OutOrStdout(), environ)
	s.write(cmd, page)
	_, err := fmt.Fprint(cmd.OutOrStdout(), page)
	return err
}

func (s clusterStatus) write(cmd *cobra.Command, w *terminal.Page) {
	switch {
	case s.hasError():
		w.Line(terminal.Red, "Unhealthy: ", human.Count(len(s.Problems), "problem"))
	case !s.Healthy:
		w.Line(terminal.Yellow, "Working, with ", human.Count(len(s.Problems), "warning"))
	default:
		w.Line(terminal.Green, "Healthy", "")
	}

	problems, omitted := cli.ShortenTo(cmd, s.Problems, maxProblemsShown, func(p health.Problem) bool {
		return p.Severity == health.SeverityError
	})
	for _, p := range problems {
		s.writeProblem(w, p)
	}
	if omitted.Items > 0 {
		fmt.Fprintln(w)
	}
	cli.PrintOmitted(w, omitted, "problem(s)", "with the severity ERROR")

	if len(s.Nodes) > 0 {
		writeNodes(w, s.Nodes)
	}
	writeSinks(cmd, w, s.Sinks)
	writeQueues(w, s.Queues)
	s.writeWindowDue(cmd, w)
	writeTables(cmd, w, s.Queues.Queues)
}

func (s clusterStatus) writeProblem(w *terminal.Page, p health.Problem) {
	style := terminal.Yellow
	if p.Severity == health.SeverityError {
		style = terminal.Red
	}
	fmt.Fprintln(w)
	w.Line(style, strings.ToUpper(string(p.Severity))+": ", p.Title)

	line := func(label, text string) {
		if text != "" {
			w.Line(terminal.Plain, fmt.Sprintf("  %-12s", label), text)
		}
	}

	if p.Tenant != record.NoTenant && p.Tenant != s.Tenant {
		line("Tenant:", p.Tenant.String())
	}
	line("Sink:", p.Sink)
	line("Nodes:", strings.ReplaceAll(strings.Trim(fmt.Sprint(p.Nodes), "[]"), " ", ", "))
	queues := strings.Join(p.Queues, ", ")
	if more := p.QueueCount - len(p.Queues); more > 0 {
		queues += fmt.Sprintf(" and %d more", more)
	}
	line("Queues:", queues)
	line("Detail:", p.Detail)
	line("What to do:", p.Advice)
	line("See:", p.Docs)
}

func writeNodes(w io.Writer, nodes []health.Node) {
	fmt.Fprintln(w)
	table := terminal.NewTable(w,
		"NODE", "ROLE", "MIRRORED QUEUES", "DISK SIZE", "DISK FREE", "UPTIME", "VERSION", "NOTE")
	for _, n := range nodes {
		role := n.Role
		if !n.Voter && role == "follower" {
			role = "learner"
		}

		note := cmp.Or(n.Error, n.Failure)
		if n.DiskFull {
			note = cmp.Or(note, "disk full")
		}

		var size, free string
		if n.DiskUsedBytes+n.DiskFreeBytes > 0 {
			size = human.Bytes(n.DiskUsedBytes + n.DiskFreeBytes)
			free = human.Bytes(n.DiskFreeBytes)
		}

		if n.Error != "" {
			table.Row(n.ID, role, "", "", "", "", "", note)
		} else {
			table.Row(n.ID, role, n.OwnedQueues, size, free, cli.FormatSeconds(&n.UptimeSeconds), n.Version, note)
		}
	}
	table.Flush()
}

func writeSinks(cmd *cobra.Command, w io.Writer, sinks []health.Sink) {
	fmt.Fprintln(w)
	if len(sinks) == 0 {
		fmt.Fprintln(w, "No sink is set up, so nothing is mirrored.")
		return
	}

	table := terminal.NewTable(w,
		"SINK", "LAKE", "FORMAT", "QUEUES", "FETCH CONCURRENCY", "MIRRORED", "LAKE LAG", "STATE")
	shown, omitted := cli.Shorten(cmd, sinks, func(s health.Sink) bool { return s.Severity != "" })
	for _, s := range shown {
		state := cmp.Or(string(s.Severity), formatBackfill(s.Backfill), "ok")
		switch {
		case s.Paused:
			state = "paused"
		case s.Off:
			state = "off"
		case s.Severity == "" && len(s.Links) > 0:
			state = "ok, slow link"
		}

		lake := ""
		if s.Bucket != "" {
			lake = "s3://" + s.Bucket + "/" + s.Prefix
		}
		table.Row(cmp.Or(s.Cluster, s.Name), lake, s.Format, s.Queues, formatConcurrency(s.FetchConcurrency),
			formatThroughput(s.PayloadMBPerSecond), cli.FormatSeconds(s.LagSeconds), state)
	}
	table.Flush()
	cli.PrintOmitted(w, omitted, "sinks", "with problems")

	for _, s := range shown {
		for _, link := range s.Links {
			from := ""
			if link.Node != 0 {
				from = fmt.Sprint(" on node ", link.Node)
			}
			fmt.Fprintf(w, "Sink %s%s is limited by its link to the bucket. The link carries %s.\n",
				terminal.Escape(cmp.Or(s.Cluster, s.Name)), from, link.Rate())
		}
	}

	for _, s := range sinks {
		if g := s.Glue; g != nil {
			fmt.Fprintf(w, "Glue database %s: lag %s\n", terminal.Escape(g.Database), cli.FormatSeconds(&g.LagSeconds))
		}
	}
}

func writeQueues(w io.Writer, page console.QueuePage) {
	fmt.Fprintln(w)
	if page.Total == 0 {
		fmt.Fprintln(w, "No queues found.")
		return
	}

	table := terminal.NewTable(w, "QUEUE", "PUSHED/S", "DEPTH", "DISK", "CONSUMER LAG", "DEAD LETTERS",
		"WINDOW", "MIRRORED", "LAKE LAG", "OWNER", "STATE")
	for _, q := range page.Queues {
		var consumerLag, window, throughput, lag, owner string
		state := "not mirrored"
		if q.Slowest != nil {
			consumerLag = cli.LagCell(q.Slowest.Lag, q.LagPartial)
		}

		if m := q.Mirror; m != nil {
			lag = cli.FormatSeconds(m.LagSeconds)
			owner = m.Owner
			state = cmp.Or(formatBackfill(m.Backfill), m.State.Label())
			if m.WindowDueSeconds != nil {
				state += ", due " + cli.FormatDue(*m.WindowDueSeconds)
			}
			if m.OwnerNode != 0 {
				owner = fmt.Sprint("node ", m.OwnerNode)
				window = fmt.Sprint(m.K)
				throughput = formatThroughput(m.PayloadMBPerSecond)
			}
			if m.Problem != nil {
				state = strings.ToLower(m.Problem.Label)
			}
			if m.Problem != nil && m.Problem.Cause == health.CauseBackfill && m.Backfill != nil {
				state += ", " + formatBackfill(m.Backfill)
			}
		}

		for _, p := range q.Problems {
			state += ", " + strings.ToLower(p.Label)
		}
		table.Row(q.Name, formatRate(q.PushRate), q.Messages, human.Bytes(q.DiskBytes), consumerLag,
			q.DeadLetters, window, throughput, lag, owner, state)
	}
	table.Flush()

	if more := page.Total - len(page.Queues); more > 0 {
		fmt.Fprintf(w, "and %d more: use --search or --limit\n", more)
	}
}

// writeWindowDue explains why records are not in the lake yet, if they wait in an open window.
func (s clusterStatus) writeWindowDue(cmd *cobra.Command, w *terminal.Page) {
	for _, sink := range s.Sinks {
		if sink.Tenant != s.Tenant || sink.WindowDueSeconds == nil || *sink.WindowDueSeconds == 0 {
			continue
		}
		fmt.Fprintf(w, "\nRecords reach the lake when their window closes. The next window is due %s.\n",
			cli.FormatDue(*sink.WindowDueSeconds))
		if !cmd.Flags().Changed("tenant") { // a flush is for the tenant of its token
			w.Line(terminal.Plain, "To close the open windows now, run: "+cli.FlushCommandLine(cmd), "")
		}
	}
}

// writeTables lists the Iceberg tables of the queues. It prints nothing if no queue has a table.
func writeTables(cmd *cobra.Command, w io.Writer, queues []console.Queue) {
	queues = slices.DeleteFunc(slices.Clone(queues), func(q console.Queue) bool {
		return q.Mirror == nil || q.Mirror.Iceberg == nil
	})
	if len(queues) == 0 {
		return
	}

	fmt.Fprintln(w)
	table := terminal.NewTable(w, "ICEBERG TABLE", "SNAPSHOT", "RECORDS", "WINDOWS BEHIND", "EXCLUDED RECORDS")
	shown, omitted := cli.ShortenTo(cmd, queues, maxTablesShown, func(q console.Queue) bool {
		return q.Mirror.Iceberg.LagWindows > 0 || q.Mirror.Iceberg.ExcludedRecords > 0
	})
	for _, q := range shown {
		t := q.Mirror.Iceberg
		table.Row(t.Table, t.Version, t.Records, t.LagWindows, t.ExcludedRecords)
	}
	table.Flush()
	cli.PrintOmitted(w, omitted, "table(s) of these queues", "behind or incomplete")

	for _, q := range queues {
		writeTableWork(w, q.Mirror.Iceberg)
	}
}

// writeTableWork describes a running fill, a failed compaction, and the files that the last fill has skipped.
func writeTableWork(w io.Writer, t *status.TableReport) {
	work := "compaction"
	if t.Fill.Running() {
		work = "the last attempt to fill"
		fmt.Fprintf(w, "table %s: %s\n", t.Table, cli.FormatFill(t.Fill))
	}
	if t.CompactionError != "" {
		fmt.Fprintf(w, "table %s: %s failed: %s\n", t.Table, work, terminal.Escape(string(t.CompactionError)))
	}
	if t.Fill != nil && len(t.Fill.Skipped) > 0 {
		first := t.Fill.Skipped[0]
		fmt.Fprintf(w, "table %s: the fill has skipped %s, such as %s: %s\n", t.Table,
			human.Count(t.Fill.SkippedFiles, "file"), terminal.Escape(first.Key), terminal.Escape(first.Reason))
	}
}

func formatRate(perSecond float64) string { return strconv.FormatFloat(perSecond, 'f', 1, 64) }

// formatThroughput returns a text like "1.5 kB/s". It returns "" for 0, which only means that no
// window was committed recently.
func formatThroughput(mbPerSecond float64) string {
	if mbPerSecond == 0 {
		return ""
	}
	return human.Bytes(int64(math.Round(mbPerSecond*1e6))) + "/s"
}

// formatConcurrency returns a text like "2 (override); 1 while pushes arrive". If the node cannot
// reach the override, the text includes it: "4 (override asks for 8)".
func formatConcurrency(c health.FetchConcurrency) string {
	if c.Effective == 0 {
		return ""
	}

	text := fmt.Sprint(c.Effective)
	switch {
	case c.Override == c.Effective:
		text += " (override)"
	case c.Override != 0:
		text += fmt.Sprintf(" (override asks for %d)", c.Override)
	}
	if c.UnderPushes < c.Effective {
		text += fmt.Sprintf("; %d while pushes arrive", c.UnderPushes)
	}
	return text
}

// formatBackfill returns a text like "backfill 40% of 304 MB, 5m0s left", or "" for nil.
func formatBackfill(b *health.Backfill) string {
	if b == nil {
		return ""
	}
	percent := 100 * (b.TotalBytes - b.RemainingBytes) / max(b.TotalBytes, 1)
	text := fmt.Sprintf("backfill %d%% of %s", percent, human.Bytes(b.TotalBytes))
	if b.ETASeconds != nil {
		text += ", " + cli.FormatSeconds(b.ETASeconds) + " left"
	}
	return text
}
