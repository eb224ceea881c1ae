package root

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"queen/internal/cli"
	"queen/internal/cli/lake"
	"queen/internal/cli/queue"
)

const referenceIntro = "# Command line\n\n" +
	"Generated from the commands in internal/cli by `make generate`. `queen help COMMAND` also prints examples.\n\n" +
	"Results go to standard output; errors, warnings and progress bars go to standard error. With `--json`, a\n" +
	"report is one JSON document, and an error is still text. Control characters in names and payloads never\n" +
	"reach a terminal unescaped. `queen completion --help` explains how to set up completion for your shell.\n\n" +
	"On a terminal, a command with `[--all]` shortens long lists. It shows the items\n" +
	"with a problem first, and counts the rest. With `--all` or `--json`, or in a pipe or a file, lists are complete.\n" +
	"With `--yes` or `-y`, a command does not ask for confirmation.\n"

var update = flag.Bool("update", false, "write docs/reference/cli.md")

func TestReferenceIsCurrent(t *testing.T) {
	const page = "../../../docs/reference/cli.md"
	root := NewCommand(nil)
	addBuiltinCommands(root)
	var want strings.Builder
	printReference(&want, root)

	if *update {
		if err := os.WriteFile(page, []byte(want.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	got, err := os.ReadFile(page)
	if err != nil || string(got) != want.String() {
		t.Errorf("docs/reference/cli.md is out of date; run make generate (error: %v)", err)
	}
}

// flagGroup is a set of flags that several commands take. The reference describes it once.
type flagGroup struct {
	name     string // stands for the flags in a usage line
	heading  string // empty if referenceIntro describes the flags
	register func(*cobra.Command)
}

var flagGroups = []flagGroup{
	{name: "--yes", register: func(cmd *cobra.Command) { cli.WithConfirmation(cmd) }},
	{name: "--json", register: func(cmd *cobra.Command) { cli.WithJSON(cmd) }},
	{name: "--all", register: func(cmd *cobra.Command) { cli.WithAll(cmd) }},
	{name: "CONNECTION", heading: "Connecting to a broker",
		register: func(cmd *cobra.Command) { new(cli.BrokerFlags).Register(cmd) }},
	{name: "SELECTION", heading: "Selecting a part of a lake", register: flagsOf("lake ls", "prefix queue tenant")},
	{name: "FILTER", heading: "Filters of queen dlq", register: flagsOf("dlq list", "from group partition queue to")},
}

// flagsOf returns a function that registers the named flags of the command at path.
func flagsOf(path, names string) func(*cobra.Command) {
	return func(cmd *cobra.Command) {
		owner, _, _ := NewCommand(nil).Find(strings.Fields(path))
		for name := range strings.FieldsSeq(names) {
			cmd.Flags().AddFlag(owner.Flag(name))
		}
	}
}

func (g flagGroup) flags() *pflag.FlagSet {
	var cmd cobra.Command
	g.register(&cmd)
	return cmd.Flags()
}

// describes returns the flags of cmd that have the group's description. It returns none unless cmd
// takes all flags of the group.
func (g flagGroup) describes(cmd *cobra.Command) (same []*pflag.Flag) {
	takesAll := true
	g.flags().VisitAll(func(shared *pflag.Flag) {
		f := cmd.Flag(shared.Name)
		if f == nil {
			takesAll = false
		} else if f.Usage == shared.Usage {
			same = append(same, f)
		}
	})

	if !takesAll {
		return nil
	}
	return same
}

// withoutSharedHelp returns the help of a command without the paragraphs that many commands repeat.
// The reference has each of those paragraphs once.
func withoutSharedHelp(help string) string {
	const adminNote = "This is an [admin command](#admin-commands)."
	return strings.NewReplacer(
		"\n\n"+cli.TimeHelp, "",
		"\n\n"+lake.TargetHelp, "",
		cli.AdminHelp, adminNote,
		cli.AdminTenantHelp, adminNote,
		queue.OptionsHelp(), "See [the options](queue-options.md).",
		lake.WaitExitHelp, "See [the exit codes](#exit-codes-of-wait-and-flush).",
	).Replace(help)
}

func printReference(w io.Writer, root *cobra.Command) {
	commands := documentedCommands(root)
	fmt.Fprint(w, referenceIntro)
	separator := "\nThe commands are\n"
	for _, cmd := range commands {
		if cmd.Parent() == root {
			fmt.Fprintf(w, "%s[`%s`](#queen-%[2]s)", separator, cmd.Name())
			separator = ",\n"
		}
	}
	fmt.Fprintln(w, ".")

	_, codes, _ := strings.Cut(cli.ExitCodesHelp, "\n")
	fmt.Fprintf(w, "\n## Exit codes\n\n```text\n%s\n```\n", codes)
	fmt.Fprintf(w, "\n### Exit codes of wait and flush\n\n```text\n%s\n```\n", lake.WaitExitHelp)

	for _, g := range flagGroups {
		if g.heading != "" {
			fmt.Fprintf(w, "\n## %s\n\nA command with `[%s]` takes these flags:\n\n```text\n%s```\n",
				g.heading, g.name, g.flags().FlagUsages())
		}
	}
	fmt.Fprintf(w, "\n## Admin commands\n\n%s\n", cli.AdminTenantHelp)
	fmt.Fprintf(w, "\n## Times and targets\n\n%s\n\n%s\n", cli.TimeHelp, lake.TargetHelp)

	for _, cmd := range commands {
		heading := "##"
		if cmd.Parent() != root {
			heading = "###"
		}
		help := withoutSharedHelp(cmp.Or(cmd.Long, cmd.Short+"."))
		fmt.Fprintf(w, "\n%s %s\n\n%s\n", heading, cmd.CommandPath(), help)
		if !cmd.HasSubCommands() {
			printUsage(w, cmd)
		}
	}
}

// printUsage prints the arguments and flags of a command. The first line mentions the
// shared flags, and only the other flags are described.
func printUsage(w io.Writer, cmd *cobra.Command) {
	usage := cmd.Parent().CommandPath() + " " + cmd.Use
	var shared []*pflag.Flag
	for _, g := range flagGroups {
		if same := g.describes(cmd); len(same) > 0 {
			usage += " [" + g.name + "]"
			shared = append(shared, same...)
		}
	}

	var own cobra.Command
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(shared, f) {
			own.Flags().AddFlag(f)
		}
	})

	fmt.Fprintf(w, "\n```text\n%s\n%s```\n", usage, own.Flags().FlagUsages())
}

// documentedCommands returns the commands below parent, depth first, without cobra's built-in
// commands.
func documentedCommands(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		if cmd.IsAvailableCommand() && cmd.Name() != "completion" {
			all = append(append(all, cmd), documentedCommands(cmd)...)
		}
	}
	return all
}
