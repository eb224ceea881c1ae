package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/freeport"
)

// Terminal runs commands as a new user would: in an empty directory, with the programs queen and
// duckdb installed, and without the source tree.
//
// Tests run side by side, so they cannot use the default ports. The Terminal redirects these ports
// without a change to the commands: variables and a .curlrc choose a free port for the broker, and
// the installed queen is a script that replaces the ports in its arguments.
type Terminal struct {
	Dir string
	Env Env
	URL string // of a broker that is started in this terminal

	StoreAddr string // of the S3 store of `queen dev`, which the pages give as 127.0.0.1:6639

	t testing.TB
}

// queenScript takes the port of the S3 store, and the path of the binary. The lake commands use no
// broker by default, so they must not see QUEEN_BROKER.
const queenScript = `#!/bin/sh
for arg; do
	shift
	[ "$arg" = 127.0.0.1:6632 ] && arg=$QUEEN_BROKER
	set -- "$@" "$arg"
done
[ "$1" = dev ] && set -- "$@" --s3-port %d
[ "$1" = lake ] && unset QUEEN_BROKER
exec '%s' "$@"
`

// NewTerminal returns a terminal in a new directory.
func NewTerminal(t testing.TB) *Terminal {
	t.Helper()
	bins, err := Build()
	if err != nil {
		t.Fatal(err)
	}

	home := t.TempDir()
	port := fmt.Sprint(freeport.Reserve(t))
	storePort := freeport.Reserve(t)
	duckdb := filepath.Join(bins.Root, ".venv", "bin", "duckdb")
	for name, text := range map[string]string{
		".curlrc": "silent\nshow-error\nconnect-to = 127.0.0.1:6632:127.0.0.1:" + port + "\n",
		"duckdb":  fmt.Sprintf("#!/bin/sh\nexec '%s' \"$@\"\n", duckdb),
		"queen":   fmt.Sprintf(queenScript, storePort, bins.Queen),
	} {
		if err := os.WriteFile(filepath.Join(home, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	return &Terminal{
		Dir: t.TempDir(),
		Env: Env{
			"HOME": home, "PATH": home + ":/usr/bin:/bin", "LANG": "C.UTF-8",
			"PORT": port, "QUEEN_KAFKA_PORT": "0", "QUEEN_BROKER": "127.0.0.1:" + port,
		},
		URL:       "http://127.0.0.1:" + port,
		StoreAddr: fmt.Sprint("127.0.0.1:", storePort),
		t:         t,
	}
}

// Command returns the command that runs a shell script, which stops at its first failure.
func (term *Terminal) Command(script string) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = term.Dir
	cmd.Env = term.Env.List()
	return cmd
}

// Run runs a script, and returns its standard output. The script must succeed.
func (term *Terminal) Run(script string) string {
	term.t.Helper()
	var stderr strings.Builder
	cmd := term.Command(script)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		term.t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return string(out)
}

// Repeat runs a script again, as a terminal does: it goes on after a failure.
func (term *Terminal) Repeat(script string) string {
	term.t.Helper()
	return term.Run("set +e\n" + script + "\ntrue")
}

// Install adds a program, which runs a command line with its arguments added.
func (term *Terminal) Install(name, line string) {
	term.t.Helper()
	script := "#!/bin/sh\n" + line + ` "$@"` + "\n"
	if err := os.WriteFile(filepath.Join(term.Env["HOME"], name), []byte(script), 0o700); err != nil {
		term.t.Fatal(err)
	}
}

// StartDev runs a command line that starts `queen dev`, and waits for the end of the banner.
func (term *Terminal) StartDev(line string) *Broker {
	term.t.Helper()
	p := Start(term.t, term.Command("exec env "+strings.TrimSpace(line)))
	if _, err := p.WaitLine("Press Ctrl-C", time.Minute); err != nil {
		term.t.Fatalf("%s: %v", line, err)
	}
	return &Broker{Process: p, URL: term.URL, Dir: filepath.Join(term.Dir, "queen-dev", "data")}
}

// Lake returns the directory of the bucket of `queen dev`.
func (term *Terminal) Lake() string { return filepath.Join(term.Dir, "queen-dev", "lake") }
