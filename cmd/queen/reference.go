package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const referenceIntro = "# Command line\n\n" +
	"Generated from the commands in cmd/queen by `make generate`; `queen help COMMAND` prints the same text.\n\n" +
	"Results go to standard output; errors, warnings and progress bars go to standard error. With `--json`, a\n" +
	"report is one JSON document, and an error is still text. Control characters in names and payloads never\n" +
	"reach a terminal unescaped. `queen completion --help` explains how to set up completion for your shell.\n\n" +
	"On a terminal, a command with `[--all]` shortens long lists. It shows the items\n" +
	"with a problem first, and counts the rest. With `--all` or `--json`, or in a pipe or a file, lists are complete.\n"

// newReferenceCommand returns the hidden command that prints docs/reference/cli.md.
func newReferenceCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "reference",
		Hidden: true,
		Args:   cobra.NoArgs,
		Run:    func(cmd *cobra.Command, _ []string) { printReference(cmd.OutOrStdout(), cmd.Root()) },
	}
}

// withoutSharedHelp returns the help of a command without the paragraphs that many commands repeat.
// The reference has each of those paragraphs once.
func withoutSharedHelp(help string) string {
	const adminNote = "This is an [admin command](#admin-commands)."
	return strings.NewReplacer(
		"\n\n"+timeHelp, "",
		"\n\n"+targetHelp, "",
		adminHelp, adminNote,
		adminTenantHelp, adminNote,
	).Replace(help)
}

func printReference(w io.Writer, root *cobra.Command) {
	commands := documentedCommands(root)
	fmt.Fprint(w, referenceIntro, "\n| command | |\n|---|---|\n")
	for _, cmd := range commands {
		if cmd.Parent() == root {
			path := cmd.CommandPath()
			fmt.Fprintf(w, "| [`%s`](#%s) | %s |\n", path, strings.ReplaceAll(path, " ", "-"), cmd.Short)
		}
	}
	_, codes, _ := strings.Cut(exitCodesHelp, "\n")
	fmt.Fprintf(w, "\n## Exit codes\n\n```text\n%s\n```\n", codes)

	var shared cobra.Command
	new(clientFlags).register(&shared)
	fmt.Fprintf(w,
		"\n## Connecting to a broker\n\nA command with `[CONNECTION]` takes these flags:\n\n```text\n%s```\n",
		shared.Flags().FlagUsages())
	fmt.Fprintf(w, "\n## Admin commands\n\n%s\n", adminTenantHelp)
	fmt.Fprintf(w, "\n## Times and targets\n\n%s\n\n%s\n", timeHelp, targetHelp)
	withAll(withJSON(&shared))

	for _, cmd := range commands {
		heading := "##"
		if cmd.Parent() != root {
			heading = "###"
		}
		help := withoutSharedHelp(cmp.Or(cmd.Long, cmd.Short+"."))
		fmt.Fprintf(w, "\n%s %s\n\n%s\n", heading, cmd.CommandPath(), help)
		if !cmd.HasSubCommands() {
			printUsage(w, cmd, shared.Flags())
		}
	}
}

// printUsage prints the arguments, flags and examples of a command. The first line mentions the
// shared flags, and only the other flags are described.
func printUsage(w io.Writer, cmd *cobra.Command, shared *pflag.FlagSet) {
	var own cobra.Command
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		same := shared.Lookup(f.Name)
		if same == nil || same.Usage != f.Usage {
			own.Flags().AddFlag(f)
		}
	})
	usage := cmd.Parent().CommandPath() + " " + cmd.Use
	if cmd.Flag("json") != nil && own.Flag("json") == nil {
		usage += " [--json]"
	}
	if cmd.Flag("all") != nil && own.Flag("all") == nil {
		usage += " [--all]"
	}
	if cmd.Flag("token") != nil {
		usage += " [CONNECTION]"
	}
	fmt.Fprintf(w, "\n```text\n%s\n%s\nExamples:\n%s\n```\n", usage, own.Flags().FlagUsages(), cmd.Example)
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
