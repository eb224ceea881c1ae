package lake

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
)

const previewHead = `{"partition":"a,\"payload\":","offset":7,"transactionId":"t,","ts":"x","payload":`

func TestPreviewKeepsPayloadsAsStored(t *testing.T) {
	const exact = `{"payload":1.10, "n":9007199254740993}`
	long := `"` + strings.Repeat("é", previewLine) + `"`
	object := ""
	for _, payload := range []string{exact, long, `"cut \ud83d"`, "4"} {
		object += previewHead + payload + "}\n"
	}

	got, err := PreviewJSONL(strings.NewReader(object), "none", 3)
	if err != nil || len(got) != 3 {
		t.Fatalf("%d records: %v", len(got), err)
	}
	for i, payload := range []string{exact, long[:previewPayload-1], `"cut \ud83d"`} {
		want := PreviewRecord{
			Partition: `a,"payload":`, Offset: 7, TransactionID: "t,", TS: "x", Payload: payload, Truncated: i == 1,
		}
		if got[i] != want {
			t.Errorf("record %d: got %.200v, want %.200v", i, got[i], want)
		}
	}
}

type endlessReader struct{}

func (endlessReader) Read(p []byte) (int, error) { return len(p), nil }

func TestPreviewStopsOnHostileObjects(t *testing.T) {
	endless := io.MultiReader(strings.NewReader(previewHead), endlessReader{})
	if got, err := PreviewJSONL(endless, "none", 2); err != nil || len(got) != 1 || !got[0].Truncated {
		t.Errorf("an endless line: %d records, %v", len(got), err)
	}

	var wide bytes.Buffer
	z, _ := zstd.NewWriter(&wide, zstd.WithWindowSize(2*previewBlock))
	_, _ = z.Write([]byte(previewHead + "1}\n"))
	z.Flush() // without the flush, zstd would shrink its window to the size of the content
	z.Close()
	if _, err := PreviewJSONL(&wide, "zstd", 1); err == nil {
		t.Error("a large zstd window was allocated")
	}

	footer := append(make([]byte, previewBlock+1), 1, 0, 0x80, 0)
	file := bytes.NewReader([]byte("PAR1" + string(footer) + "PAR1"))
	_, err := PreviewParquet(file, file.Size(), "zstd", 1)
	if err == nil || !strings.Contains(err.Error(), "footer length") {
		t.Errorf("a large footer: %v", err)
	}
}
