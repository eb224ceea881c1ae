package console

import (
	"bytes"
	"fmt"
	"html"
	"io/fs"
	"path"
	"strings"
	"sync"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	extast "github.com/yuin/goldmark/extension/ast"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"

	"queen/docs"
)

// docTemplate is the HTML of a documentation page. Its arguments are the title, the text in the
// search field, and the content.
const docTemplate = `<!doctype html>
<html lang="en">
  <head>
    <meta charset="utf-8" />
    <meta name="viewport" content="width=device-width, initial-scale=1" />
    <title>%s · Queen</title>
    <link rel="icon" href="icon.svg" />
    <link rel="stylesheet" href="style.css" />
    <script src="docs.js"></script>
  </head>
  <body>
    <header class="top">
      <a class="brand" href="../"><img src="icon.svg" alt="" />Queen</a>
      <nav><a href="../">Console</a><a href="README.html">Documentation</a></nav>
      <form class="doc-search" role="search">
        <input type="search" name="q" value="%s" placeholder="Search the docs" aria-label="Search the docs" />
      </form>
    </header>
    <main><article class="card doc">%s</article></main>
  </body>
</html>
`

// renderDoc converts a page of docs.Pages to HTML. Goldmark leaves out any raw HTML in the page.
func renderDoc(docPath string) []byte {
	source, _ := docs.Pages.ReadFile(docPath) // embedded files cannot fail
	markdown := goldmark.New(
		// The content security policy forbids the style attribute, which would align table cells.
		goldmark.WithExtensions(extension.NewTable(
			extension.WithTableCellAlignMethod(extension.TableCellAlignAttribute))),
		goldmark.WithParserOptions(parser.WithAutoHeadingID()),
	)
	root := markdown.Parser().Parse(text.NewReader(source))
	rewriteLinks(root, path.Dir(docPath))
	labelCells(root, source)
	var content bytes.Buffer
	_ = markdown.Renderer().Render(&content, source, root) // writing to a buffer cannot fail
	heading, _, _ := strings.Cut(string(source), "\n")
	return fmt.Appendf(nil, docTemplate, html.EscapeString(strings.TrimLeft(heading, "# ")), "", content.Bytes())
}

// docSearch searches the documentation. That needs no token, so searches run one at a time, and
// cannot take more than one core.
type docSearch struct {
	mu    sync.Mutex
	index docs.Index // built by the first search
}

// render returns the page with the results of a query.
func (s *docSearch) render(query string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.index == nil {
		s.index = docs.NewIndex()
	}
	results, total := s.index.Search(query, 30)

	summary := "The best sections come first."
	switch {
	case query == "":
		summary = "Enter a word, such as retention."
	case total == 0:
		summary = "No section has any of the words. Use other or shorter words."
	case results[0].Partial:
		summary = "No section has all the words. These sections have some of them."
	case total > len(results):
		summary = fmt.Sprintf("The best %d of %d sections.", len(results), total)
	}

	escape := html.EscapeString
	content := fmt.Appendf(nil, `<h1>Search</h1><p class="muted">%s</p>`, escape(summary))
	for _, r := range results {
		content = fmt.Appendf(content, `<section><h2><a href="%s#%s">%s</a></h2><p>%s<mark>%s</mark>%s</p></section>`,
			docs.FileName(r.Path), r.Anchor, escape(r.Title), escape(r.Before), escape(r.Match), escape(r.After))
	}
	return fmt.Appendf(nil, docTemplate, "Search", escape(fmt.Sprintf("%.1000s", query)), content)
}

// labelCells gives each cell of a table the heading of its column, which a narrow screen shows beside it.
func labelCells(parent ast.Node, source []byte) {
	for node := parent.FirstChild(); node != nil; node = node.NextSibling() {
		if node.Kind() != extast.KindTableRow {
			labelCells(node, source)
			continue
		}

		heading := parent.FirstChild().FirstChild()
		for cell := node.FirstChild(); cell != nil && heading != nil; cell = cell.NextSibling() {
			cell.SetAttributeString("data-label", plainText(heading, source))
			heading = heading.NextSibling()
		}
	}
}

// plainText returns the text of an inline node, without its markup and the targets of its links.
func plainText(node ast.Node, source []byte) (plain []byte) {
	if leaf, ok := node.(*ast.Text); ok {
		return leaf.Value(source)
	}
	for child := node.FirstChild(); child != nil; child = child.NextSibling() {
		plain = append(plain, plainText(child, source)...)
	}
	return plain
}

// rewriteLinks changes a page's links so that they lead to the pages that the console serves. dir
// is the directory of the page. An image, or a link to a file that is not embedded, is replaced by
// its text.
func rewriteLinks(parent ast.Node, dir string) {
	for node := parent.FirstChild(); node != nil; {
		next := node.NextSibling()
		rewriteLinks(node, dir)

		keep := node.Kind() != ast.KindImage
		if link, ok := node.(*ast.Link); ok {
			link.Destination, keep = resolveLink(dir, link.Destination)
		}
		if !keep {
			for node.HasChildren() {
				parent.InsertBefore(parent, node, node.FirstChild())
			}
			parent.RemoveChild(parent, node)
		}
		node = next
	}
}

// resolveLink returns the address of a link's target, or false if the target is a file that is not
// embedded.
func resolveLink(dir string, destination []byte) ([]byte, bool) {
	target, _, _ := strings.Cut(string(destination), "#")
	if target == "" || strings.Contains(target, "://") {
		return destination, true
	}
	docPath := path.Join(dir, target)
	info, err := fs.Stat(docs.Pages, docPath)
	if err != nil || info.IsDir() {
		return nil, false
	}
	anchor := destination[len(target):]
	return append([]byte(docs.FileName(docPath)), anchor...), true
}
