package e2e

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"queen/internal/testutil/rounds"
	"queen/test/harness"
)

// This test builds examples/csv as a separate module, where Go forbids imports of queen/internal.
// It fails if a user of the pipeline stages would need such an import.
func TestExampleRunsInAnotherModule(t *testing.T) {
	t.Parallel()
	rounds.SkipUnlessLong(t, "builds a program")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	binaries, err := harness.Build()
	must(err)
	module := t.TempDir()
	must(os.CopyFS(module, os.DirFS(filepath.Join(binaries.Root, "examples/csv"))))
	must(os.Remove(filepath.Join(module, "main_test.go")))
	sums, err := os.ReadFile(filepath.Join(binaries.Root, "go.sum")) // avoids asking the checksum database
	must(err)
	must(os.WriteFile(filepath.Join(module, "go.sum"), sums, 0o644))

	inModule := func(cmd *exec.Cmd) {
		t.Helper()
		cmd.Dir = module
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", cmd, err, out)
		}
	}
	inModule(exec.Command("go", "mod", "init", "example.com/csv"))
	inModule(exec.Command("go", "mod", "edit", "-require", "queen@v0.0.0", "-replace", "queen="+binaries.Root))
	inModule(exec.Command("go", "mod", "tidy"))
	inModule(exec.Command("go", "build", "-o", "csv", "."))

	orders, err := os.ReadFile(filepath.Join(binaries.Root, "examples/orders.jsonl"))
	must(err)
	gateway := harness.StartGateway(t, t.TempDir(), "lake")
	example := exec.Command(filepath.Join(module, "csv"))
	example.Stdin = bytes.NewReader(orders)
	for name, value := range harness.SinkEnv(gateway.URL, "lake") {
		example.Env = append(example.Env, name+"="+value)
	}
	inModule(example)

	again := exec.Command(example.Path, "-dir", t.TempDir())
	again.Stdin = strings.NewReader(`"from a new data directory"`)
	again.Env = example.Env
	if out, err := again.CombinedOutput(); err == nil || !bytes.Contains(out, []byte("already holds windows")) {
		t.Errorf("a run with a new data directory has ended with %v: %s", err, out)
	}

	objects, err := filepath.Glob(filepath.Join(gateway.Lake("lake"), "csv/tenant=*/queue=orders/dt=*/hour=*/*.csv"))
	must(err)
	var payloads strings.Builder
	for _, path := range objects {
		object, err := os.ReadFile(path)
		must(err)
		rows, err := csv.NewReader(bytes.NewReader(object)).ReadAll()
		must(err)
		for _, row := range rows[1:] {
			fmt.Fprintln(&payloads, row[slices.Index(rows[0], "payload")])
		}
	}
	if payloads.String() != string(orders) {
		t.Errorf("the objects %q have the payloads\n%s\nwant\n%s", objects, &payloads, orders)
	}
}
