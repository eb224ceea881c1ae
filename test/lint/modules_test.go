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

// TestVersionsAgree checks that the test module has the broker's version of the compression library,
// which determines object bytes. Its other libraries may differ: it does not import the broker.
func TestVersionsAgree(t *testing.T) {
	const name = "github.com/klauspost/compress"
	if got, want := moduleVersions(t, "test/go.mod")[name], moduleVersions(t, "go.mod")[name]; got != want {
		t.Errorf("test/go.mod has %s %s, the broker has %s", name, got, want)
	}
}
