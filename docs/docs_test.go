package docs

import (
	"strings"
	"testing"
)

func TestLinkLeadsToTheNode(t *testing.T) {
	got := Link("Replace it (docs/operate.md#replace-a-lost-disk), or see docs/reference/api.md.", "https://h:1/q")
	want := "Replace it (https://h:1/q/console/operate.html#replace-a-lost-disk), " +
		"or see https://h:1/q/console/reference-api.html."
	if got != want {
		t.Error(got)
	}
}

// The sections of one level, put together, must be the end of the page, without a gap or an overlap.
func TestSectionsCoverTheirPage(t *testing.T) {
	for _, path := range Paths() {
		page, _ := Pages.ReadFile(path)
		sections := Sections(path)
		var joined strings.Builder
		for _, s := range sections {
			if strings.HasPrefix(s.Text, "## ") {
				joined.WriteString(s.Text)
			}
		}
		_, want, _ := strings.Cut(string(page), "\n## ")
		if sections[0].Text != string(page) || strings.TrimPrefix(joined.String(), "## ") != want {
			t.Errorf("the sections of %s do not add up", path)
		}
	}
}
