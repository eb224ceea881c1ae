package root

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"queen/docs"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
)

const docsHelp = `Print a page of the documentation, or one of its sections, as Markdown. Without PAGE, list the pages.
Any other words are a search, which lists the ten best sections. Those that have all the words come first.

The documentation is part of the binary, so the command needs no broker. A running broker also serves
the pages in its console, by default at http://127.0.0.1:6632/console/README.html.`

func newDocsCommand() *cobra.Command {
	var pages []string
	for _, path := range docs.Paths() {
		pages = append(pages, strings.TrimSuffix(path, ".md"))
	}

	return &cobra.Command{
		Use:        "docs [PAGE [SECTION] | WORD...]",
		SuggestFor: []string{"guide", "man", "manual"},
		Short:      "Print or search the documentation",
		Long:       docsHelp,
		Example:    "  queen docs dead letter\n  queen docs get-started | less\n  queen docs recovery restore-a-backup",
		Args:       cobra.ArbitraryArgs,
		ValidArgs:  pages,
		RunE: cli.Action(func(_ context.Context, cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return printDocs(cmd, args)
			}
			return cli.Report(cmd, nil, func(w io.Writer) {
				t := terminal.NewTable(w, "PAGE", "TITLE")
				for _, page := range pages {
					t.Row(page, docs.Sections(page + ".md")[0].Title)
				}
				t.Flush()
			})
		}),
	}
}

// printDocs prints the page or section that args name, or searches for args. A page may also be
// named as the pages name each other, such as docs/recovery.md#restore-a-backup.
func printDocs(cmd *cobra.Command, args []string) error {
	page, anchor, _ := strings.Cut(strings.Join(args, "#"), "#")
	page = strings.TrimSuffix(strings.TrimPrefix(page, "docs/"), ".md")
	var sections []docs.Section
	for _, dir := range []string{"", "reference/", "internals/"} {
		if len(sections) == 0 {
			sections = docs.Sections(dir + page + ".md")
		}
	}

	var anchors []string
	for _, s := range sections {
		if anchor == "" || anchor == s.Anchor {
			return cli.Report(cmd, nil, func(w io.Writer) { fmt.Fprintln(w, strings.TrimSpace(s.Text)) })
		}
		anchors = append(anchors, s.Anchor)
	}

	query := strings.Join(args, " ")
	results, total := docs.NewIndex().Search(query, 10)
	switch {
	case len(sections) > 0 && len(args) <= 2 && (total == 0 || results[0].Partial):
		return cli.Usagef("page %s has no section %q: use one of %s", page, anchor, strings.Join(anchors, ", "))
	case total > 0:
		return cli.Report(cmd, nil, func(w io.Writer) { printMatches(w, results, total) })
	}
	return cli.Usagef("nothing matches %q: use other or shorter words, or list the pages with `queen docs`", query)
}

// printMatches prints each result with the command that opens it.
func printMatches(w io.Writer, results []docs.Result, total int) {
	for _, r := range results {
		fmt.Fprintln(w, r.Title)
		line := " "
		for word := range strings.FieldsSeq(r.Before + r.Match + r.After) {
			if len(line)+len(word) >= 80 {
				fmt.Fprintln(w, line)
				line = " "
			}
			line += " " + word
		}

		address := strings.TrimSpace(strings.TrimSuffix(r.Path, ".md") + " " + r.Anchor)
		fmt.Fprintf(w, "%s\n  $ queen docs %s\n\n", line, address)
	}

	if results[0].Partial {
		fmt.Fprintln(w, "No section has all the words.")
	}
	fmt.Fprintf(w, "%d of %s, best first. To read one, run the command below it.\n",
		len(results), human.Count(total, "section"))
}
