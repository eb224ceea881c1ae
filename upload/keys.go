package upload

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path"
	"strings"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Limits of the S3 protocol and of the file systems below many of its gateways, in bytes.
const (
	maxKey     = 1024
	maxSegment = 255
)

// longestExt is the longest file extension of a data object. Later versions must not exceed it.
const longestExt = "jsonl.zst"

// Producers choose partition names, and must not be able to cause a key that the store rejects as
// too long. So a name that needs more than maxPartition bytes in a key is cut to truncatedPartition
// bytes, and a hash is appended.
const (
	maxPartition       = 120
	truncatedPartition = 100
)

// KeyParams holds the inputs of a data object's key other than the intent.
type KeyParams struct {
	Tenant record.TenantID
	Queue  string
	Ext    string         // extension of the format, without its dot
	Object *stages.Object // nil in the merged layout
	// First is the window's lowest timestamp, or record.Beginning if the window is empty. First is
	// used only if the intent starts at record.Beginning.
	First record.Micros
}

// DataKey returns the key of a data object (docs/reference/formats.md 7.1). It is a pure function
// of its arguments.
func DataKey(in sinkapi.Intent, params KeyParams) (string, error) {
	stem, err := dataStem(in, params)
	if err != nil {
		return "", err
	}
	if (in.Layout == "merged") != (params.Object == nil) {
		return "", fmt.Errorf("window %d: internal error: encoded object does not match layout %q",
			in.K, in.Layout)
	}
	if o := params.Object; o != nil {
		stem += fmt.Sprintf("-p-%s-%012d-%012d", escapePartition(o.Partition), o.First, o.Last)
	}
	return stem + "." + params.Ext, nil
}

// DataPattern returns a glob that matches exactly the keys of a window's data objects. It fails if
// the intent names an unknown layout or alignment.
func DataPattern(in sinkapi.Intent, tenant record.TenantID, queue string) (string, error) {
	stem, err := dataStem(in, KeyParams{Tenant: tenant, Queue: queue, First: record.Beginning})
	if in.Layout == "per-partition" {
		return stem + "-p-*", err
	}
	return stem + ".*", err
}

// dataStem returns the common prefix of a window's data keys.
func dataStem(in sinkapi.Intent, params KeyParams) (string, error) {
	if in.Layout != "merged" && in.Layout != "per-partition" {
		return "", fmt.Errorf("window %d: unknown layout %q: "+
			"run the version of queen that started the window, or a newer one", in.K, in.Layout)
	}

	at := in.Start
	if at == record.Beginning { // never produced by package window
		at = params.First
		if at == record.Beginning {
			at = in.End
		}
	}
	iso := max(at, 0).ISO()

	var b strings.Builder
	fmt.Fprintf(&b, "%sdt=%s/", sinkapi.DataRoot(in.Prefix, params.Tenant, params.Queue), iso[:len("2006-01-02")])
	switch in.Align {
	case "day":
	case "hour", "none":
		fmt.Fprintf(&b, "hour=%s/", iso[len("2006-01-02T"):len("2006-01-02T15")])
	default:
		return "", fmt.Errorf("window %d: unknown alignment %q: "+
			"run the version of queen that started the window, or a newer one", in.K, in.Align)
	}
	fmt.Fprintf(&b, "w-%010d-%016d-%016d", in.K, max(in.Start, 0), max(in.End, 0))
	return b.String(), nil
}

// WindowOf returns the number of the window that a data object belongs to, or 0 for another key.
func WindowOf(key string) (k uint64) {
	_, _ = fmt.Sscanf(path.Base(key), "w-%d-", &k)
	return k
}

// escapePartition encodes a partition name for use in a key.
func escapePartition(name string) string {
	esc := record.EscapeName(name)
	if len(esc) <= maxPartition {
		return esc
	}
	sum := sha256.Sum256([]byte(esc))
	return esc[:truncatedPartition] + "~" + hex.EncodeToString(sum[:8]) // escaped names never contain ~
}

// ManifestKey returns the key of the manifest of window k.
func ManifestKey(prefix string, tenant record.TenantID, queue string, k uint64) string {
	return fmt.Sprintf("%swindows/%010d.json", sinkapi.MetadataRoot(prefix, tenant, queue), k)
}

// CheckpointKey returns the key of the checkpoint of window k.
func CheckpointKey(prefix string, tenant record.TenantID, queue string, k uint64) string {
	return fmt.Sprintf("%scheckpoint/%010d.json.zst", sinkapi.MetadataRoot(prefix, tenant, queue), k)
}

// KeyError reports that a queue's object keys would be too long.
type KeyError struct {
	Queue  string
	Reason string
}

func (e *KeyError) Error() string { return fmt.Sprintf("queue %q: %s", e.Queue, e.Reason) }

// ValidateKeyLengths returns a *KeyError if the longest key that the sink could write for a queue,
// with any partition name, exceeds 1024 bytes or contains a path segment over 255 bytes. Stores
// reject such keys, and checking ahead gives a clear error instead of an upload that can never
// succeed.
func ValidateKeyLengths(prefix string, tenant record.TenantID, queue, layout string) error {
	in := sinkapi.Intent{K: 1<<64 - 1, Start: 1<<63 - 1, End: 1<<63 - 1, Prefix: prefix, Align: "hour", Layout: layout}
	names := KeyParams{Tenant: tenant, Queue: queue, Ext: longestExt}
	if layout == "per-partition" {
		names.Object = &stages.Object{Partition: strings.Repeat("p", maxPartition), First: 1<<63 - 1, Last: 1<<63 - 1}
	}
	data, err := DataKey(in, names)
	if err != nil {
		return err
	}

	for _, key := range []string{
		data, ManifestKey(prefix, tenant, queue, in.K), CheckpointKey(prefix, tenant, queue, in.K),
	} {
		for segment := range strings.SplitSeq(key, "/") {
			if len(segment) <= maxSegment {
				continue
			}
			if name, _, ok := strings.Cut(segment, "="); ok {
				return &KeyError{
					Queue: queue,
					Reason: fmt.Sprintf(
						"its name is too long for a bucket: the segment %s= of its object keys would have %d bytes "+
							"after percent-encoding, the limit is %d; mirror a queue with a shorter name", name,
						len(segment), maxSegment),
				}
			}
			return &KeyError{
				Queue: queue,
				Reason: fmt.Sprintf("QUEEN_S3_PREFIX has a segment of %d bytes, the limit is %d; use a shorter one",
					len(segment), maxSegment),
			}
		}

		if len(key) > maxKey {
			return &KeyError{Queue: queue, Reason: fmt.Sprintf(
				"its name is too long for a bucket: its object keys would have up to %d bytes, the limit is %d; "+
					"use a shorter prefix or name",
				len(key), maxKey)}
		}
	}
	return nil
}
