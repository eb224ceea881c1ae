package sink

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"queen/commit"
	"queen/encode"
	"queen/internal/testutil/decodetest"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// checkExactlyOnce is the audit at the end of the invariant tests. It reads the bucket by its keys,
// as any reader of the lake does, and checks:
//
//   - the objects hold every pushed record exactly once, byte for byte, and nothing else;
//   - every manifest gives the hashes of the objects under its keys, and every object is in a
//     manifest;
//   - the commit pointer names a manifest that exists, and every earlier window has a manifest;
//   - no data object and no manifest was ever sent twice with different bytes.
//
// Call it when all pushed records should be committed. Retention must not have removed any.
func (w *fixture) checkExactlyOnce(queue string) {
	w.t.Helper()
	w.report(append(w.contentProblems(queue), w.uploadProblems()...))
}

// contentProblems runs all checks of the audit except the last.
func (w *fixture) contentProblems(queue string) []string {
	keys := w.s3.Keys()
	return slices.Concat(w.recordProblems(queue, keys), w.manifestProblems(queue, keys), w.pointerProblems(queue))
}

func (w *fixture) report(problems []string) {
	w.t.Helper()
	for _, fault := range problems {
		w.t.Error(fault)
	}
}

// firstFew shortens a long list of problems.
func firstFew(problems []string, what string) []string {
	slices.Sort(problems)
	if n := len(problems); n > 3 {
		return append(problems[:3:3], fmt.Sprintf("and %d more %s", n-3, what))
	}
	return problems
}

// pointerProblems reports each committed window that has no manifest.
func (w *fixture) pointerProblems(queue string) []string {
	entry := w.broker.kv.Get(commit.NewKeys("default", record.EscapeName(queue)).Committed())
	if entry.Version == 0 {
		return nil
	}
	p, err := sinkapi.ParsePointer(entry.Value)
	if err != nil {
		return []string{err.Error()}
	}

	var problems []string
	if _, ok := w.s3.Object(p.Manifest); !ok {
		problems = append(problems, fmt.Sprintf("window %d is committed and its manifest %s is not in the bucket",
			p.K, p.Manifest))
	}

	have := strings.Join(w.s3.Keys(), "\n")
	for k := uint64(1); k < p.K; k++ {
		if !strings.Contains(have, fmt.Sprintf("/queue=%s/windows/%010d.json", record.EscapeName(queue), k)) {
			problems = append(problems, fmt.Sprintf("the pointer is at window %d and window %d has no manifest",
				p.K, k))
		}
	}
	return firstFew(problems, "windows")
}

// manifestProblems returns manifests whose hashes do not match their objects, and objects that are
// in no manifest.
func (w *fixture) manifestProblems(queue string, keys []string) []string {
	var problems []string
	named := map[string]bool{}
	objects := w.objects()

	for _, key := range keys {
		if !strings.Contains(key, "/_queen/") ||
			!strings.Contains(key, "/queue="+record.EscapeName(queue)+"/windows/") {
			continue
		}

		text, _ := w.s3.Object(key)
		m, err := upload.ParseManifest(text)
		if err != nil {
			problems = append(problems, fmt.Sprintf("%s: %v", key, err))
			continue
		}
		for _, o := range m.Objects {
			named[o.Key] = true
			if objects[o.Key] != o.SHA256 {
				problems = append(problems, fmt.Sprintf("window %d: its manifest says sha256 %.8s, the object has %.8s",
					m.K, o.SHA256, objects[o.Key]))
			}
		}
	}

	for _, key := range keys {
		if isData(key, queue) && !named[key] {
			problems = append(problems, key+" is in no manifest")
		}
	}
	return firstFew(problems, "objects")
}

func isData(key, queue string) bool {
	return !strings.Contains(key, "/_queen/") && strings.Contains(key, "/queue="+record.EscapeName(queue)+"/")
}

// recordProblems returns records that are lost, duplicated, changed or were never pushed.
func (w *fixture) recordProblems(queue string, keys []string) []string {
	var problems []string
	found := map[string][]string{} // payloads by partition and offset
	for _, key := range keys {
		if !isData(key, queue) {
			continue
		}

		data, _ := w.s3.Object(key)
		kind := map[string][2]string{"zst": {"jsonl", "zstd"}, "gz": {"jsonl", "gzip"}, "jsonl": {"jsonl", "none"},
			"parquet": {"parquet", "zstd"}}[key[strings.LastIndexByte(key, '.')+1:]]
		format, err := encode.NewRegistry().Lookup(kind[0], kind[1], 0)
		if err != nil {
			return []string{err.Error()}
		}

		for row, err := range decodetest.Decode(format, bytes.NewReader(data)) {
			if err != nil {
				problems = append(problems, fmt.Sprintf("%s cannot be read: %v", key, err))
				break
			}
			id := fmt.Sprintf("%s %06d", row.Partition, row.Offset)
			found[id] = append(found[id], fmt.Sprintf("%s %s %s", row.TxID, row.TS.ISO(), row.Payload))
		}
	}

	w.broker.mu.Lock()
	defer w.broker.mu.Unlock()
	q := w.broker.queue(queue)
	pushed := 0
	for _, a := range q.appends {
		for _, r := range a.records {
			pushed++
			id := fmt.Sprintf("%s %06d", q.names[a.h.Partition], r.Offset)
			switch got := found[id]; {
			case len(got) == 0:
				problems = append(problems, fmt.Sprintf("lost: record %s, timestamped %s, is in no object",
					id, a.h.TS.ISO()))
			case len(got) > 1:
				problems = append(problems,
					fmt.Sprintf("duplicated: record %s, timestamped %s, is in the bucket %d times",
						id, a.h.TS.ISO(), len(got)))
			case got[0] != fmt.Sprintf("%s %s %s", r.TxID, a.h.TS.ISO(), r.Payload):
				problems = append(problems, fmt.Sprintf("changed: record %s is %s", id, got[0]))
			}
			delete(found, id)
		}
	}

	for _, id := range slices.Sorted(maps.Keys(found)) {
		problems = append(problems, fmt.Sprintf("record %s was never pushed", id))
	}
	return firstFew(problems, fmt.Sprintf("of %d records", pushed))
}

// uploadProblems reports keys that were uploaded with more than one content. It compares the hash
// of the body, which the client sends in a header of each request.
func (w *fixture) uploadProblems() []string {
	sent := map[string]map[string]bool{}
	for _, r := range w.s3.Requests() {
		if r.Op != "put" {
			continue
		}
		if sent[r.Key] == nil {
			sent[r.Key] = map[string]bool{}
		}
		sent[r.Key][r.Header.Get("X-Amz-Content-Sha256")] = true
	}

	var problems []string
	for key, sums := range sent {
		if len(sums) > 1 {
			problems = append(problems, fmt.Sprintf("%s was put with %d contents: %.8s",
				key, len(sums), slices.SortedFunc(maps.Keys(sums), cmp.Compare[string])))
		}
	}
	return firstFew(problems, "keys")
}
