package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// The store changes the working directory, so the tests run the command as a process of its own.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "--dev" {
		main()
		return
	}
	os.Exit(m.Run())
}

func devCommand(ctx context.Context, t *testing.T, dir, port, s3Port string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(ctx, self, "--dev", "--port", port, "--s3-port", s3Port)
	cmd.Dir = dir
	return cmd
}

// Each run pushes the sample file with the printed command, and finds the records of all runs so
// far in the lake.
func TestDevCommandsWorkAndDataSurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-C", "../..", "-o", dir+"/bin/queen", "./cmd/queen")
	if text, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	if err := os.CopyFS(filepath.Join(dir, "examples"), os.DirFS("../../examples")); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	const record = `{"order":1,"customer":"ada","status":"new","total":42.00}`
	for run := 1; run <= 2; run++ {
		cmd := devCommand(ctx, t, dir, "0", "0")
		banner := startAndReadBanner(t, cmd)
		paste := func(prefix string) ([]byte, error) {
			line := regexp.MustCompile("(?m)^  " + prefix + ".*").FindString(banner)
			if line == "" {
				t.Fatalf("no command starts with %q:\n%s", prefix, banner)
			}
			shell := exec.CommandContext(ctx, "sh", "-c", line)
			shell.Dir = dir
			shell.Env = []string{}
			return shell.CombinedOutput()
		}
		if text, err := paste("bin/queen push"); err != nil {
			t.Fatalf("run %d: push: %v: %s", run, err, text)
		}
		for {
			text, err := paste("bin/queen lake cat")
			if err == nil && bytes.Count(text, []byte(record)) == run {
				break
			}
			select {
			case <-ctx.Done():
				t.Fatalf("run %d: the lake does not have the record %d times: %v: %s", run, run, err, text)
			case <-time.After(200 * time.Millisecond):
			}
		}
		if err := cmd.Process.Signal(os.Interrupt); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatalf("run %d: after Ctrl-C: %v", run, err)
		}
	}
}

func startAndReadBanner(t *testing.T, cmd *exec.Cmd) string {
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var banner strings.Builder
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		fmt.Fprintln(&banner, lines.Text())
		if strings.Contains(lines.Text(), "Ctrl-C") {
			return banner.String()
		}
	}
	t.Fatalf("it exited: %v\n%s", cmd.Wait(), &banner)
	return ""
}

func TestDevNamesThePortThatIsTaken(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := fmt.Sprint(l.Addr().(*net.TCPAddr).Port)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for advice, ports := range map[string][2]string{"dev PORT=": {taken, "0"}, "dev S3_PORT=": {"0", taken}} {
		text, err := devCommand(ctx, t, t.TempDir(), ports[0], ports[1]).CombinedOutput()
		if err == nil || !bytes.Contains(text, []byte("port "+taken+" is in use")) ||
			!bytes.Contains(text, []byte(advice)) {
			t.Errorf("ports %v: %v: %s", ports, err, text)
		}
	}
}
