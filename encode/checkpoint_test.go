package encode

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/internal/testutil/rounds"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

func encodeCheckpoint(
	t testing.TB, k uint64, end record.Micros, positions ...sinkapi.Position,
) (text string, stored []byte) {
	t.Helper()
	var out bytes.Buffer
	if err := NewRegistry().Checkpoint(&out, k, end, positions); err != nil {
		t.Fatal(err)
	}
	z, err := lake.Decompress(bytes.NewReader(out.Bytes()), "zstd")
	if err != nil {
		t.Fatal(err)
	}
	defer z.Close()
	plain, err := io.ReadAll(z) // fails if the checkpoint has more than one zstd frame
	if err != nil {
		t.Fatal(err)
	}
	return string(plain), out.Bytes()
}

func TestCheckpointHasTheHighestKafkaTimestamp(t *testing.T) {
	got, _ := encodeCheckpoint(t, 1, 2,
		sinkapi.Position{Name: "0", Offset: 12, ID: [16]byte{15: 1}, MaxTime: new(int64(1791010799250))},
		sinkapi.Position{Name: "1", Offset: 1, ID: [16]byte{15: 2}, MaxTime: new(int64(0))})
	want := `{"k":1,"tEnd":2,"positions":[["0",12,"00000000-0000-0000-0000-000000000001",1791010799250],` +
		`["1",1,"00000000-0000-0000-0000-000000000002",0]]}`
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A checkpoint has exactly the text shown in docs/reference/formats.md 7.5. A partition's UUID is
// left out if it is unknown.
func TestCheckpointMatchesDocumentedFormat(t *testing.T) {
	got, _ := encodeCheckpoint(t, 20, 1791010800000000, sinkapi.Position{
		Name: "cust-1", Offset: 12, ID: [16]byte{
			0x5f, 0x0c, 0x11, 0x22, 0x33, 0x44, 0x8a, 0x55, 0x9b, 0x66, 0x77, 0x88, 0x99, 0xaa, 0xbb, 0xcc,
		},
	},
		sinkapi.Position{Name: "a\"\n<ü>", Offset: 1<<63 - 1})
	want := `{"k":20,"tEnd":1791010800000000,"positions":[["cust-1",12,"5f0c1122-3344-8a55-9b66-778899aabbcc"],["a\"\n<ü>",9223372036854775807]]}`
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}

	doc, err := os.ReadFile("../docs/reference/formats.md")
	if err != nil || !strings.Contains(string(doc),
		`{"k":20,"tEnd":1791010800000000,"positions":[["cust-1",12,"5f0c1122-3344-8a55-9b66-778899aabbcc"]`) {
		t.Errorf("docs/reference/formats.md lacks this example: %v", err)
	}

	if got, _ := encodeCheckpoint(t, 1, -1); got != `{"k":1,"tEnd":-1,"positions":[]}` {
		t.Errorf("without a partition: %s", got)
	}
}

// The same positions give the same bytes on any number of cores. A checkpoint of a million
// positions, with UUIDs, takes less than 39 MiB.
func TestCheckpointIsDeterministic(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	positions := make([]sinkapi.Position, rounds.Of(1_000_000, 50_000))
	for i := range positions {
		id := sha256.Sum256(fmt.Append(nil, i))
		positions[i] = sinkapi.Position{
			Name: fmt.Sprintf("customer-%07d", i), Offset: int64(i) * 7, ID: [16]byte(id[:16]),
		}
	}

	sums := map[string]bool{}
	for _, procs := range []int{1, 2, 8} {
		runtime.GOMAXPROCS(procs)
		var out bytes.Buffer
		if err := NewRegistry().Checkpoint(&out, 40, 5, positions); err != nil {
			t.Fatal(err)
		}
		if out.Len() > 39<<20 {
			t.Errorf("%d bytes", out.Len())
		}
		sum := sha256.Sum256(out.Bytes())
		sums[hex.EncodeToString(sum[:])] = true
	}

	if len(sums) != 1 {
		t.Errorf("got %d different outputs, want 1", len(sums))
	}
}

// If a write fails, the checkpoint fails with that error.
func TestCheckpointReturnsWriteErrors(t *testing.T) {
	broken := errors.New("broken")
	positions := make([]sinkapi.Position, 200_000)
	for i := range positions {
		id := sha256.Sum256(fmt.Append(nil, i))
		positions[i] = sinkapi.Position{Name: fmt.Sprint(i), ID: [16]byte(id[:16])}
	}

	for _, after := range []int{0, 1 << 20} {
		n := 0
		w := writerFunc(func(p []byte) (int, error) {
			n += len(p)
			if n > after {
				return 0, broken
			}
			return len(p), nil
		})
		if err := NewRegistry().Checkpoint(w, 1, 1, positions); !errors.Is(err, broken) {
			t.Errorf("after %d bytes: %v", after, err)
		}
	}
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
