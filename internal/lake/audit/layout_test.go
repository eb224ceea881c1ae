package audit

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/stages/record"
)

// parts lists the partitions of the per-partition lake, in order, with their lines in window 1. The
// first name is escaped in its key, and the third is shortened. The second partition was deleted
// and created again during the window.
var parts = []struct{ name, key, first, last, lines string }{
	{"a b", "a%20b-000000000000-000000000001", "0", "1",
		`{"partition":"a b","offset":0,"transactionId":"t0","ts":"2026-10-03T06:10:00.000000Z","payload":1}` + "\n" +
			`{"partition":"a b","offset":1,"transactionId":"t1","ts":"2026-10-03T06:10:00.000000Z","payload":2.50}` +
			"\n"},
	{"b", "b-000000000000-000000000009", "0", "9",
		`{"partition":"b","offset":9,"transactionId":"t9","ts":"2026-10-03T06:11:00.000000Z","payload":null}` + "\n" +
			`{"partition":"b","offset":0,"transactionId":"t0","ts":"2026-10-03T06:12:00.000000Z","payload":""}` + "\n"},
	{strings.Repeat("ж", 21), strings.Repeat("%D0%B6", 16) + "%D0%~918ca55c14a1ae16-999999999999-1000000000000",
		"999999999999", "1000000000000",
		`{"partition":"` + strings.Repeat("ж", 21) +
			`","offset":999999999999,"transactionId":"x","ts":"2026-10-03T06:00:00.000000Z","payload":[]}` + "\n" +
			`{"partition":"` + strings.Repeat("ж", 21) +
			`","offset":1000000000000,"transactionId":"y","ts":"2026-10-03T06:13:00.000000Z","payload":[]}` + "\n"},
}

const (
	stem1     = orders + "hour=06/w-0000000001-1791007200000000-1791009458377855"
	emptyMark = `"layout":"per-partition","objects":[],"records":0,"bytes":0,"partitions":0,"lost":[{"partition":"b","from":1,"to":4}]`
)

// partitioned returns a lake of two windows in the per-partition layout. The second window has no
// objects, and only lists lost records.
func partitioned(t testing.TB) memStore {
	m := memStore{}
	var entries []string
	size := 0
	for _, p := range parts {
		key := stem1 + "-p-" + p.key + ".jsonl.zst"
		m[key] = packZstd(t, p.lines)
		size += len(m[key])
		entries = append(entries,
			fmt.Sprintf(
				`{"key":"%s","bytes":%d,"records":2,"sha256":"%x","partition":"%s","firstOffset":%s,"lastOffset":%s}`,
				key, len(m[key]), sha256.Sum256(m[key]), p.name, p.first, p.last))
	}

	head := `{"sink":"default","tenant":"` + tenant +
		`","queue":"orders","k":%d,"tStart":%s,"tEnd":%s,"format":"jsonl","compression":"zstd",`
	tail := `,"writer":"queen-s3/2.0.0 jsonl+zstd","committedAt":"2026-10-03T06:37:44.741000Z"}`
	m[manifestDir+"0000000001.json"] = fmt.Appendf(nil,
		head+`"layout":"per-partition","objects":[%s],"records":6,"bytes":%d,"partitions":3,"minTs":1791007200000000,"maxTs":1791007980000000,"lost":[]`+tail,
		1, "1791007200000000", "1791009458377855", strings.Join(entries, ","), size)
	m[manifestDir+"0000000002.json"] = fmt.Appendf(nil, head+emptyMark+tail, 2, "1791009458377855", "1791009500000000")
	return m
}

func TestPartitionedLake(t *testing.T) {
	for name, store := range stores(t, partitioned(t)) {
		s, problems := verify(t, store, Options{})
		if len(problems) > 0 || s.Windows != 2 || s.Objects != 3 || s.Records != 6 || s.Lost != 4 {
			t.Errorf("%s: %v\n%s", name, s, strings.Join(problems, "\n"))
		}
	}
	var out, list strings.Builder
	if s, err := lake.Cat(t.Context(), partitioned(t), allQueues, lake.Filter{}, &out); err != nil ||
		s.Records != 6 || out.String() != parts[0].lines+parts[1].lines+parts[2].lines {
		t.Errorf("%v %v\n%s", s, err, out.String())
	}
	if s, err := printList(t.Context(), partitioned(t), allQueues, &list); err != nil ||
		s.Objects != 3 ||
		s.Windows != 2 || strings.Count(list.String(), "\n") != 5 {
		t.Errorf("%v %v\n%s", s, err, list.String())
	}
}

// Verify reports each kind of corruption that is specific to the per-partition layout.
func TestPerPartitionCorruptionIsReported(t *testing.T) {
	const metaKey = manifestDir + "0000000001.json"
	swap := func(from, to string) func(m memStore) {
		return func(m memStore) {
			if !bytes.Contains(m[metaKey], []byte(from)) {
				panic("nothing to corrupt: " + from)
			}
			m[metaKey] = bytes.Replace(m[metaKey], []byte(from), []byte(to), 1)
		}
	}
	rename := func(from, to string) func(m memStore) {
		return func(m memStore) {
			key := stem1 + "-p-" + from + ".jsonl.zst"
			m[stem1+"-p-"+to+".jsonl.zst"] = m[key]
			delete(m, key)
			swap(key, stem1+"-p-"+to+".jsonl.zst")(m)
		}
	}

	for name, c := range map[string]struct {
		do   func(m memStore)
		want string
	}{
		"object more": {func(m memStore) { m[stem1+"-p-c-000000000000-000000000000.jsonl.zst"] = nil },
			"is not listed in any manifest"},
		"extra merged object": {func(m memStore) { m[stem1+".jsonl.zst"] = nil }, "is not listed in any manifest"},
		"stale range": {func(m memStore) { m[stem1+"-p-b-000000000004-000000000009.jsonl.zst"] = nil },
			"is not listed in any manifest"},
		"other partition": {swap(`"partition":"b"`, `"partition":"c"`),
			`line 1 has partition "b", but its object is for partition "c"`},
		"first offset": {swap(`"firstOffset":0,"lastOffset":9`, `"firstOffset":1,"lastOffset":9`),
			"has offsets from 0 to 9, its manifest says 1 to 9"},
		"last offset": {swap(`"firstOffset":0,"lastOffset":9`, `"firstOffset":0,"lastOffset":8`),
			"has offsets from 0 to 9, its manifest says 0 to 8"},
		"offsets backwards": {swap(`"firstOffset":0,"lastOffset":9`, `"firstOffset":9,"lastOffset":0`),
			"object 1 has offsets 9 to 0"},
		"key of other offsets": {rename(parts[1].key, "b-000000000000-000000000010"),
			"is not the key of window 1, which is " + stem1 + "-p-" + parts[1].key},
		"key of other partition": {rename(parts[1].key, "c-000000000000-000000000009"), "is not the key of window 1"},
		"key not cut": {rename(parts[2].key, strings.Repeat("%D0%B6", 21)+"-999999999999-1000000000000"),
			"is not the key of window 1"},
		"key of other hash": {rename(parts[2].key, strings.Replace(parts[2].key, "~9", "~8", 1)),
			"is not the key of window 1"},
		"short offset in key": {rename(parts[1].key, "b-0-9"), "is not a key of a lake"},
		"no partition": {swap(`,"partition":"b","firstOffset":0,"lastOffset":9`, ""),
			"object 1 does not name its partition"},
		"half a partition": {swap(`"firstOffset":0,"lastOffset":9`, `"firstOffset":0`),
			"is not a manifest: object 1"},
		"other order of fields": {swap(`"firstOffset":0,"lastOffset":9`, `"lastOffset":9,"firstOffset":0`),
			"is not in canonical manifest form"},
		"layout says merged": {swap("per-partition", "merged"), "a merged window has one"},
		"partitions":         {swap(`"partitions":3`, `"partitions":2`), "has 3 partitions, its manifest says 2"},
		"minTs": {swap(`"minTs":1791007200000000`, `"minTs":1791007200000001`),
			"which differ from its manifest's minTs and maxTs"},
		"objects in other order": {func(m memStore) { swapEntries(m, metaKey) },
			`object 1 of partition "a b" comes after that of "b"`},
		"record in another": {func(m memStore) {
			m[stem1+"-p-"+parts[0].key+".jsonl.zst"] = packZstd(t, parts[0].lines+parts[1].lines)
		}, `has partition "b", but its object is for partition "a b"`},
		"offset twice in windows": {swap(`"lost":[]`, `"lost":[{"partition":"b","from":4,"to":1}]`),
			"lost range 4 to 1"},
	} {
		t.Run(name, func(t *testing.T) {
			m := partitioned(t)
			c.do(m)
			_, problems := verify(t, m, Options{})
			if !strings.Contains(strings.Join(problems, "\n"), c.want) {
				t.Errorf("want a problem with %q, got\n%s", c.want, strings.Join(problems, "\n"))
			}
		})
	}
}

// twoPartitionLake returns a lake of three windows. Each window has one record in partition a and
// one in partition b. keys maps a name such as "1a" (window 1, partition a) to the key of that data
// object.
func twoPartitionLake(t *testing.T) (m memStore, keys map[string]string) {
	m, keys = memStore{}, map[string]string{}
	for offset := range int64(3) {
		start := record.Micros(1791007200000000 + offset)
		window := lake.Manifest{
			Sink: "default", Tenant: tenant, Queue: "orders", K: uint64(offset + 1), Start: start, End: start + 1,
			Format: "jsonl", Compression: "zstd", Layout: "per-partition", Records: 2, Partitions: 2,
			MinTS: &start, MaxTS: &start, Writer: "queen-s3/2.0.0 jsonl+zstd", CommittedAt: lake.FormatTime(start),
		}

		for _, partition := range []string{"a", "b"} {
			data := packZstd(t, string(appendLine(nil,
				lake.Row{Partition: partition, Offset: offset, TxID: "t", TS: start, Payload: []byte("1")})))
			o := lake.DataObject{
				Bytes: int64(len(data)), Records: 1, SHA256: fmt.Sprintf("%x", sha256.Sum256(data)),
				Partition: &partition, First: &offset, Last: &offset,
			}
			o.Key = window.ObjectKey("queen", o, lake.Key{Hour: true})

			m[o.Key] = data
			keys[fmt.Sprint(window.K, partition)] = o.Key
			window.Objects = append(window.Objects, o)
			window.Bytes += o.Bytes
		}
		m[fmt.Sprintf("%s%010d.json", manifestDir, window.K)] = encodeManifest(window)
	}
	return m, keys
}

func TestOnlyTheOldestWindowMayBePartlyExpired(t *testing.T) {
	for deleted, want := range map[string]int64{
		"": 6, "1a": 4, "1b": 4, "1a 1b 2b": 2, "2a": hole, "3b": hole, "1a 3a": hole, "1a 2a 2b": hole,
	} {
		m, keys := twoPartitionLake(t)
		for name := range strings.FieldsSeq(deleted) {
			delete(m, keys[name])
		}
		requireRecords(t, m, "without "+deleted, want)
	}
}

// swapEntries swaps the first two objects of a manifest.
func swapEntries(m memStore, metaKey string) {
	text := string(m[metaKey])
	begin := strings.Index(text, `"objects":[`) + len(`"objects":[`)
	entries := strings.SplitAfterN(text[begin:], "},", 3)
	m[metaKey] = []byte(text[:begin] + entries[1] + entries[0] + entries[2])
}
