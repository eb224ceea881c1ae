package lint

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// .dockerignore lists the directories that reach the image's builder. The gate runs no container
// engine, so it would not notice otherwise that a new directory breaks `docker build`.
func TestImageBuilderGetsEveryPackageOfTheBinary(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, ".dockerignore"))
	if err != nil {
		t.Fatal(err)
	}
	rules := strings.Split(string(text), "\n")

	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "./cmd/queen")
	cmd.Dir = root
	packages, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}

	for name := range strings.FieldsSeq(string(packages)) {
		dir, isOurs := strings.CutPrefix(name, "queen/")
		top, _, _ := strings.Cut(dir, "/")
		if isOurs && !slices.Contains(rules, "!"+top) && !slices.Contains(rules, "!"+dir) {
			t.Errorf(".dockerignore excludes %s, which the binary imports", dir)
		}
	}
}
