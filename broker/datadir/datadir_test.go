package datadir

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/testutil/crashdisk"
)

var testClusterID = []byte("0123456789abcdef")

func TestFormatIsCreatedOnce(t *testing.T) {
	disk := vfs.NewMem()
	if err := Create(disk, "/data/q"); err != nil {
		t.Fatal(err)
	}
	created, err := LoadOrCreateClusterID(disk, "/data/q", bytes.NewReader(testClusterID), false)
	if err != nil || !bytes.Equal(created[:], testClusterID) {
		t.Fatalf("created %x, %v", created, err)
	}
	text, err := ReadSmallFile(disk, "/data/q/FORMAT")
	if want := "queen data 14\nseed 30313233343536373839616263646566\n"; err != nil || text != want {
		t.Errorf("FORMAT is %q, %v, want %q", text, err, want)
	}
	again, err := LoadOrCreateClusterID(disk, "/data/q", strings.NewReader("another seed 123"), false)
	if err != nil || again != created {
		t.Errorf("read %x, %v, want %x", again, err, created)
	}
}

func TestFormatSurvivesPowerLoss(t *testing.T) {
	disk := crashdisk.New()
	if err := Create(disk, "/data"); err != nil {
		t.Fatal(err)
	}
	created, err := LoadOrCreateClusterID(disk, "/data", bytes.NewReader(testClusterID), false)
	if err != nil {
		t.Fatal(err)
	}
	after := disk.CrashClone(vfs.CrashCloneCfg{})
	got, err := LoadOrCreateClusterID(after, "/data", strings.NewReader(""), false)
	if err != nil || got != created {
		t.Errorf("after the crash: %x, %v, want %x", got, err, created)
	}
}

func TestInvalidFormatIsRejected(t *testing.T) {
	tests := []struct{ name, text, want string }{
		{"newer", "queen data 15\nseed 30313233343536373839616263646566\n",
			`data directory /d has unsupported format "queen data 15" (supported: "queen data 14")`},
		{"empty", "", `data directory /d has unsupported format ""`},
		{"no cluster ID", "queen data 14\n", "FORMAT is corrupt"},
		{"short cluster ID", "queen data 14\nseed 3031\n", "FORMAT is corrupt"},
		{"long cluster ID", "queen data 14\nseed 3031323334353637383961626364656667\n", "FORMAT is corrupt"},
		{"not hex", "queen data 14\nseed zz313233343536373839616263646566\n", "FORMAT is corrupt"},
		{"more lines", "queen data 14\nseed 30313233343536373839616263646566\nx\n", "FORMAT is corrupt"},
	}

	for _, tt := range tests {
		disk := vfs.NewMem()
		if err := disk.MkdirAll("/d", 0o755); err != nil {
			t.Fatal(err)
		}
		writeFile(t, disk, "/d/FORMAT", tt.text)
		if _, err := LoadOrCreateClusterID(disk, "/d", bytes.NewReader(testClusterID), false); err == nil ||
			!strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}

	disk := vfs.NewMem()
	if err := Create(disk, "/d"); err != nil {
		t.Fatal(err)
	}
	if err := CreateSubdirs(disk, "/d", [16]byte(testClusterID)); err != nil {
		t.Fatal(err)
	}

	writeFile(t, disk, "/d/raft/meta", "x")
	if _, err := LoadOrCreateClusterID(disk, "/d", bytes.NewReader(testClusterID), false); err == nil ||
		!strings.Contains(err.Error(), "contains raft but no FORMAT") {
		t.Errorf("directory without FORMAT: %v", err)
	}
}

func writeFile(t *testing.T, disk vfs.FS, name, text string) {
	t.Helper()
	f, err := disk.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestDataDirLockIsExclusive(t *testing.T) {
	dir := t.TempDir()
	first, err := AcquireLock(dir)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := AcquireLock(dir); err == nil || !strings.Contains(err.Error(), dir) ||
		!strings.Contains(err.Error(), "in use by another process") {
		t.Errorf("second lock: %v", err)
	}

	if err := first.Release(); err != nil {
		t.Fatal(err)
	}
	again, err := AcquireLock(dir)
	if err != nil {
		t.Fatalf("after the release: %v", err)
	}
	if err := again.Release(); err != nil {
		t.Error(err)
	}

	if info, err := os.Stat(filepath.Join(dir, "LOCK")); err != nil || info.Size() != 0 {
		t.Errorf("LOCK: %v, %v", info, err)
	}
}

func TestDirectoryOneLevelFromTheDataIsRejected(t *testing.T) {
	for data, wrong := range map[string]string{"/queen": "/queen/raft", "/queen/raft": "/queen"} {
		disk := vfs.NewMem()
		must(t, Create(disk, data))
		clusterID, err := LoadOrCreateClusterID(disk, data, bytes.NewReader(testClusterID), false)
		must(t, err)
		must(t, CreateSubdirs(disk, data, clusterID))
		must(t, CheckFormat(disk, data))
		must(t, CheckFormat(disk, data+"/other"))
		if err := CheckFormat(disk, wrong); err == nil || !strings.Contains(err.Error(), "QUEEN_RAFT_DIR="+data+",") {
			t.Errorf("with the data in %s, %s gives %v", data, wrong, err)
		}
	}
}

func TestRestoreIgnoresTheBallast(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, BallastFile), nil, 0o600))
	must(t, CheckEmpty(dir))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
