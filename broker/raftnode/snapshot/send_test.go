package snapshot

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
)

// exampleStream creates a small snapshot, and returns its Info and the stream that Send produces.
func exampleStream(t *testing.T) (Info, []byte) {
	t.Helper()
	disk := vfs.NewMem()
	m := &Manifest{
		ClusterID:    [16]byte([]byte("0123456789abcdef")),
		Applied:      4711,
		Term:         3,
		MembersIndex: 1,
		Members:      []byte{0x81},
	}

	for _, f := range []struct {
		path, text string
		summed     bool
	}{
		{"FORMAT", "queen data 3\n", true}, {"segments/a.seg", strings.Repeat("x", 5000), false},
		{"state/000001.sst", "", false}, {"state/MANIFEST-1", "m", true},
	} {
		dir := "/from/" + dirName(4711)
		if subdir, _, in := strings.Cut(f.path, "/"); in {
			dir += "/" + subdir
		}
		if err := disk.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}

		one := File{Path: f.path, Length: int64(len(f.text)), HasChecksum: f.summed}
		if f.summed {
			one.Checksum = checksum([]byte(f.text))
		}
		m.Files = append(m.Files, one)
		if err := durable.WriteFile(disk, dir, f.path[strings.LastIndex(f.path, "/")+1:],
			[]byte(f.text+"and what was appended since")); err != nil {
			t.Fatal(err)
		}
	}

	found := Info{Dir: "/from/" + dirName(4711), Name: dirName(4711), Index: 4711, Manifest: m}
	r, err := Send(disk, found, acceptAll)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	if err != nil || int64(len(text)) != StreamSize(m) {
		t.Fatalf("%d bytes, %v, StreamSize says %d", len(text), err, StreamSize(m))
	}
	return found, text
}

func acceptAll(File) error { return nil }

// chunkReader returns at most size bytes per call.
type chunkReader struct {
	r    io.Reader
	size int
}

func (c chunkReader) Read(b []byte) (int, error) { return c.r.Read(b[:min(len(b), c.size)]) }

func receive(t *testing.T, disk vfs.FS, text []byte, chunkSize int) error {
	t.Helper()
	_, err := Import(disk, "/to/snapshots", chunkReader{r: bytes.NewReader(text), size: chunkSize})
	return err
}

// TestSendAndReceive checks that the received snapshot equals the sent snapshot and passes the
// checks of Find. The stream may arrive in pieces of any size.
func TestSendAndReceive(t *testing.T) {
	_, text := exampleStream(t)
	for _, chunkSize := range []int{1, 3, 100, 1 << 20} {
		disk := vfs.NewMem()
		if err := receive(t, disk, text, chunkSize); err != nil {
			t.Fatal(err)
		}
		found, err := Find(disk, "/to/snapshots", [16]byte([]byte("0123456789abcdef")))
		if err != nil || len(found) != 1 || found[0].Err != nil {
			t.Fatalf("%+v, %v", found, err)
		}

		r, err := Send(disk, found[0], acceptAll)
		if err != nil {
			t.Fatal(err)
		}
		again, err := io.ReadAll(r)
		if err != nil || !bytes.Equal(again, text) {
			t.Errorf("received snapshot yields a different stream: %v", err)
		}
	}
}

// TestCorruptStreamIsRejected checks that a stream that is truncated or has a flipped bit adds no
// snapshot, and leaves the existing snapshot intact.
func TestCorruptStreamIsRejected(t *testing.T) {
	_, text := exampleStream(t)
	disk := vfs.NewMem()
	if err := receive(t, disk, text, 1<<20); err != nil {
		t.Fatal(err)
	}

	step := max(1, len(text)/300)
	for i := 0; i < len(text); i += step {
		if receive(t, disk, text[:i], 1<<20) == nil {
			t.Errorf("input truncated to %d bytes was accepted", i)
		}
		bad := bytes.Clone(text)
		bad[i] ^= 1 << (i % 8)
		if receive(t, disk, bad, 1<<20) == nil {
			t.Errorf("bit flip in byte %d was accepted", i)
		}
	}

	if receive(t, disk, append(bytes.Clone(text), 0), 1<<20) == nil {
		t.Error("trailing byte was accepted")
	}
	found, err := Find(disk, "/to/snapshots", [16]byte{})
	if err != nil || len(found) != 1 || found[0].Err != nil {
		t.Errorf("existing snapshot: %+v, %v", found, err)
	}
}
