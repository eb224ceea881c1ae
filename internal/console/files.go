package console

import (
	"crypto/sha256"
	"embed"
	"fmt"
	"net/http"
	"path"
	"strconv"
)

//go:embed assets
var assets embed.FS

// contentSecurityPolicy allows only the console's own files, and no inline script or style. With
// Trusted Types and no policy, no script can turn a string into markup.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// file is a static file.
type file struct {
	content           []byte
	contentType, etag string
}

func loadFiles() map[string]file {
	// Package mime reads the host's tables, which may map .js to text/plain.
	types := map[string]string{
		".html": "text/html; charset=utf-8",
		".css":  "text/css; charset=utf-8",
		".js":   "text/javascript; charset=utf-8",
		".svg":  "image/svg+xml",
		".txt":  "text/plain; charset=utf-8",
	}
	files := map[string]file{}
	entries, _ := assets.ReadDir("assets") // embedded files cannot fail
	for _, entry := range entries {
		content, _ := assets.ReadFile("assets/" + entry.Name())
		sum := sha256.Sum256(content)
		files[entry.Name()] = file{
			content:     content,
			contentType: types[path.Ext(entry.Name())],
			etag:        fmt.Sprintf(`"%x"`, sum[:8]),
		}
	}
	return files
}

// ServeFile implements api.Console.
func (c *Console) ServeFile(w http.ResponseWriter, r *http.Request, name string) bool {
	f, ok := c.files[name]
	if !ok {
		return false
	}
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache")
	h.Set("ETag", f.etag)
	if r.Header.Get("If-None-Match") == f.etag {
		w.WriteHeader(http.StatusNotModified)
		return true
	}
	h.Set("Content-Type", f.contentType)
	h.Set("Content-Length", strconv.Itoa(len(f.content)))
	w.Write(f.content)
	return true
}
