package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

var requirement = regexp.MustCompile(`(?m)^(?:require)?\s+([a-z0-9.]+/\S+) (v\S+)( // indirect)?$`)

// moduleVersions returns the version of each module that a go.mod requires.
func moduleVersions(t *testing.T, path string) map[string]string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, path))
	if err != nil {
		t.Fatal(err)
	}
	versions := map[string]string{}
	for _, m := range requirement.FindAllStringSubmatch(string(text), -1) {
		versions[m[1]] = m[2]
	}
	if len(versions) == 0 {
		t.Fatalf("%s: no requirement found", path)
	}
	return versions
}

// The simulation runs the broker inside the test module, so it must get the libraries that we ship.
func TestVersionsAgree(t *testing.T) {
	shipped := moduleVersions(t, "go.mod")
	for name, got := range moduleVersions(t, "test/go.mod") {
		want, shared := shipped[name]
		if shared && got != want {
			t.Errorf("test/go.mod has %s %s, the broker has %s", name, got, want)
		}
	}
}
