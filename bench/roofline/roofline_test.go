package roofline

import (
	"encoding/binary"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"queen/bench/discard"
	"queen/bench/fill"
	"queen/encode"
	"queen/internal/record"
	"queen/upload"
	"queen/upload/s3client"
)

// The records of a directory are loaded as they are in the log, and pass through the stages as one
// window each.
func TestLoadAndSend(t *testing.T) {
	dir := t.TempDir()
	shape := fill.Spec{Dir: dir, Records: 2500, Append: 10, Partitions: 7, Payload: 300}
	if err := fill.Make(t.Context(), shape); err != nil {
		t.Fatal(err)
	}
	f, err := encode.Lookup("jsonl", "zstd")
	if err != nil {
		t.Fatal(err)
	}
	m := &upload.Manifest{
		Tenant: record.DefaultTenant, Queue: fill.Queue, K: 1, Start: 1, End: 1 << 60, Records: shape.Records,
		Layout: "merged",
	}
	windows, err := Load(t.Context(), dir, []*upload.Manifest{m})
	if err != nil {
		t.Fatal(err)
	}
	w := windows[0]
	if len(w.appends) != 250 || len(w.list.Partitions) != 7 || w.list.Records != 2500 {
		t.Fatalf("%d appends of %d partitions, %d records", len(w.appends), len(w.list.Partitions), w.list.Records)
	}
	records := 0
	err = w.read(t.Context(), w.appends, func(_ int, b record.Body) error {
		for r, err := range b.Records() {
			if err != nil || len(r.Payload) != 300 || len(r.TxID) != 36 {
				t.Fatalf("%v %d %d", err, len(r.Payload), len(r.TxID))
			}
			records++
		}
		return nil
	})
	if err != nil || records != 2500 {
		t.Errorf("%d records, %v", records, err)
	}
	send(t, windows, m, f)
	checkEncoderOnly(t, windows)
	if err := w.free(); err != nil {
		t.Error(err)
	}
}

func send(t *testing.T, windows []*Window, m *upload.Manifest, f encode.Format) {
	t.Helper()
	server := httptest.NewServer(&discard.Server{})
	defer server.Close()
	s := Settings{Format: "jsonl", Compression: "zstd", Readers: 4, Threshold: 64 << 20, Prefix: "r",
		Client: s3client.Options{
			Endpoint: server.URL, Region: "r", Bucket: "b", AccessKey: "a", SecretKey: "s", PathStyle: true,
		}}
	b, err := Compress(t.Context(), windows, s)
	if err != nil || b.Lines < 2500*336 {
		t.Fatalf("%+v %v", b, err)
	}
	if _, err := Send(t.Context(), windows, s); err == nil {
		t.Error("an object of another size than the manifest's was taken")
	}
	m.Bytes = size(t, windows[0], f)
	if _, err := Send(t.Context(), windows, s); err != nil {
		t.Error(err)
	}
}

func size(t *testing.T, w *Window, f encode.Format) int64 {
	t.Helper()
	n := counter(0)
	if _, err := f.Encode(t.Context(), &n, w.rows(1)); err != nil {
		t.Fatal(err)
	}
	return int64(n)
}

// checkEncoderOnly checks that the encoder writes the same without a bucket, and that the other
// writer gets all records.
func checkEncoderOnly(t *testing.T, windows []*Window) {
	t.Helper()
	f, err := encode.Lookup("parquet", "zstd")
	if err != nil {
		t.Fatal(err)
	}
	a, err := Encode(t.Context(), windows, Settings{Format: "parquet", Compression: "zstd", Readers: 4}, 2)
	if err != nil || a.Records != 2500 || a.Bytes != size(t, windows[0], f) || a.Cost.CPU <= 0 {
		t.Errorf("%+v %v", a, err)
	}
	file := filepath.Join(t.TempDir(), "records")
	if err := Dump(t.Context(), file, windows); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(file)
	const each = 5*8 + len("customer-0") + 36 + 300
	if err != nil || len(text) != 8+2500*each || binary.LittleEndian.Uint64(text) != 2500 ||
		string(text[8+3*8:][:len("customer-0")]) != "customer-0" {
		t.Errorf("%d bytes, %v", len(text), err)
	}
}
