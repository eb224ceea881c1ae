// Package lint has the checks of the main module that golangci-lint does not cover.
package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const root = "../.."

// source is one parsed Go file.
type source struct {
	dir  string
	test bool
	file *ast.File
	fset *token.FileSet
}

// sources parses every Go file of the main module.
func sources(t *testing.T) []source {
	t.Helper()
	var out []source
	fset := token.NewFileSet()
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		if entry.IsDir() {
			_, err := os.Stat(filepath.Join(path, "go.mod"))
			if otherModule := err == nil; otherModule || entry.Name() == "testdata" || entry.Name()[0] == '.' {
				return fs.SkipDir
			}
		}
		if !strings.HasSuffix(path, ".go") {
			return nil
		}

		file, err := parser.ParseFile(fset, path, nil, 0)
		test := strings.HasSuffix(path, "_test.go")
		out = append(out, source{dir: filepath.Dir(path), test: test, file: file, fset: fset})
		return err
	})
	if err != nil || len(out) == 0 {
		t.Fatalf("parsed %d Go files: %v", len(out), err)
	}
	return out
}

// Sleeping in real time makes a test slow and flaky. Under testing/synctest a sleep takes no time.
func TestOnlySynctestPackagesSleep(t *testing.T) {
	files := sources(t)
	usesSynctest := map[string]bool{}
	for _, s := range files {
		for _, spec := range s.file.Imports {
			if spec.Path.Value == `"testing/synctest"` {
				usesSynctest[s.dir] = true
			}
		}
	}

	for _, s := range files {
		if !s.test || usesSynctest[s.dir] {
			continue
		}
		for n := range ast.Preorder(s.file) {
			if sel, ok := n.(*ast.SelectorExpr); ok && sel.Sel.Name == "Sleep" {
				t.Errorf("%s sleeps: use testing/synctest or a channel", s.fset.Position(sel.Pos()))
			}
		}
	}
}

// Go finds a fuzz corpus by the name of its target, so a target that is renamed or moved can
// silently lose its corpus.
func TestEveryFuzzTargetHasACorpus(t *testing.T) {
	for _, s := range sources(t) {
		for _, decl := range s.file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || !s.test || !strings.HasPrefix(f.Name.Name, "Fuzz") {
				continue
			}
			dir := filepath.Join(s.dir, "testdata", "fuzz", f.Name.Name)
			if corpus, err := os.ReadDir(dir); len(corpus) == 0 {
				t.Errorf("no corpus in %s: %v", dir, err)
			}
		}
	}
}
