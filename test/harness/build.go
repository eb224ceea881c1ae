package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
)

// Binaries are the programs under test, built once for each test process.
type Binaries struct {
	Queen, Gateway string
	Python         string // an interpreter with zstandard and duckdb
	Root           string // the root directory of the repository
}

var built = sync.OnceValues(func() (Binaries, error) {
	if dir := os.Getenv(BinDirVar); dir != "" {
		return binaries(dir), nil
	}
	dir, err := os.MkdirTemp("", "queen-e2e-")
	if err != nil {
		return Binaries{}, err
	}
	return BuildInto(dir)
})

// BinDirVar names an environment variable. A parent process that has called BuildInto sets it to
// the output directory, so that its child does not build the programs again.
const BinDirVar = "HARNESS_BUILT"

// Build compiles the broker and the gateway, or returns what an earlier call compiled.
func Build() (Binaries, error) { return built() }

func binaries(dir string) Binaries {
	_, file, _, _ := runtime.Caller(0)
	root := filepath.Dir(filepath.Dir(filepath.Dir(file)))
	return Binaries{
		Queen:   filepath.Join(dir, "queen"),
		Gateway: filepath.Join(dir, "gateway"),
		Root:    root,
		Python:  python(root),
	}
}

// BuildInto compiles the broker and the gateway into dir. flags are passed to `go build` for the
// broker only.
func BuildInto(dir string, flags ...string) (Binaries, error) {
	b := binaries(dir)
	const noDWARF = "-ldflags=-w" // halves the time to link
	queen := append(append([]string{"build", noDWARF}, flags...), "-o", b.Queen, "./cmd/queen")
	gateway := []string{"build", noDWARF, "-o", b.Gateway, "./gateway"}

	for _, c := range []struct {
		in   string
		args []string
	}{{b.Root, queen}, {filepath.Join(b.Root, "test"), gateway}} {
		cmd := exec.Command("go", c.args...)
		cmd.Dir = c.in
		if out, err := cmd.CombinedOutput(); err != nil {
			return Binaries{}, fmt.Errorf("go %v: %w\n%s", c.args, err, out)
		}
	}
	return b, nil
}

// python returns the Python interpreter to use. It prefers QUEEN_TEST_PYTHON, then the interpreter
// that `make e2e` prepared, then the system's python3.
func python(root string) string {
	if p := os.Getenv("QUEEN_TEST_PYTHON"); p != "" {
		return p
	}
	if p := filepath.Join(root, ".venv", "bin", "python"); exists(p) {
		return p
	}
	return "python3"
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
