package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"queen/internal/cli/terminal"
)

// This file shortens long lists. It does so only on a terminal, because a pipe or a file may feed a
// program.

// The lengths of lists.
const (
	LongList  = 40 // a list with more items is shortened
	ShortList = 20 // to this many
)

const allUsage = "do not shorten long lists on a terminal"

// WithAll adds --all to a command that shortens its lists.
func WithAll(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("all", false, allUsage)
	return cmd
}

// Shortens reports whether cmd shortens long lists. A command without the flag --all never does.
func Shortens(cmd *cobra.Command) bool {
	all, err := cmd.Flags().GetBool("all")
	return err == nil && !all && !WantsJSON(cmd) && terminal.Is(cmd.OutOrStdout())
}

// Shorten returns the items of list that cmd prints, and what it leaves out. Items with a problem
// are left out last. hasProblem may be nil.
func Shorten[T any](cmd *cobra.Command, list []T, hasProblem func(T) bool) ([]T, terminal.Omitted) {
	if len(list) <= LongList {
		return list, terminal.Omitted{}
	}
	return ShortenTo(cmd, list, ShortList, hasProblem)
}

// ShortenTo is like shorten, but shortens every list of more than n items to n.
func ShortenTo[T any](cmd *cobra.Command, list []T, n int, hasProblem func(T) bool) ([]T, terminal.Omitted) {
	if !Shortens(cmd) {
		return list, terminal.Omitted{}
	}
	return terminal.Shorten(list, n, hasProblem)
}

// PrintOmitted prints a line such as "and 280 more queues, 3 of them with dead letters", unless
// nothing was left out. items is a plural, and problem describes the items that have one.
func PrintOmitted(w io.Writer, o terminal.Omitted, items, problem string) {
	if o.Items == 0 {
		return
	}
	fmt.Fprintf(w, "and %d more %s", o.Items, items)
	if o.Problems > 0 {
		fmt.Fprintf(w, ", %d of them %s", o.Problems, problem)
	}
	fmt.Fprintln(w, ": add --all to see them")
}

// PrintLines prints a list of lines, which it may shorten. items is a plural that says what the
// lines are about.
func PrintLines(cmd *cobra.Command, w io.Writer, lines []string, items string) {
	lines, omitted := Shorten(cmd, lines, nil)
	for _, line := range lines {
		fmt.Fprintln(w, terminal.Escape(line))
	}
	PrintOmitted(w, omitted, items, "")
}
