package terminal

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestPageFollowsTheTerminalAndTheEnvironment(t *testing.T) {
	pty, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip("no pseudo-terminal:", err)
	}
	defer pty.Close()
	if err := unix.IoctlSetWinsize(int(pty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Col: 20}); err != nil {
		t.Fatal(err)
	}

	const plain = "every record is in\nthe lake"
	const green = "\x1b[1;32m" + plain + "\x1b[0m"
	for variable, want := range map[string]string{
		"TERM=xterm": green, "NO_COLOR=": green, "TERM=dumb": plain, "NO_COLOR=1": plain,
	} {
		p := NewPage(pty, []string{variable})
		p.Line(Green, "", "every record is in the lake")
		expectPage(t, p, want)
	}
}
