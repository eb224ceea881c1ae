package history

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"testing"

	"queen/stages/record"
)

// The history as a whole is tested in internal/node, with a real broker and sink.

func payloadOf(partition string, offset int64, size int) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%s%d", partition, offset), size*int(offset%7))
}

func TestTableFindsEveryRow(t *testing.T) {
	const rows = 40
	for _, size := range []int{0, 10, 5000} { // in memory, and in files with many or few rows in a block
		dir := t.TempDir()
		var reserved int64
		w := tableWriter{dir: dir, reserve: func(bytes int64) error { reserved += bytes; return nil }}
		var err error
		for _, partition := range []string{"1", "10", "b"} {
			for offset := range int64(rows) {
				payload := payloadOf(partition, offset, size)
				err = errors.Join(err, w.add(partition, offset, record.Micros(offset), "t", payload))
			}
		}
		table, err := w.finish(err)
		if err != nil {
			t.Fatal(err)
		}
		if files, _ := os.ReadDir(dir); len(files) > 0 || (table.size > maxInMemory && reserved != table.size) {
			t.Errorf("%d bytes are reserved for %d, and the directory has %v", reserved, table.size, files)
		}

		for partition, end := range map[string]int64{"": 0, "1": rows, "10": rows, "a": 0, "b": rows, "c": 0} {
			for from := range int64(rows + 1) {
				s, want := table.find(partition, func(r row) bool { return r.offset >= from }), from
				for ; s.scan(); want++ {
					if r := s.record(); r.Offset != want || !bytes.Equal(r.Payload, payloadOf(partition, want, size)) {
						t.Fatalf("partition %q from %d: got offset %d, want %d", partition, from, r.Offset, want)
					}
				}
				if s.err != nil || want != max(from, end) {
					t.Fatalf("partition %q from %d ends at %d: %v", partition, from, want, s.err)
				}
			}
		}

		table.close()
		s := table.find("b", func(row) bool { return true })
		if table.size > maxInMemory && (s.scan() || !errors.Is(s.err, os.ErrClosed)) {
			t.Errorf("a closed table gives %v", s.err)
		}
	}
}
