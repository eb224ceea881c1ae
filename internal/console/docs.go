package console

import (
	"bytes"
	"fmt"
	"html"
	"io/fs"
	"path"
	"strings"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"

	"queen/docs"
)

// docTemplate is the HTML of a documentation page. Its arguments are the title and the content.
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
	var content bytes.Buffer
	_ = markdown.Renderer().Render(&content, source, root) // writing to a buffer cannot fail
	heading, _, _ := strings.Cut(string(source), "\n")
	return fmt.Appendf(nil, docTemplate, html.EscapeString(strings.TrimLeft(heading, "# ")), content.Bytes())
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
