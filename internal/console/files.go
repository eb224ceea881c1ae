package console

import (
	"crypto/sha256"
	"embed"
	"fmt"
	"net/http"
	"path"
	"strconv"
	"sync"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/docs"
)

//go:embed assets
var assets embed.FS

// contentSecurityPolicy allows only the console's own files, and no inline script or style. It also
// requires Trusted Types, but allows no Trusted Types policy, so no script can turn a string into
// markup.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// file is a static file.
type file struct {
	content           []byte
	contentType, etag string
}

// loadFiles returns the assets and the pages of the documentation, by name. A page is rendered when
// it is first requested.
func loadFiles() map[string]func() file {
	files := map[string]func() file{}
	entries, _ := assets.ReadDir("assets") // embedded files cannot fail
	for _, entry := range entries {
		files[entry.Name()] = sync.OnceValue(func() file {
			content, _ := assets.ReadFile("assets/" + entry.Name())
			return newFile(entry.Name(), content)
		})
	}
	for _, docPath := range docs.Paths() {
		name := docs.FileName(docPath)
		files[name] = sync.OnceValue(func() file { return newFile(name, renderDoc(docPath)) })
	}
	return files
}

func newFile(name string, content []byte) file {
	// Package mime is not used, because it reads the host's tables, which may map .js to
	// text/plain.
	types := map[string]string{
		".html": "text/html; charset=utf-8",
		".css":  "text/css; charset=utf-8",
		".js":   "text/javascript; charset=utf-8",
		".svg":  "image/svg+xml",
		".txt":  "text/plain; charset=utf-8",
	}
	sum := sha256.Sum256(content)
	return file{content: content, contentType: types[path.Ext(name)], etag: fmt.Sprintf(`"%x"`, sum[:8])}
}

// handleFile serves GET / and GET /console/:file.
func (c *Console) handleFile(w http.ResponseWriter, r *api.Request, params []string) error {
	name := "index.html"
	if len(params) > 0 {
		name = params[0]
	}

	var f file
	switch {
	case name == "search.html":
		f = newFile(name, c.search.render(r.URL.Query().Get("q")))
	case c.files[name] != nil:
		f = c.files[name]()
	default:
		return service.NewError(protocol.CodeNotFound, "the console has no such file")
	}

	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache")
	h.Set("ETag", f.etag)
	if r.Header.Get("If-None-Match") == f.etag {
		w.WriteHeader(http.StatusNotModified)
		return nil
	}

	h.Set("Content-Type", f.contentType)
	h.Set("Content-Length", strconv.Itoa(len(f.content)))
	w.Write(f.content)
	return nil
}
