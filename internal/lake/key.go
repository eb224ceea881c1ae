package lake

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"queen/stages/record"
)

// keyKind is the kind of an object, according to its key.
type keyKind uint8

const (
	unknownKey keyKind = iota
	dataKey
	manifestKey
	checkpointKey
	resumeKey
	markerKey
)

// Key is a key split into its parts.
type Key struct {
	kind          keyKind
	tenant, queue string // as in the key, percent-encoded
	K             uint64
	start, End    record.Micros // data keys only; a marker has the start of its hour
	part          string        // data keys only: the text between -p- and .ext; "" in a merged window
	ext           string        // data keys only
	Hour          bool          // data keys only: the path has hour=
	Day           string        // data keys only: YYYY-MM-DD, with /HH when Hour is set
}

// date returns the YYYY-MM-DD of a data key.
func (k Key) date() string { return k.Day[:len(time.DateOnly)] }

// These patterns match the keys that the sink writes (docs/reference/formats.md 7.1). Names stay
// percent-encoded, and are compared in that form.
var (
	namePattern = `((?:[A-Za-z0-9._-]|%[0-9A-F]{2})+)`
	dataPattern = regexp.MustCompile(`^tenant=` + namePattern + `/queue=` + namePattern +
		`/dt=(\d{4}-\d\d-\d\d)(?:/hour=(\d\d))?/w-(\d{10,20})-(\d{16})-(\d{16})` +
		`(?:-p-([A-Za-z0-9._%-]*(?:~[0-9a-f]{16})?-\d{12,19}-\d{12,19}))?` +
		`\.([a-z0-9]+(?:\.[a-z0-9]+)*)$`)
	metadataPattern = regexp.MustCompile(`^_queen/tenant=` + namePattern + `/queue=` + namePattern +
		`/([a-z]+)/(\d{10,20})(\..*)$`)
	markerPattern = regexp.MustCompile(`^_queen/tenant=` + namePattern + `/queue=` + namePattern +
		`/hours/(\d{4}-\d\d-\d\dT\d\d)\.json$`)
	rosterPattern = regexp.MustCompile(`^_queen/roster/[^/]+\.json\.zst$`)
	// metadataKinds is keyed by directory and extension.
	metadataKinds = map[[2]string]keyKind{
		{"windows", ".json"}:        manifestKey,
		{"checkpoint", ".json.zst"}: checkpointKey,
		{"resume", ".json"}:         resumeKey,
	}
)

// ParseKey parses a key of the lake. The result is zero if the sink would not write that key.
func (o Options) ParseKey(key string) Key { return parseKey(o.Prefix+"/", key) }

// parseKey parses a key below prefix, which ends in a slash. A key that the sink would not write
// has the kind unknownKey. That includes a name in another encoding, such as %41 for A, which would
// otherwise appear as a second queue with the same name.
func parseKey(prefix, key string) Key {
	p := splitKey(strings.TrimPrefix(key, prefix))
	if record.EscapeName(unescapeName(p.tenant)) != p.tenant || record.EscapeName(unescapeName(p.queue)) != p.queue {
		return Key{}
	}
	return p
}

// splitKey splits a key, without its prefix, into its parts.
func splitKey(rest string) Key {
	if m := dataPattern.FindStringSubmatch(rest); m != nil {
		p := Key{kind: dataKey, tenant: m[1], queue: m[2], Day: m[3], Hour: m[4] != "", part: m[8], ext: m[9]}
		if p.Hour {
			p.Day += "/" + m[4]
		}
		k, err := strconv.ParseUint(m[5], 10, 64)
		if err != nil {
			return Key{} // the window number overflows
		}
		p.K, p.start, p.End = k, micros(m[6]), micros(m[7])
		return p
	}

	if m := metadataPattern.FindStringSubmatch(rest); m != nil {
		kind, known := metadataKinds[[2]string{m[3], m[5]}]
		if k, err := strconv.ParseUint(m[4], 10, 64); known && err == nil {
			return Key{kind: kind, tenant: m[1], queue: m[2], K: k}
		}
	}

	if m := markerPattern.FindStringSubmatch(rest); m != nil {
		if hour, err := time.Parse(markerHourLayout, m[3]); err == nil {
			return Key{kind: markerKey, tenant: m[1], queue: m[2], start: record.MicrosOf(hour)}
		}
	}
	return Key{}
}

// QueuePath returns how keys name a queue.
func QueuePath(tenant, queue string) string {
	return "tenant=" + record.EscapeName(tenant) + "/queue=" + record.EscapeName(queue)
}

// maxSearchedKeys is how many keys FindPrefix looks at.
const maxSearchedKeys = 1000

// FindPrefix looks for a lake among the first 1000 keys of a store, and returns the lake's prefix.
// Use the result only as a hint: a lake may be missed, and listing errors are ignored.
func FindPrefix(ctx context.Context, store Store) (prefix string, found bool) {
	n := 0
	for object, err := range store.List(ctx, "") {
		n++
		if err != nil || n > maxSearchedKeys {
			break
		}
		prefix, _, found = strings.Cut("/"+object.Key, "/_queen/tenant=")
		if found {
			return strings.TrimPrefix(prefix, "/"), true
		}
	}
	return "", false
}

// partOf returns the text after -p- in the key of a per-partition object (docs/reference/formats.md
// 7.1).
func partOf(partition string, first, last int64) string {
	name := record.EscapeName(partition)
	if len(name) > 120 {
		sum := sha256.Sum256([]byte(name))
		name = fmt.Sprintf("%s~%x", name[:100], sum[:8])
	}
	return fmt.Sprintf("%s-%012d-%012d", name, first, last)
}

func micros(digits string) record.Micros {
	n, _ := strconv.ParseInt(digits, 10, 64)
	return record.Micros(n)
}

// DayOf returns the expected values of dt= and hour= for a window that starts at t, as YYYY-MM-DD
// or YYYY-MM-DD/HH.
func DayOf(t record.Micros, hour bool) string {
	at := time.UnixMicro(int64(max(t, 0))).UTC()
	if hour {
		return at.Format("2006-01-02/15")
	}
	return at.Format("2006-01-02")
}

// unescapeName undoes record.EscapeName. The patterns above admit only valid escapes.
func unescapeName(text string) string {
	plain, err := url.PathUnescape(text)
	if err != nil {
		return text
	}
	return plain
}

const isoLayout = "2006-01-02T15:04:05.000000Z"

// FormatTime renders a timestamp as the lake does.
func FormatTime(t record.Micros) string { return time.UnixMicro(int64(t)).UTC().Format(isoLayout) }

// parseISO parses a timestamp that has exactly the form that FormatTime writes.
func parseISO(text string) (record.Micros, error) {
	at, err := time.Parse(isoLayout, text)
	if err != nil || at.Format(isoLayout) != text {
		return 0, fmt.Errorf("%q is not a timestamp YYYY-MM-DDTHH:MM:SS.ffffffZ", text)
	}
	return record.Micros(at.UnixMicro()), nil
}

// markerHourLayout is the form of the hour in the key of a marker.
const markerHourLayout = "2006-01-02T15"
