package upload

import (
	"context"
	"io"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// Identity identifies the sink and queue that a manifest belongs to.
type Identity struct {
	Sink   string
	Tenant record.TenantID
	Queue  string
}

// FindUploaded checks whether an earlier attempt has uploaded the whole window, so that only the
// commit remains. It looks for a manifest that matches id and the intent. The window number,
// bounds, format, compression, layout, writer and Intent.At must all be equal. The result's Job is
// nil. It has no Findings, and its Mismatches are 0 for JSONL, because the manifest lacks both.
//
// A missing, unparsable or different manifest counts as not found, and so does 403 AccessDenied;
// the window is then uploaded again to the same keys. A manifest with extra fields or white space
// counts as different, because `queen lake verify` would reject it. Any other failure is returned,
// because the manifest may exist.
//
// A window from which records were erased counts as found whatever its encoder, because another upload
// would bring those records back.
//
// Intent.At is compared because it changes when an intent is rewritten for another encoder. This
// keeps the first encoder's manifest from being mistaken for an upload by the second encoder.
func FindUploaded(
	ctx context.Context, c *s3client.Client, id Identity, in sinkapi.Intent,
) (*stages.Uploaded, bool, error) {
	key := ManifestKey(in.Prefix, id.Tenant, id.Queue, in.K)
	m, found, err := fetchManifest(ctx, c, key)
	if err != nil || !found {
		return nil, false, ignoreAccessDenied(err)
	}
	isErased := m != nil && m.hasErased && m.describesWindow(id, in)
	if !isErased && (m == nil || m.hasExtraText || !m.matchesIntent(id, in)) {
		return nil, false, nil // the upload will overwrite the manifest
	}

	return &stages.Uploaded{
		Manifest:   key,
		Records:    m.Records,
		Bytes:      m.Bytes,
		MinTS:      m.oldest(),
		Lost:       m.losses,
		Mismatches: m.mismatches(),
	}, true, nil
}

// manifestSummary is a manifest without its objects, lost ranges and erased records.
type manifestSummary struct {
	Manifest
	losses       stages.LossSummary
	hasErased    bool
	hasExtraText bool // the manifest is longer than Append would write it
}

// fetchManifest reads a manifest of any length, using about 200 KiB of memory. m is nil if the
// object is not a manifest.
func fetchManifest(ctx context.Context, c *s3client.Client, key string) (m *manifestSummary, found bool, err error) {
	found, err = c.Stream(ctx, key, func(body io.Reader) {
		var losses stages.LossSummary
		var objectBytes, lostBytes int // the lengths of the two lists, as Append writes them
		var hasErased bool
		p := newManifestParser(body)
		parsed, err := p.manifest(func(o Object) {
			objectBytes += len(o.append(nil, objectBytes == 0))
		}, func(l LostRange) {
			lostBytes += len(l.append(nil, lostBytes == 0))
			losses.Add(record.Range{Partition: l.Partition, From: l.From, To: l.To})
		}, func(record.Run) { hasErased = true })

		m = nil // an earlier attempt may have set m
		if err == nil {
			length := int64(len(parsed.Append(nil)) + objectBytes + lostBytes)
			m = &manifestSummary{
				Manifest: *parsed, losses: losses, hasErased: hasErased, hasExtraText: p.BytesRead() > length,
			}
		}
	})
	return m, found, err
}

// ignoreAccessDenied returns nil for 403 AccessDenied, and otherwise err. If the access key may not
// list the bucket, stores return that error for a missing object.
func ignoreAccessDenied(err error) error {
	if s3client.IsAccessDenied(err) {
		return nil
	}
	return err
}
