package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"queen/docs"
	"queen/internal/cli/terminal"
)

const docsHelp = `Print a page of the documentation, or one of its sections, as Markdown. Without PAGE, list the pages.

The documentation is part of the binary, so the command needs no broker. A running broker also serves
the pages in its console, by default at http://127.0.0.1:6632/console/README.html.`

func newDocsCommand() *cobra.Command {
	var pages []string
	for _, path := range docs.Paths() {
		pages = append(pages, strings.TrimSuffix(path, ".md"))
	}
	return &cobra.Command{
		Use:        "docs [PAGE [SECTION]]",
		SuggestFor: []string{"guide", "man", "manual"},
		Short:      "Print the documentation",
		Long:       docsHelp,
		Example:    "  queen docs\n  queen docs get-started | less\n  queen docs recovery restore-a-backup",
		Args:       cobra.MaximumNArgs(2),
		ValidArgs:  pages,
		RunE: action(func(_ context.Context, cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return printPage(cmd, args)
			}
			return report(cmd, nil, func(w io.Writer) {
				t := terminal.NewTable(w, "PAGE", "TITLE")
				for _, page := range pages {
					t.Row(page, docs.Sections(page + ".md")[0].Title)
				}
				t.Flush()
			})
		}),
	}
}

// printPage prints the page or section that args name. A page may also be named as the pages name
// each other, such as docs/recovery.md#restore-a-backup.
func printPage(cmd *cobra.Command, args []string) error {
	page, anchor, _ := strings.Cut(strings.Join(args, "#"), "#")
	page = strings.TrimSuffix(strings.TrimPrefix(page, "docs/"), ".md")
	var sections []docs.Section
	for _, dir := range []string{"", "reference/", "internals/"} {
		if len(sections) == 0 {
			sections = docs.Sections(dir + page + ".md")
		}
	}
	if len(sections) == 0 {
		return usagef("there is no page %q: `queen docs` lists the pages", page)
	}
	var anchors []string
	for _, s := range sections {
		if anchor == "" || anchor == s.Anchor {
			return report(cmd, nil, func(w io.Writer) { fmt.Fprintln(w, strings.TrimSpace(s.Text)) })
		}
		anchors = append(anchors, s.Anchor)
	}
	return usagef("page %s has no section %q: use one of %s", page, anchor, strings.Join(anchors, ", "))
}
