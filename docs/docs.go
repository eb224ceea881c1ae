// Package docs embeds the documentation, so that it can be read with only the binary. The console
// serves it as HTML, and `queen docs` prints it. Both search it with an Index.
//
// Messages point to it in two ways. The advice of the console has references such as
// docs/recovery.md#restore-a-backup, which the console and `queen status` turn into links to the node.
// Logs, errors and help texts must work while no node runs, so they name a command such as
// `queen docs recovery restore-a-backup`.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package docs

import (
	"embed"
	"io/fs"
	"regexp"
	"strings"
)

// Pages has the guides, the reference and the internals, as Markdown.
//
//go:embed *.md reference/*.md internals/*.md
var Pages embed.FS

// Paths returns the paths of all pages in Pages, such as "reference/api.md". The guides come first.
func Paths() []string {
	guides, _ := fs.Glob(Pages, "*.md") // the patterns are valid
	reference, _ := fs.Glob(Pages, "*/*.md")
	return append(guides, reference...)
}

// FileName returns the name under which the console serves a page: "reference/api.md" becomes
// "reference-api.html". docLink in the console's api.js follows the same rule.
func FileName(path string) string {
	return strings.ReplaceAll(strings.TrimSuffix(path, ".md"), "/", "-") + ".html"
}

var reference = regexp.MustCompile(`\bdocs/[\w/-]+\.md`)

// Link replaces each reference in text, such as docs/tuning.md, with the address of that page on a
// node. node is a URL such as http://127.0.0.1:6632.
func Link(text, node string) string {
	return reference.ReplaceAllStringFunc(text, func(path string) string {
		return node + "/console/" + FileName(strings.TrimPrefix(path, "docs/"))
	})
}

// Section is a heading of a page, with the text up to the next heading of the same or a higher level.
type Section struct {
	Title  string
	Anchor string // as in a link: "Restore a backup" has restore-a-backup
	Text   string // Markdown, including the heading
}

var (
	heading     = regexp.MustCompile(`^(#+) (.*)`)
	notInAnchor = regexp.MustCompile(`[^a-z0-9 _-]`)
)

// Sections returns the sections of the page at path. The first is the whole page. The result is empty
// if there is no such page.
func Sections(path string) (sections []Section) {
	content, _ := Pages.ReadFile(path)
	page := string(content)

	var levels []int // of each section; 0 once the section has ended
	inCode := false
	offset := 0
	for line := range strings.Lines(page) {
		rest := page[offset:]
		offset += len(line)
		inCode = inCode != strings.HasPrefix(strings.TrimSpace(line), "```")
		match := heading.FindStringSubmatch(line)
		if inCode || match == nil {
			continue
		}

		for i, level := range levels {
			if level >= len(match[1]) {
				sections[i].Text = strings.TrimSuffix(sections[i].Text, rest)
				levels[i] = 0
			}
		}

		anchor := notInAnchor.ReplaceAllString(strings.ToLower(match[2]), "")
		anchor = strings.NewReplacer(" ", "-", "_", "-").Replace(anchor)
		sections = append(sections, Section{Title: match[2], Anchor: anchor, Text: rest})
		levels = append(levels, len(match[1]))
	}
	return sections
}
