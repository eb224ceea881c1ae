package sink

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// shape gives the type of each field of a JSON object in the `s3` part of GET /status. A type that
// ends with "|null" may be null.
type shape map[string]string

var timestampPattern = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$`)

// isKind reports whether a value has a type. Numbers are json.Number.
func isKind(kind string, v any) bool {
	kind, nullable := strings.CutSuffix(kind, "|null")
	if v == nil {
		return nullable
	}

	text, isText := v.(string)
	number, isNumber := v.(json.Number)
	switch kind {
	case "text":
		return isText
	case "short": // at most 512 characters
		return isText && len([]rune(text)) <= 512
	case "timestamp":
		return isText && timestampPattern.MatchString(text)
	case "int":
		_, err := number.Int64()
		return isNumber && err == nil
	case "float":
		_, err := number.Float64()
		return isNumber && err == nil
	case "bool":
		_, ok := v.(bool)
		return ok
	case "object":
		_, ok := v.(map[string]any)
		return ok
	case "list":
		_, ok := v.([]any)
		return ok
	}
	return isText && slices.Contains(strings.Split(kind, "/"), text)
}

// shapes returns the shapes of the `s3` block of GET /status, on which Queen MQ's scripts rely.
func shapes() (block, sink, bucket, placement, memory, st shape) {
	block = shape{
		"mode": "in-process", "phase": "starting/running/stopped", "threads": "int", "controlPlane": "object",
		"sinks": "list",
	}
	sink = shape{
		"tenant": "text", "source": "env/cp", "cluster": "text|null", "phase": "starting/running/backoff/stopped/error",
		"error":    "short|null",
		"restarts": "int", "lastExit": "short|null", "uptimeMs": "int", "backoffMs": "int", "ok": "bool",
		"compressionLevel": "int", "fetchConcurrency": "int", "fetchConcurrencyUnderPushes": "int",
		"sink": "text", "instance": "text",
		"version": "2.0.0", "running": "bool", "bucket": "object", "format": "jsonl/parquet",
		"compression": "zstd/gzip/none/snappy",
		"layout":      "merged/per-partition", "align": "hour/day/none", "health": "object", "placement": "object",
		"memory": "object", "queues": "list",
	}
	bucket = shape{
		"reachable": "bool|null", "error": "text|null", "checkedAt": "timestamp|null", "name": "text",
		"endpoint": "text",
		"region":   "text", "prefix": "text",
	}
	placement = shape{"nodes": "int", "queues": "int", "share": "int", "held": "int", "givingBack": "text|null"}
	memory = shape{"bufferedBytes": "int", "limitBytes": "int"}
	st = shape{"name": "text", "ownedHere": "bool", "heldBy": "text|null",
		"state": "claiming/held/restoring/filling/intent/upload/commit/drained/fenced/failed/missing/crashed/released",
		"k":     "int", "tEnd": "timestamp|null",
		"completeThrough": "timestamp|null", "safeTime": "timestamp|null", "lagSeconds": "float|null", "redo": "bool",
		"bufferedBytes": "int", "partitions": "int", "payloadMBPerSecond": "float",
		"windowsCommitted": "int", "records": "int", "bytes": "int", "recordsLost": "int", "lastError": "object|null"}
	return block, sink, bucket, placement, memory, st
}

// checkReport checks the whole `s3` object: the names and types of its fields, and that their
// values are consistent with each other.
func checkReport(t *testing.T, status any) {
	t.Helper()
	text, err := json.Marshal(status)
	if err != nil {
		t.Fatal(err)
	}
	var all map[string]any
	dec := json.NewDecoder(strings.NewReader(string(text)))
	dec.UseNumber()
	if err := dec.Decode(&all); err != nil {
		t.Fatal(err)
	}

	block, sink, bucket, placement, memory, st := shapes()
	checkShape(t, "s3", block, all)
	checkShape(t, "controlPlane", shape{"error": "text|null"}, all["controlPlane"])
	for _, each := range all["sinks"].([]any) {
		s := each.(map[string]any)
		checkShape(t, "sink", sink, s)
		checkShape(t, "bucket", bucket, s["bucket"])
		checkShape(t, "placement", placement, s["placement"])
		checkShape(t, "memory", memory, s["memory"])

		health := s["health"].(map[string]any)
		switch {
		case health["reason"] == "missing":
			checkShape(t, "health", shape{"ok": "bool", "queues": "int", "queue": "text", "reason": "text"}, health)
		case health["ok"] == true:
			checkShape(t, "health", shape{"ok": "bool", "queues": "int"}, health)
		default:
			checkShape(t, "health", shape{
				"ok": "bool", "queue": "text", "reason": "text", "staleMs": "int", "limitMs": "int",
			}, health)
		}

		reachable := s["bucket"].(map[string]any)["reachable"]
		if want := health["ok"] == true && reachable != false; s["ok"] != want {
			t.Errorf("ok is %v: health %v, reachable %v", s["ok"], health["ok"], reachable)
		}
		if s["running"] != true && fmt.Sprint(s["uptimeMs"]) != "0" {
			t.Errorf("uptimeMs is %v while it does not run", s["uptimeMs"])
		}

		var names []string
		for _, q := range s["queues"].([]any) {
			checkQueueReport(t, st, q.(map[string]any))
			names = append(names, q.(map[string]any)["name"].(string))
		}
		if !slices.IsSorted(names) {
			t.Errorf("queues are not sorted: %q", names)
		}
	}
}

func checkShape(t *testing.T, what string, want shape, got any) {
	t.Helper()
	fields, ok := got.(map[string]any)
	if !ok {
		t.Fatalf("%s is %v", what, got)
	}
	if d := cmp.Diff(slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(fields))); d != "" {
		t.Errorf("fields of %s, -want +got:\n%s", what, d)
	}
	for name, kind := range want {
		if !isKind(kind, fields[name]) {
			t.Errorf("%s.%s is %#v, want %s", what, name, fields[name], kind)
		}
	}
}

// checkQueueReport checks the fields of a queue's status, and that their values are consistent.
func checkQueueReport(t *testing.T, want shape, st map[string]any) {
	t.Helper()
	checkShape(t, "queue", want, st)
	state := st["state"].(string)

	check := func(bad bool, what string) {
		if bad {
			t.Errorf("%s: %v", what, st)
		}
	}
	zero := func(names ...string) bool {
		return !slices.ContainsFunc(names, func(n string) bool { return fmt.Sprint(st[n]) != "0" })
	}

	check((fmt.Sprint(st["k"]) == "0") != (st["tEnd"] == nil) && st["tEnd"] == nil, "a window and no end of it")
	check((st["lagSeconds"] == nil) != (st["completeThrough"] == nil), "lag without what it is counted from")
	check(state == "held" && st["heldBy"] == nil, "held by nobody")
	check(slices.Contains([]string{"filling", "intent", "upload", "commit", "restoring"}, state) &&
		(st["ownedHere"] != true || st["heldBy"] != nil), "runs and is not owned")

	if slices.Contains([]string{"held", "missing", "fenced", "drained", "released"}, state) {
		gone := st["completeThrough"] == nil && st["safeTime"] == nil && st["lagSeconds"] == nil &&
			st["redo"] == false
		check(!gone || !zero("bufferedBytes", "partitions"),
			"does not run here, and has statistics of a queue that does")
		check(st["ownedHere"] != false, "does not run here and is owned")
	}

	if e := st["lastError"]; e != nil {
		checkShape(t, "lastError", shape{"at": "timestamp", "message": "text"}, e)
	}
	check(slices.Contains([]string{"failed", "crashed", "fenced"}, state) && st["lastError"] == nil,
		"stopped without a reason")
}
