package console

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	"queen/test/harness"
)

// The erasure first fails to replace the object, and then to write the final manifest. In between, the object has the
// content that its manifest calls the next.
func TestErasureIsShownWhileItRunsAndAfterwards(t *testing.T) {
	for _, format := range []string{"jsonl", "parquet"} {
		t.Run(format, func(t *testing.T) {
			gateway, env := newLake(t, "orders")
			proxy := harness.StartProxy(t, gateway.URL)
			b := harness.StartBroker(t, dataDir(t),
				env.With("QUEEN_S3_ENDPOINT", proxy.URL, "QUEEN_S3_FORMAT", format, "QUEEN_S3_MEMORY_MB", "256"))
			push(t, b, "orders", `"first"`, `"secret"`, `"last"`)
			b.WaitWindows(t, "orders", 1, patience)

			input := filepath.Join(t.TempDir(), "records.json")
			named := runShell(t, t.TempDir(), lakeSettings(gateway)+"queen lake cat s3://lake | grep secret", "")
			if err := os.WriteFile(input, named, 0o600); err != nil {
				t.Fatal(err)
			}
			erase := func(want int) {
				t.Helper()
				code, out := harness.RunCommand(t, "queue", "erase", "orders", input, "--trim-log", "--yes",
					"--broker", b.URL)
				if code != want {
					t.Fatalf("exit code %d: %s", code, out)
				}
			}

			p := openPage(t, b.URL+"/#/lake?queue=orders")
			expectWindow := func(note string) {
				t.Helper()
				p.expect("#windows tbody", `^Window 1 [\d: -]+ 2 \S+ k?B 1 0 1$`)
				p.activate("Window 1")
				p.expect(".tiles", "^Records 2 1 erased ")
				p.expect("#records :is(.payload, .empty)", `^"first" "last"$`)
				p.expect("#unremoved", note)
				p.screenshot("erased-window")
				p.eval("history.back()")
			}

			deny := harness.Reject(403, "AccessDenied", "Access Denied", nil)
			proxy.SetFault(harness.OnlyUploads(harness.OnlyKeysWith("."+format, deny)))
			erase(1)
			p.expect("#erasure", `^Erasure Failing Records 1, in 1 window .* Step 4 of 4, the objects: 0 of 1 window `+
				`.*Cannot change \S+\.`+format+`.*AccessDenied`)
			p.screenshot("erasure-failing")
			expectWindow("may still have 1 erased record")

			var isReplaced atomic.Bool
			proxy.SetFault(harness.OnlyUploads(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if strings.Contains(r.URL.Path, "."+format) {
					isReplaced.Store(true)
				} else if isReplaced.Load() {
					deny(w, r, next)
					return
				}
				next.ServeHTTP(w, r)
			}))
			erase(1)
			p.expect("#erasure", `Cannot change \S+\.json: `)
			expectWindow("may still have 1 erased record")

			proxy.SetFault(nil)
			erase(0)
			p.expect("#erasure", `^Last erasure Done Records 1, in 1 window Began .* Finished 20`)
			p.do(chromedp.EmulateViewport(390, 800))
			p.screenshot("erasure-done-390")
			p.do(chromedp.EmulateViewport(1280, 720))
			expectWindow("^$")
		})
	}
}
