package chaos

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"queen/test/harness"
)

// workVar names the variable that passes the work directory to the inner test (see
// runInNamespaces). The variable is not set in the outer test.
const workVar = "CHAOS_WORK"

// runInNamespaces runs this test again, in new network, mount and PID namespaces. That inner test
// is process 1 in its namespace. So no matter how the inner test ends, the kernel kills all its
// children and removes its interfaces and mounts. The outer test creates and removes the work
// directory.
func runInNamespaces(t *testing.T, limit time.Duration) {
	if os.Geteuid() != 0 {
		t.Fatal("the suite makes network namespaces and mounts: run it as root")
	}

	work := t.TempDir()
	if _, err := harness.BuildInto(work, "-tags", "chaosclock"); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	runtime.LockOSThread() // Pdeathsig fires when the thread that started the child exits
	defer runtime.UnlockOSThread()
	cmd := exec.Command(self, "-test.run", "^"+t.Name()+"$", "-test.v", "-test.timeout", limit.String())
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	for _, kv := range os.Environ() {
		if !strings.Contains(strings.ToLower(kv), "_proxy=") { // the inner network cannot reach an HTTP proxy
			cmd.Env = append(cmd.Env, kv)
		}
	}
	cmd.Env = append(cmd.Env, workVar+"="+work, harness.BinDirVar+"="+work)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Pdeathsig: syscall.SIGKILL, Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID,
	}

	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	defer signal.Stop(signals)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	select {
	case err := <-done:
		if err != nil {
			t.Errorf("the run inside: %v", err)
		}
	case sig := <-signals:
		if err := cmd.Process.Kill(); err != nil {
			t.Error(err)
		}
		<-done //nolint:errcheck // the process was killed
		t.Errorf("ended by signal: %v", sig)
	}
}

// setUpMounts makes the mounts of the inner process, which are invisible outside.
func setUpMounts(t *testing.T) (work string) {
	t.Helper()
	work = os.Getenv(workVar)
	for _, m := range []struct {
		source, target, kind string
		flags                uintptr
	}{
		{"none", "/", "", syscall.MS_REC | syscall.MS_PRIVATE},
		{"proc", "/proc", "proc", 0},
		{"run", "/run", "tmpfs", 0}, // ip netns keeps its names here
	} {
		if err := syscall.Mount(m.source, m.target, m.kind, m.flags, ""); err != nil {
			t.Fatalf("mount %s: %v", m.target, err)
		}
	}
	return work
}

// disk is a small file system for one node, with an adjustable size.
type disk struct{ dir string }

// diskCapacity is the size of a node's disk. It is enough for more than half an hour of load. The
// disk is a tmpfs, so only the data that is written takes memory.
const diskCapacity = 6 << 30

func newDisk(t testing.TB, dir string) *disk {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("disk", dir, "tmpfs", 0, fmt.Sprintf("size=%d", diskCapacity)); err != nil {
		t.Fatalf("mount %s: %v", dir, err)
	}
	return &disk{dir}
}

// fill shrinks the disk until the free space is only left bytes.
func (d *disk) fill(left int64) error {
	var st syscall.Statfs_t
	if err := syscall.Statfs(d.dir, &st); err != nil {
		return err
	}
	return d.resize(int64(st.Blocks-st.Bfree)*st.Bsize + left)
}

func (d *disk) free() error { return d.resize(diskCapacity) }

func (d *disk) resize(size int64) error {
	if err := syscall.Mount("disk", d.dir, "tmpfs", syscall.MS_REMOUNT, fmt.Sprintf("size=%d", size)); err != nil {
		return fmt.Errorf("resize %s to %d: %w", filepath.Base(d.dir), size, err)
	}
	return nil
}
