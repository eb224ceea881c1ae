package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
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

// TestVersionsAgree checks the libraries that affect object bytes, bucket requests or the log. The
// other modules must use the same versions as the main module. Otherwise the demo and the test
// suites would run different code from the product.
func TestVersionsAgree(t *testing.T) {
	broker := moduleVersions(t, "go.mod")
	for other, prefixes := range map[string][]string{
		"cmd/demo/go.mod": {"github.com/klauspost/compress", "github.com/hashicorp/raft", "github.com/aws/",
			"github.com/cockroachdb/pebble"},
		// Only the compression library must match here. The test module does not import the broker,
		// and its S3 server (test/gateway) may use a different version of the AWS SDK.
		"test/go.mod": {"github.com/klauspost/compress"},
	} {
		versions := moduleVersions(t, other)
		for name, version := range versions {
			same := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
			if want := broker[name]; want != "" && want != version && slices.ContainsFunc(prefixes, same) {
				t.Errorf("%s has %s %s, the broker has %s", other, name, version, want)
			}
		}
	}
}
