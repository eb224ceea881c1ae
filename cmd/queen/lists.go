package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"queen/internal/cli/terminal"
)

// This file shortens long lists. It does so only on a terminal, because a pipe or a file may feed a
// program.

const (
	longList  = 40 // a list with more items is shortened
	shortList = 20 // to this many
)

const allUsage = "do not shorten long lists on a terminal"

// withAll adds --all to a command that shortens its lists.
func withAll(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("all", false, allUsage)
	return cmd
}

// shortens reports whether cmd shortens long lists. A command without the flag --all never does.
func shortens(cmd *cobra.Command) bool {
	all, err := cmd.Flags().GetBool("all")
	return err == nil && !all && !wantsJSON(cmd) && terminal.Is(cmd.OutOrStdout())
}

// shorten returns the items of list that cmd prints, and what it leaves out. Items with a problem are
// left out last. hasProblem may be nil.
func shorten[T any](cmd *cobra.Command, list []T, hasProblem func(T) bool) ([]T, terminal.Omitted) {
	if len(list) <= longList {
		return list, terminal.Omitted{}
	}
	return shortenTo(cmd, list, shortList, hasProblem)
}

// shortenTo is like shorten, but shortens every list of more than n items to n.
func shortenTo[T any](cmd *cobra.Command, list []T, n int, hasProblem func(T) bool) ([]T, terminal.Omitted) {
	if !shortens(cmd) {
		return list, terminal.Omitted{}
	}
	return terminal.Shorten(list, n, hasProblem)
}

// printOmitted prints a line such as "and 280 more queues, 3 of them with dead letters", unless
// nothing was left out. items is a plural, and problem describes the items that have one.
func printOmitted(w io.Writer, o terminal.Omitted, items, problem string) {
	if o.Items == 0 {
		return
	}
	fmt.Fprintf(w, "and %d more %s", o.Items, items)
	if o.Problems > 0 {
		fmt.Fprintf(w, ", %d of them %s", o.Problems, problem)
	}
	fmt.Fprintln(w, ": add --all to see them")
}

// printLines prints a list of lines, which it may shorten. items is a plural that says what the lines
// are about.
func printLines(cmd *cobra.Command, w io.Writer, lines []string, items string) {
	lines, omitted := shorten(cmd, lines, nil)
	for _, line := range lines {
		fmt.Fprintln(w, terminal.Escape(line))
	}
	printOmitted(w, omitted, items, "")
}
