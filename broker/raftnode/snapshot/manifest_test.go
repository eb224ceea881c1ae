package snapshot

import (
	"bytes"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"queen/internal/base/durable"
	"queen/stages/record"
)

func exampleManifest() *Manifest {
	return &Manifest{
		ClusterID:    [16]byte([]byte("0123456789abcdef")),
		Applied:      4711,
		Term:         3,
		MembersIndex: 1,
		Members:      []byte{0x81, 0xa7},
		Files: []File{
			{Path: "FORMAT", Length: 51, HasChecksum: true, Checksum: 0xabc},
			{Path: "segments/0000000000000001-00000001.idx", Length: 136},
			{Path: "segments/0000000000000001-00000001.seg", Length: 67108990},
			{Path: "state/000008.sst", Length: 12345},
			{Path: "state/MANIFEST-000009", Length: 0, HasChecksum: true},
		},
	}
}

// exampleText is an example of docs/internals/formats.md section 6.2.
const exampleText = `queen snapshot 10
seed 30313233343536373839616263646566
applied 4711
term 3
members 1 81a7
file 51 00000abc FORMAT
file 136 - segments/0000000000000001-00000001.idx
file 67108990 - segments/0000000000000001-00000001.seg
file 12345 - state/000008.sst
file 0 00000000 state/MANIFEST-000009
end cd9ef218
`

func TestManifestMatchesDocumentedFormat(t *testing.T) {
	if got := string(exampleManifest().Encode()); got != exampleText {
		t.Errorf("encodes to\n%s\nwant\n%s", got, exampleText)
	}
	m, err := Decode([]byte(exampleText))
	if err != nil || m.Applied != 4711 || m.Term != 3 || len(m.Files) != 5 || m.Files[2].Length != 67108990 ||
		m.Files[0].Checksum != 0xabc {
		t.Errorf("%+v, %v", m, err)
	}
}

// TestCorruptManifestIsRejected checks that a manifest is rejected if it is truncated or has a
// flipped bit.
func TestCorruptManifestIsRejected(t *testing.T) {
	for i := range exampleText {
		if _, err := Decode([]byte(exampleText[:i])); err == nil {
			t.Errorf("input truncated to %d bytes was accepted", i)
		}
		for bit := range 8 {
			text := []byte(exampleText)
			text[i] ^= 1 << bit
			if _, err := Decode(text); err == nil {
				t.Errorf("bit %d of byte %d: accepted", bit, i)
			}
		}
	}
	_, err := Decode([]byte(strings.Replace(exampleText, "snapshot 10", "snapshot 11", 1)))
	if err == nil || !strings.Contains(err.Error(), `unsupported version "queen snapshot 11"`) {
		t.Errorf("another version: %v", err)
	}
}

// FuzzManifest corrects the checksum of each input, and then decodes the input. Any manifest that
// decodes must encode back to the same bytes.
func FuzzManifest(f *testing.F) {
	f.Add([]byte(exampleText))
	f.Add([]byte("queen snapshot 4\nseed \napplied -1\nterm 1\nmembers 1 \nfile 1 - ../x\n"))

	f.Fuzz(func(t *testing.T, text []byte) {
		if i := bytes.LastIndex(text, []byte("end ")); i >= 0 {
			text = append(bytes.Clone(text[:i]), trailer(text[:i])...)
		}
		m, err := Decode(text)
		if err != nil {
			return
		}

		version, _, _ := strings.Cut(string(text), "\n")
		if !bytes.Equal(m.encode(version), text) {
			t.Errorf("accepted, and encodes to %q, was %q", m.Encode(), text)
		}
		for _, file := range m.Files {
			if strings.Contains("/"+file.Path+"/", "/../") || strings.HasPrefix(file.Path, "/") {
				t.Errorf("accepted a path that escapes the directory: %q", file.Path)
			}
		}
	})
}

// TestPinnedBytesCountsUnsharedFiles checks the size of the files that only the snapshot still
// holds, because the state has rewritten or removed them.
func TestPinnedBytesCountsUnsharedFiles(t *testing.T) {
	disk := vfs.NewMem()
	want, gone := int64(12345+136+67108990), true
	check := func(what string) {
		n, err := exampleManifest().PinnedBytes(disk, "/state", func(queue record.QueueID, seg uint32) bool {
			return gone && queue == 1 && seg == 1
		})
		if n != want || err != nil {
			t.Errorf("%s: %d, %v, want %d", what, n, err, want)
		}
	}

	check("no directory")
	if err := disk.MkdirAll("/state", 0o755); err != nil {
		t.Fatal(err)
	}
	for name, length := range map[string]int64{"other.sst": 0, "000008.sst": 12345} {
		if err := durable.WriteFile(disk, "/state", name, []byte("x")); err != nil {
			t.Fatal(err)
		}
		want -= length
		check("with " + name)
	}

	want, gone = 0, false
	check("with the segment")
}
