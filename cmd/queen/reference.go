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
	"reach a terminal unescaped. `queen completion --help` explains how to set up completion for your shell.\n"

// newReferenceCommand returns the hidden command that prints docs/reference/cli.md.
func newReferenceCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "reference",
		Hidden: true,
		Args:   cobra.NoArgs,
		Run:    func(cmd *cobra.Command, _ []string) { printReference(cmd.OutOrStdout(), cmd.Root()) },
	}
}

func printReference(w io.Writer, root *cobra.Command) {
	commands := documentedCommands(root)
	fmt.Fprint(w, referenceIntro, "\n| command | |\n|---|---|\n")
	for _, cmd := range commands {
		if !cmd.HasSubCommands() {
			path := cmd.CommandPath()
			fmt.Fprintf(w, "| [`%s`](#%s) | %s |\n", path, strings.ReplaceAll(path, " ", "-"), cmd.Short)
		}
	}
	_, codes, _ := strings.Cut(exitCodesHelp, "\n")
	fmt.Fprintf(w, "\n## Exit codes\n\n```text\n%s\n```\n", codes)

	var shared cobra.Command
	new(clientFlags).register(&shared)
	fmt.Fprintf(w, "\n## Connecting to a broker\n\n```text\n%s```\n", shared.Flags().FlagUsages())
	for _, cmd := range commands {
		heading := "##"
		if cmd.Parent() != root {
			heading = "###"
		}
		fmt.Fprintf(w, "\n%s %s\n\n%s\n", heading, cmd.CommandPath(), cmp.Or(cmd.Long, cmd.Short+"."))
		if cmd.HasSubCommands() {
			continue
		}
		var own cobra.Command
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if same := shared.Flag(f.Name); same == nil || same.Usage != f.Usage {
				own.Flags().AddFlag(f)
			}
		})
		fmt.Fprintf(w, "\n```text\n%s %s\n%s\nExamples:\n%s\n```\n",
			cmd.Parent().CommandPath(), cmd.Use, own.Flags().FlagUsages(), cmd.Example)
		if cmd.Flag("token") != nil {
			fmt.Fprint(w, "\nIt also takes the [flags for connecting](#connecting-to-a-broker).\n")
		}
	}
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
