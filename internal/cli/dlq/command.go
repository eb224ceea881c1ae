package dlq

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/consume"
	"queen/internal/cli/terminal"
	"queen/stages/record"
)

const selectLettersHelp = `Select dead letters by their IDs, or with flags; "--from start" selects all. The command
first lists the matching dead letters, and then changes only the listed ones. --from and --to refer
to the time of failure.

` + cli.TimeHelp

const replayLettersHelp = `Push dead letters again, each to the end of its partition, and remove them.

Of the HTTP consumer groups, only the one that failed gets a message again. With --all-groups, they
all do, even a group that has completed the original. Either way, Kafka's consumers, fetches and the
lake get the new records too. A message that fails again becomes a new dead letter, which this run
leaves alone.

The messages of a partition keep their order. If one dead letter cannot be replayed, the dead
letters that would overtake it are not tried, and the exit code is 1. It is safe to interrupt the
command and to run it again: no dead letter is pushed twice.

` + selectLettersHelp

const deleteLettersHelp = `Delete dead letters. Their original records stay in the queue and in the lake.

If authentication is on, you need the admin role.

` + selectLettersHelp

// maxErrorCell is how many characters of a dead letter's error "queen dlq list" shows.
const maxErrorCell = 60

// NewCommand returns the command "queen dlq".
func NewCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:        "dlq",
		SuggestFor: []string{"dead-letters", "deadletters"},
		Short:      "List, show, replay and delete dead letters",
		Example:    "  queen dlq list --queue orders\n  queen dlq replay --queue orders --group billing",
	}
	add := func(cmd *cobra.Command, do cli.BrokerAction) {
		parent.AddCommand(cli.WithBroker(environ, cli.WithJSON(cmd), do))
	}

	var f letterFlags
	list := f.register(&cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List dead letters, newest first",
		Long: "List dead letters, newest first. --from and --to refer to the time of the failure.\n\n" +
			cli.TimeHelp,
		Example: "  queen dlq list --queue orders --from 1h\n  queen dlq list -n 0 --json | jq -r '.[].errorMessage'",
		Args:    cobra.NoArgs,
	})
	list.Flags().UintVarP(&f.limit, "lines", "n", 20, "list the newest `N` dead letters, or all with 0")
	add(list, f.list)

	show := &cobra.Command{
		Use:        "show ID",
		SuggestFor: []string{"describe", "get"},
		Short:      "Show a dead letter with its error and its payload",
		Example:    "  queen dlq show 00000000-0000-0001-0000-00000000002a",
		Args:       cli.ExactArgs(0, "ID"),
	}
	show.Flags().Bool("raw", false, "print only the payload")
	add(show, showLetter)
	show.MarkFlagsMutuallyExclusive("raw", "json")

	addChange := func(cmd *cobra.Command, do cli.BrokerAction) {
		cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "count the dead letters, and change nothing")
		add(cli.WithConfirmation(f.register(cmd)), do)
	}

	replay := &cobra.Command{
		Use:        "replay [ID...]",
		SuggestFor: []string{"redrive", "retry"},
		Short:      "Push dead letters again",
		Long:       replayLettersHelp,
		Example: "  queen dlq replay --queue orders --group billing --from 2h --dry-run\n" +
			"  queen dlq replay 00000000-0000-0001-0000-00000000002a",
	}
	replay.Flags().BoolVar(&f.allGroups, "all-groups", false,
		"deliver to every HTTP group, not only to the one that failed")
	addChange(replay, f.replay)

	addChange(&cobra.Command{
		Use:        "delete [ID...]",
		Aliases:    []string{"rm"},
		SuggestFor: []string{"purge"},
		Short:      "Delete dead letters",
		Long:       deleteLettersHelp,
		Example:    "  queen dlq delete --queue orders --to 30d --yes",
	}, f.delete)
	return parent
}

// letterFlags are the flags of the commands that select dead letters.
type letterFlags struct {
	queue, group, partition string
	times                   cli.TimeRange
	limit                   uint
	dryRun, allGroups       bool
}

func (f *letterFlags) register(cmd *cobra.Command) *cobra.Command {
	flags := cmd.Flags()
	flags.StringVar(&f.queue, "queue", "", "select only the queue with this `name`")
	flags.StringVar(&f.group, "group", "", "select only the consumer group with this `name`")
	flags.StringVarP(&f.partition, "partition", "p", "", "select only the partition with this `name`")
	f.times.Register(cmd, "select the failures")
	return cmd
}

// filter returns what the flags select. The broker would treat a misspelled queue as a queue
// without dead letters, so filter checks that the queue exists.
func (f *letterFlags) filter(ctx context.Context, c *adminclient.Client) (adminclient.LetterFilter, error) {
	filter := adminclient.LetterFilter{
		Queue: f.queue, Group: f.group, Partition: f.partition, From: f.times.From.At, To: f.times.To.At,
	}
	if err := f.times.Check(); err != nil || f.queue == "" {
		return filter, err
	}
	queue, err := c.Queue(ctx, f.queue)
	if err == nil && queue == nil {
		err = adminclient.QueueNotFound(f.queue)
	}
	return filter, err
}

func (f *letterFlags) list(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, _ []string) error {
	filter, err := f.filter(ctx, c)
	if err != nil {
		return err
	}

	limit := math.MaxInt
	if f.limit > 0 {
		limit = int(min(f.limit, math.MaxInt))
	}
	letters := []protocol.DeadLetterInfo{}
	total, err := listLetters(ctx, c, filter, limit, func(l protocol.DeadLetterInfo) { letters = append(letters, l) })
	if err != nil {
		return err
	}

	err = cli.Report(cmd, letters, func(w io.Writer) {
		if len(letters) == 0 {
			fmt.Fprintln(w, "no dead letters")
			return
		}

		t := terminal.NewTable(w, "ID", "FAILED", "QUEUE", "GROUP", "PARTITION", "OFFSET", "ERROR")
		for _, l := range letters {
			reason := []rune(string(l.ErrorMessage))
			if len(reason) > maxErrorCell {
				reason = append(reason[:maxErrorCell-1], '…')
			}
			t.Row(l.ID, l.FailedAt, l.Queue, l.ConsumerGroup, l.Partition, l.Offset, string(reason))
		}
		t.Flush()
	})

	if total > int64(limit) {
		fmt.Fprintf(cmd.ErrOrStderr(), "these are the newest %d of %d dead letters: -n 0 lists all\n", limit, total)
	}
	return err
}

// parseLetterIDs parses the IDs of dead letters, and returns them in the form that the broker uses:
// lower-case UUIDs with hyphens.
func parseLetterIDs(args []string) (ids []string, _ error) {
	for _, arg := range args {
		id, err := uuid.Parse(arg)
		if err != nil {
			return nil, cli.Usagef(`%q is not the ID of a dead letter: "queen dlq list" shows the IDs`, arg)
		}
		ids = append(ids, id.String())
	}
	return ids, nil
}

func showLetter(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	ids, err := parseLetterIDs(args)
	if err != nil {
		return err
	}

	l, err := c.DeadLetter(ctx, ids[0])
	if err != nil {
		return err
	}
	payload, err := c.DeadLetterPayload(ctx, l.ID)
	if err != nil {
		return err
	}

	// This does not use cli.Report, which would re-encode the payload.
	var b strings.Builder
	switch raw, _ := cmd.Flags().GetBool("raw"); {
	case raw:
		b.Write(payload)
	case cli.WantsJSON(cmd):
		fields, err := json.Marshal(l)
		if err != nil {
			return err
		}
		fmt.Fprintf(&b, `%s,"payload":%s}`, fields[:len(fields)-1], payload)
	default:
		t := terminal.NewTable(&b)
		t.Row("ID:", l.ID)
		t.Row("Queue:", l.Queue)
		t.Row("Partition:", l.Partition)
		t.Row("Offset:", l.Offset)
		t.Row("Transaction ID:", l.TransactionID)
		t.Row("Group:", l.ConsumerGroup)
		t.Row("Failed:", l.FailedAt)
		t.Row("Retries:", l.RetryCount)
		t.Row("Error:", l.ErrorMessage)
		t.Flush()
		fmt.Fprintf(&b, "\n%s", consume.DescribePayload(payload))
	}

	_, err = fmt.Fprintln(cli.PayloadOutput(cmd), b.String())
	return err
}

// selectLetters returns the dead letters whose IDs are in args. If args is empty, it returns the
// dead letters that match the flags.
func (f *letterFlags) selectLetters(ctx context.Context, c *adminclient.Client, args []string) (*selection, error) {
	ids, err := parseLetterIDs(args)
	if err != nil {
		return nil, err
	}

	filter, err := f.filter(ctx, c)
	switch hasFilter := filter != (adminclient.LetterFilter{}); {
	case err != nil:
		return nil, err
	case hasFilter == (len(ids) > 0):
		return nil, cli.Usagef("select dead letters either by ID, or with --queue, --group, --partition, " +
			"--from or --to")
	case !hasFilter:
		return selectIDs(ctx, c, ids)
	}

	s, err := selectLetters(ctx, c, filter)
	// A misspelled name selects nothing. Only a range of time may be empty, as in a nightly cleanup.
	if err == nil && s.Len() == 0 && (f.group != "" || f.partition != "") && filter.From == nil && filter.To == nil {
		return nil, errors.New(`no dead letter has this group or partition: "queen dlq list" shows them`)
	}
	return s, err
}

// reportSelection prints the result of --dry-run. verb is what the command would have done.
func reportSelection(cmd *cobra.Command, s *selection, verb string) error {
	groups := s.Groups()
	return cli.Report(cmd, map[string]any{"selected": s.Len(), "groups": cli.OrEmpty(groups)}, func(w io.Writer) {
		if len(groups) > 0 {
			t := terminal.NewTable(w, "QUEUE", "GROUP", "DEAD LETTERS", "OLDEST", "NEWEST")
			for _, g := range groups {
				t.Row(g.Queue, g.Name, g.Count, g.Oldest, g.Newest)
			}
			t.Flush()
		}
		fmt.Fprintf(w, "dry run: would %s %s\n", verb, human.Count(s.Len(), "dead letter"))
	})
}

// confirmSelection asks the user to confirm the action, which verb names as "delete" or "replay".
// It does not ask if no dead letter is selected.
func confirmSelection(ctx context.Context, cmd *cobra.Command, s *selection, verb string) error {
	groups := s.Groups()
	if len(groups) == 0 {
		return nil
	}
	where := "several queues"
	if groups[0].Queue == groups[len(groups)-1].Queue {
		where = fmt.Sprintf("queue %q", groups[0].Queue)
	}
	return cli.Confirm(ctx, cmd, fmt.Sprintf("%s %s of %s", verb, human.Count(s.Len(), "dead letter"), where))
}

func (f *letterFlags) delete(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	s, err := f.selectLetters(ctx, c, args)
	if err != nil {
		return err
	}
	if f.dryRun {
		return reportSelection(cmd, s, "delete")
	}
	if err := confirmSelection(ctx, cmd, s, "delete"); err != nil {
		return err
	}

	deleted, err := s.Delete(ctx)
	if err != nil {
		if ctx.Err() != nil {
			err = cli.ErrInterrupted
		}
		return fmt.Errorf("%w\nAt least %d of %d dead letters were deleted: --dry-run counts the rest",
			err, deleted, s.Len())
	}

	return cli.Report(cmd, map[string]int{"selected": s.Len(), "deleted": deleted}, func(w io.Writer) {
		fmt.Fprintf(w, "deleted %d of %s\n", deleted, human.Count(s.Len(), "dead letter"))
	})
}

func (f *letterFlags) replay(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	s, err := f.selectLetters(ctx, c, args)
	if err != nil {
		return err
	}
	if f.allGroups && s.Copies() > 0 {
		cli.Warnf(cmd, "some records have several dead letters, so every group gets %s: select one group with --group",
			human.Count(s.Copies(), "duplicate"))
	}

	if f.dryRun {
		if err := f.warnOfMissingGroups(ctx, cmd, c, s); err != nil {
			return err
		}
		return reportSelection(cmd, s, "replay")
	}
	if err := confirmSelection(ctx, cmd, s, "replay"); err != nil {
		return err
	}

	bar := terminal.NewProgress(cmd.ErrOrStderr(), "replaying", int64(s.Len()), "dead letters")
	result := s.Replay(ctx, !f.allGroups, func() { bar.Add(1) })
	bar.Close()
	err = cli.Report(cmd, result, func(w io.Writer) { printReplayResult(w, result) })
	if err != nil || len(result.Failed)+result.NotTried == 0 {
		return err
	}

	err = errors.New("some dead letters were not replayed")
	if ctx.Err() != nil {
		err = cli.ErrInterrupted
	}
	if len(args) > 0 {
		return err
	}
	return fmt.Errorf("%w\nTo continue, run the command again with %s", err, selectedTimes(s))
}

// warnOfMissingGroups warns of the dead letters that the broker would refuse to replay, because
// their group was deleted or has expired.
func (f *letterFlags) warnOfMissingGroups(
	ctx context.Context, cmd *cobra.Command, c *adminclient.Client, s *selection,
) error {
	if f.allGroups || s.Len() == 0 {
		return nil
	}

	existing, err := c.Groups(ctx)
	if err != nil {
		return err
	}
	for _, g := range s.Groups() {
		isSame := func(e protocol.GroupInfo) bool { return string(e.QueueName) == g.Queue && string(e.Name) == g.Name }
		if !slices.ContainsFunc(existing, isSame) {
			cli.Warnf(cmd, "%s would not be replayed, because queue %q no longer has the group %q: "+
				"start a consumer of that group first, or add --all-groups",
				human.Count(g.Count, "dead letter"), g.Queue, g.Name)
		}
	}
	return nil
}

// selectedTimes returns --from and --to flags that cover the failure times of the dead letters in
// s. A replayed message that fails again gets a later failure time, so a second run with these
// flags does not replay that message again.
func selectedTimes(s *selection) string {
	groups := s.Groups()
	oldest, newest := groups[0].Oldest, groups[0].Newest
	for _, g := range groups {
		oldest = min(oldest, g.Oldest)
		newest = max(newest, g.Newest)
	}
	// This cannot fail, because the timestamp comes from the broker.
	last, _ := record.ParseISO(newest)
	return "--from " + oldest + " --to " + (last + 1).ISO()
}

func printReplayResult(w io.Writer, r replayResult) {
	fmt.Fprintf(w, "replayed %d of %s\n", r.Replayed, human.Count(r.Selected, "dead letter"))
	if r.Duplicates > 0 {
		fmt.Fprintf(w, "%d removed without a push: the partition already had the transaction ID\n", r.Duplicates)
	}
	if r.Gone > 0 {
		fmt.Fprintf(w, "%d replayed or deleted by someone else in the meantime\n", r.Gone)
	}

	for _, f := range r.Failed {
		outcome := "failed"
		if f.OutcomeUnknown {
			outcome = "may or may not have been replayed"
		}
		fmt.Fprintf(w, "%s (queue %q, partition %q) %s: %s\n",
			f.ID, f.Queue, f.Partition, outcome, terminal.Escape(f.Error))
	}
	if r.NotTried > 0 {
		fmt.Fprintf(w, "%d not tried\n", r.NotTried)
	}
}
