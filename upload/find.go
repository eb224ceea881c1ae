package upload

import (
	"context"
	"io"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
	"queen/upload/s3client"
)

// Identity says whose windows a manifest describes.
type Identity struct{ Sink, Tenant, Queue string }

// FindUploaded looks for the manifest of an intent's window. It is found if there is a manifest that
// matches the intent: the same window, bounds, format, compression, layout, writer and `at`, of the
// same sink, tenant and queue. Then the whole window is in the bucket, and only the pointer has to
// move. The result's Job is nil.
//
// An absent, unreadable or different manifest is found=false: the window is uploaded again, to the
// same keys. So is a refused request (403 AccessDenied): stores answer so for an absent object that
// the access key may not list. Any other failure is an error, because it does not say that the
// manifest is absent; it is an *s3client.Error whose Retryable says whether to look again.
//
// `at` is compared because an intent that is rewritten for another encoder gets a new one, and the
// manifest of the first encoder must not stand for the objects of the second.
func FindUploaded(
	ctx context.Context, c *s3client.Client, id Identity, in sinkapi.Intent,
) (*stages.Uploaded, bool, error) {
	key := ManifestKey(in.Prefix, id.Tenant, id.Queue, in.K)
	m, found, err := fetchManifest(ctx, c, key)
	if err != nil || !found {
		return nil, false, ignoreAccessDenied(err)
	}
	if m == nil || !m.matchesIntent(id, in) {
		return nil, false, nil // it is written anew, as the intent says
	}
	up := &stages.Uploaded{Manifest: key, Records: m.Records, Bytes: m.Bytes}
	for _, l := range m.Lost {
		up.Lost = append(up.Lost, record.Range{Partition: l.Partition, From: l.From, To: l.To})
	}
	return up, true, nil
}

// FindConflictingManifest reports whether window k has a manifest that the present life of the
// queue cannot have written. If this life has no intent of that window (own is nil), that is any
// manifest; otherwise one with other bounds, of another sink, tenant or queue, or one that cannot
// be read. Overwriting it would take windows out of the lake. 403 AccessDenied counts as absent, as
// in FindUploaded; any other failure is an error.
func FindConflictingManifest(
	ctx context.Context, c *s3client.Client, id Identity, prefix string, k uint64, own *sinkapi.Intent,
) (key string, conflict bool, err error) {
	key = ManifestKey(prefix, id.Tenant, id.Queue, k)
	m, found, err := fetchManifest(ctx, c, key)
	if err != nil || !found || own == nil {
		return key, found, ignoreAccessDenied(err)
	}
	return key, m == nil || !m.describesWindow(id, *own), nil
}

// fetchManifest reads a manifest without keeping its objects, since there may be very many. m is nil if
// the object is not a manifest.
func fetchManifest(ctx context.Context, c *s3client.Client, key string) (m *Manifest, found bool, err error) {
	found, err = c.Stream(ctx, key, func(body io.Reader) {
		if m, err = readManifest(body, func(Object) {}); err != nil {
			m = nil
		}
	})
	return m, found, err
}

// ignoreAccessDenied returns err, or nil for 403 AccessDenied, which may stand for an absent object that the
// access key may not list.
func ignoreAccessDenied(err error) error {
	if s3client.IsAccessDenied(err) {
		return nil
	}
	return err
}
