package lake

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"queen/stages/record"
)

// frameScanner finds the exact end of a zstd frame, for any kind of block and any size of the
// writes.
func TestFrameScannerFindsEndOfFrame(t *testing.T) {
	random := make([]byte, 400_000)
	for i, x := 0, uint32(1); i < len(random); i++ {
		x = x*1664525 + 1013904223
		random[i] = byte(x >> 24)
	}

	for _, text := range []string{
		"", "a", lines1, strings.Repeat("a", 1_000_000), string(random), strings.Repeat(lines1, 10_000),
	} {
		packed := packZstd(t, text)
		for _, step := range []int{1, 7, 1 << 20} {
			var f frameScanner
			for rest := packed; len(rest) > 0; rest = rest[min(step, len(rest)):] {
				_, _ = f.Write(rest[:min(step, len(rest))])
			}
			if !f.done || f.trailing != 0 {
				t.Errorf("%d bytes of text in steps of %d: done %v, %d trailing bytes",
					len(text), step, f.done, f.trailing)
			}

			_, _ = f.Write([]byte("xy"))
			if f.trailing != 2 {
				t.Errorf("%d trailing bytes, want 2", f.trailing)
			}
		}
	}
}

// FuzzLine checks that each record has only one valid line. If ParseLine accepts a line, writing
// the parsed values must give the same line.
func FuzzLine(f *testing.F) {
	for line := range strings.SplitSeq(lines1+lines2+lines3, "\n") {
		f.Add([]byte(line))
	}

	f.Fuzz(func(t *testing.T, line []byte) {
		row, err := ParseLine(line)
		if err != nil {
			return
		}

		again := AppendQuoted([]byte(`{"partition":`), row.Partition)
		again = append(again, `,"offset":`...)
		again = strconv.AppendInt(again, row.Offset, 10)
		again = AppendQuoted(append(again, `,"transactionId":`...), row.TxID)
		again = append(again, `,"ts":"`+FormatTime(row.TS)+`","payload":`...)
		again = append(append(again, row.Payload...), '}')
		if !bytes.Equal(again, line) {
			t.Fatalf("accepted %q, which would be written %q", line, again)
		}
	})
}

// FuzzKey checks that a key has only one valid spelling. If parseKey accepts a key, joining the
// parsed parts must give the same key, apart from leading zeros. The names in the key must survive
// decoding and encoding.
func FuzzKey(f *testing.F) {
	for _, key := range []string{
		"tenant=t/queue=a%2Fb/dt=2026-10-03/hour=06/w-0000000001-1791007200000000-1791010800000000.jsonl.zst",
		"tenant=t/queue=orders/dt=2026-10-03/w-12345678901-0000000000000000-1791010800000000.jsonl",
		"_queen/tenant=t/queue=q/windows/0000000001.json", "_queen/tenant=t/queue=q/resume/0000000001.json",
		"tenant=t/queue=q/dt=2026-10-03/w-0000000001-1791007200000000-1791010800000000-p-a%2Fb-000000000000-000000000003.jsonl.gz",
		"tenant=t/queue=q/dt=2026-10-03/w-0000000001-1791007200000000-1791010800000000-p-%D~0123456789abcdef-000000000000-000000000003.jsonl",
		"_queen/tenant=t/queue=q/checkpoint/0000000001.json.zst", "tenant=../queue=../x",
		"tenant=t/queue=%2f/dt=2026-10-03/w-1-2-3.jsonl.gz",
	} {
		f.Add("queen/", key)
	}

	f.Fuzz(func(t *testing.T, prefix, rest string) {
		p := parseKey(prefix, prefix+rest)
		if p.kind == unknownKey {
			return
		}

		for _, text := range []string{p.tenant, p.queue} {
			if record.EscapeName(unescapeName(text)) != text {
				t.Fatalf("%q has the name %q, which would be written %q",
					rest, text, record.EscapeName(unescapeName(text)))
			}
		}

		owner := "tenant=" + p.tenant + "/queue=" + p.queue + "/"
		begin, end := "_queen/"+owner, ""
		switch p.kind {
		case dataKey:
			begin = owner + "dt=" + strings.Replace(p.Day, "/", "/hour=", 1) + "/w-"
			end = fmt.Sprintf("%d-%016d-%016d.%s", p.K, p.start, p.End, p.ext)
			if p.part != "" {
				end = fmt.Sprintf("%d-%016d-%016d-p-%s.%s", p.K, p.start, p.End, p.part, p.ext)
			}
		case manifestKey:
			begin, end = begin+"windows/", fmt.Sprintf("%d.json", p.K)
		case checkpointKey:
			begin, end = begin+"checkpoint/", fmt.Sprintf("%d.json.zst", p.K)
		case resumeKey:
			begin, end = begin+"resume/", fmt.Sprintf("%d.json", p.K)
		}

		middle, ok := strings.CutPrefix(rest, begin)
		middle, also := strings.CutSuffix(middle, end)
		if !ok || !also || strings.Trim(middle, "0") != "" {
			t.Fatalf("%q is read as %+v: %q, digits, %q", rest, p, begin, end)
		}
	})
}
