// Package docs embeds the documentation, which the console serves so that it can be read offline.
package docs

import "embed"

// Pages has the guides and the reference, as Markdown.
//
//go:embed *.md reference/*.md
var Pages embed.FS
