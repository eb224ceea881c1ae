package console

import (
	"bytes"
	"regexp"
	"strings"
	"testing"

	"queen/docs"
)

// The console as a whole is tested in internal/node (access) and in test/console (Chromium).

func TestEveryLinkToTheDocumentationHasATarget(t *testing.T) {
	files := loadFiles()
	check := func(source, link string) {
		name, anchor, _ := strings.Cut(link, "#")
		if name == "" {
			name = source
		}
		load := files[name]
		if load == nil || (anchor != "" && !bytes.Contains(load().content, []byte(`id="`+anchor+`"`))) {
			t.Errorf("%s links to %s, which the console does not serve", source, link)
		}
	}

	checkReferences := func(source, text string) {
		for _, match := range regexp.MustCompile(`docs/([\w/-]+\.md)(#[\w-]+)?`).FindAllStringSubmatch(text, -1) {
			check(source, docs.FileName(match[1])+match[2])
		}
	}

	// `queen docs` must know a section by the same name as a link does.
	for _, path := range docs.Paths() {
		for _, section := range docs.Sections(path) {
			check(path, docs.FileName(path)+"#"+section.Anchor)
		}
	}

	href := regexp.MustCompile(`<a href="([^":]+)"`) // skips links to other sites
	for name, load := range files {
		if strings.HasSuffix(name, ".js") {
			checkReferences(name, string(load().content))
			continue
		}
		for _, match := range href.FindAllStringSubmatch(string(load().content), -1) {
			if match[1] != "../" {
				check(name, match[1])
			}
		}
	}
}
