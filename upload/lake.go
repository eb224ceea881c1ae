package upload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"path"
	"strings"
	"time"

	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// maxProbeDistance is how many windows ahead a Lake searches if it cannot list the bucket. That
// covers decades of five-minute windows, in under 40 requests.
const maxProbeDistance = 1 << 22

// lakePageSize is the number of keys in a listing. It is small because all queues may list at
// once, and the responses are outside the memory budget. Usually only the first key is needed.
const lakePageSize = 4

// Lake finds and marks the windows of one queue in a bucket. A broker that was restored from
// a backup has a commit pointer that is older than the lake, and would overwrite newer windows;
// Lake detects that case. Exactly-once delivery does not depend on Lake.
//
// 403 AccessDenied for an object counts as "not found", because that is what AWS returns for a
// missing key if the access key lacks s3:ListBucket. Any other failure is returned.
type Lake struct {
	Client   *s3client.Client
	Identity Identity
	Prefix   string
	// MustList makes a search for manifests fail if the bucket rejects a listing, instead of guessing their keys.
	MustList bool
}

// Location returns the key prefix and the name of the queue.
func (l Lake) Location() (prefix, queue string) { return l.Prefix, l.Identity.Queue }

// ManifestKey returns the key of the manifest of window k.
func (l Lake) ManifestKey(k uint64) string {
	return ManifestKey(l.Prefix, l.Identity.Tenant, l.Identity.Queue, k)
}

// OwnsObject reports whether a key is under the queue's directory of data objects. Without this
// check, a forged manifest could make the sink read any object that its credentials can reach.
func (l Lake) OwnsObject(key string) bool {
	root := sinkapi.DataRoot(l.Prefix, l.Identity.Tenant, l.Identity.Queue)
	return strings.HasPrefix(key, root) && !strings.Contains(key, "/../")
}

// Conflict checks whether uploading window k would overwrite the manifest of a different window. If
// so, it returns the manifest's key, and otherwise "". own is the caller's intent for window k. A
// manifest that describes the same window as own is no conflict. If own is nil, any manifest
// conflicts.
func (l Lake) Conflict(ctx context.Context, k uint64, own *sinkapi.Intent) (key string, err error) {
	m, found, err := fetchManifest(ctx, l.Client, l.ManifestKey(k))
	if !found || (own != nil && m != nil && m.describesWindow(l.Identity, *own)) {
		return "", ignoreAccessDenied(err)
	}
	return l.ManifestKey(k), nil
}

// HasManifest reports whether the bucket contains the manifest of the window that a commit pointer
// names.
func (l Lake) HasManifest(ctx context.Context, p sinkapi.Pointer) (bool, error) {
	m, _, err := fetchManifest(ctx, l.Client, l.ManifestKey(p.K))
	same := m != nil && m.K == p.K && m.Records == p.Records && m.Bytes == p.Bytes && m.End == p.End
	return same, ignoreAccessDenied(err)
}

// AnyAfter returns the key of a manifest or data object of a window after k, or "" if it finds
// none. end is the end of window k. k is 0 for a queue without windows.
func (l Lake) AnyAfter(ctx context.Context, k uint64, end record.Micros) (key string, err error) {
	for later, err := range l.manifestsAfter(ctx, k) {
		if err != nil {
			return "", err
		}
		return l.ManifestKey(later), nil
	}
	return l.DataAfter(ctx, k, end)
}

// LastAfter returns the last manifest, without its objects, if that manifest belongs to a window
// after k, and otherwise nil. An invalid last manifest is an error.
func (l Lake) LastAfter(ctx context.Context, k uint64) (*Manifest, error) {
	last := k
	for later, err := range l.manifestsAfter(ctx, k) {
		if err != nil {
			return nil, err
		}
		last = max(last, later)
	}
	if last == k {
		return nil, nil
	}

	m, _, err := fetchManifest(ctx, l.Client, l.ManifestKey(last))
	if err != nil {
		return nil, err
	}
	if m == nil || m.K != last || m.Tenant != l.Identity.Tenant.String() || m.Queue != l.Identity.Queue {
		return nil, l.invalidManifest(last)
	}
	return &m.Manifest, nil
}

// ErrInvalidManifest follows the key of an object that should be a window's manifest.
var ErrInvalidManifest = errors.New("is not a valid manifest of that window: restore it, or move it out of the prefix")

func (l Lake) invalidManifest(k uint64) error {
	return fmt.Errorf("%s %w", l.ManifestKey(k), ErrInvalidManifest)
}

// FirstEndingAfter finds the first window that ends after ts, and returns its manifest without the
// objects. It searches from window k+1 to the window of the manifest last. That last window must
// end after ts. A window without a valid manifest is assumed to have expired, and therefore to have
// ended before ts.
func (l Lake) FirstEndingAfter(ctx context.Context, ts record.Micros, k uint64, last *Manifest) (*Manifest, error) {
	// This is a binary search that tries the next window first, since that is the usual result.
	for probe := k + 1; probe > k && probe < last.K; probe = k + (last.K-k)/2 {
		m, _, err := fetchManifest(ctx, l.Client, l.ManifestKey(probe))
		switch {
		case ignoreAccessDenied(err) != nil:
			return nil, err
		case m != nil && m.K == probe && m.End > ts:
			last = &m.Manifest
		default:
			k = probe
		}
	}
	return last, nil
}

// manifestsAfter searches for the last window that has a manifest. It yields each window number
// above k that it finds on the way, ending with the highest. The step doubles after a hit and
// halves after a miss, so the number of requests is logarithmic in the number of windows.
func (l Lake) manifestsAfter(ctx context.Context, k uint64) iter.Seq2[uint64, error] {
	return func(yield func(uint64, error) bool) {
		for step := uint64(1); step > 0; {
			next, err := l.NextAfter(ctx, k+step-1)
			switch {
			case s3client.IsRejected(err) && !l.MustList:
				l.probeAfter(ctx, k, yield)
				return
			case err == nil && next == 0:
				step /= 2
			case !yield(next, err) || err != nil:
				return
			default:
				k = next
				step *= 2
			}
		}
	}
}

// NextAfter returns the first window after k that has a manifest, or 0 if there is none. It lists
// the bucket.
func (l Lake) NextAfter(ctx context.Context, k uint64) (uint64, error) {
	return l.nextNumbered(ctx, l.ManifestKey, k)
}

// nextNumbered returns the first number after k for which the bucket contains key(number), or 0.
func (l Lake) nextNumbered(ctx context.Context, key func(uint64) string, k uint64) (uint64, error) {
	dir, _ := path.Split(key(k))
	for object, err := range l.Client.ListPaged(ctx, dir, key(k), lakePageSize) {
		if err != nil {
			return 0, err
		}
		var n uint64
		_, _ = fmt.Sscanf(path.Base(object.Key), "%d", &n) // n stays 0 if the name has no leading number
		if n > k && object.Key == key(n) {
			return n, nil
		}
	}
	return 0, nil
}

// probeAfter is manifestsAfter for a bucket that cannot be listed. It reads manifests at distances
// that grow by half each time, and starts over from each manifest that it finds. This search finds
// the last window unless more than two thirds of the windows after k have expired.
func (l Lake) probeAfter(ctx context.Context, k uint64, yield func(uint64, error) bool) {
	exists := func(k uint64) (bool, error) {
		found, err := l.Client.Stream(ctx, l.ManifestKey(k), func(io.Reader) {})
		return found, ignoreAccessDenied(err)
	}

	for {
		// Old objects expire first. So once a manifest has been found, a missing later manifest
		// marks the end of the lake.
		inLake, err := exists(k)
		last := k
		for distance := uint64(1); distance <= maxProbeDistance && err == nil; distance += max(1, distance/2) {
			var found bool
			if found, err = exists(k + distance); found {
				inLake = true
				last = k + distance
				if !yield(last, nil) {
					return
				}
			} else if inLake {
				break
			}
		}
		if err != nil {
			yield(0, err)
		}
		if err != nil || last == k {
			return
		}
		k = last
	}
}

// DataAfter returns the key of a data object of a window after k. end is the end of window k.
// DataAfter returns "" if there is no such object, or if the bucket cannot be listed.
func (l Lake) DataAfter(ctx context.Context, k uint64, end record.Micros) (key string, err error) {
	root := sinkapi.DataRoot(l.Prefix, l.Identity.Tenant, l.Identity.Queue)
	next := fmt.Sprintf("w-%010d", k+1)
	after := ""
	// No later window starts before end, so skip the keys of earlier hours. Keys that are aligned
	// by day have no hour=, and are still listed, because "w-" sorts after "hour=".
	if k > 0 {
		after = root + time.UnixMicro(int64(end)).UTC().Format("dt=2006-01-02/hour=15/") + next
	}

listing:
	for {
		for object, err := range l.Client.ListPaged(ctx, root, after, lakePageSize) {
			if s3client.IsRejected(err) {
				break
			} else if err != nil {
				return "", err
			}

			dir, name := path.Split(object.Key)
			switch {
			case !strings.HasPrefix(name, "w-"):
			case name > next:
				return object.Key, nil
			case dir+next > after: // skip the other earlier windows in this directory
				after = dir + next
				continue listing
			}
		}
		return "", nil
	}
}

// PointerTo returns a commit pointer to the window of a manifest, without a series.
func (l Lake) PointerTo(m *Manifest, now time.Time) sinkapi.Pointer {
	return sinkapi.Pointer{
		K:             m.K,
		End:           m.End,
		Manifest:      l.ManifestKey(m.K),
		Records:       m.Records,
		Bytes:         m.Bytes,
		CommittedAtMs: now.UnixMilli(),
		Columns:       m.LakeColumns(),
		LastID:        m.LastID,
		Dropped:       m.Dropped,
	}
}

func (l Lake) resumeKey(k uint64) string {
	return fmt.Sprintf("%sresume/%010d.json", sinkapi.MetadataRoot(l.Prefix, l.Identity.Tenant, l.Identity.Queue), k)
}

// MarkResumed writes a small object that warns readers of the lake: offsets may repeat or jump
// after window k, which ends at end (docs/reference/formats.md 7.6). It does not overwrite an
// existing marker.
func (l Lake) MarkResumed(ctx context.Context, k uint64, end record.Micros) error {
	found, err := l.Client.Stream(ctx, l.resumeKey(k), func(io.Reader) {})
	if err := ignoreAccessDenied(err); found || err != nil {
		return err
	}
	marker := fmt.Appendf(nil, `{"k":%d,"tEnd":%d}`, k, end)
	return l.Client.ForMetadata().Put(ctx, l.resumeKey(k), "application/json", marker)
}

// LastResume returns the last window k with after < k < before that MarkResumed has marked, or 0. It lists the
// bucket.
func (l Lake) LastResume(ctx context.Context, after, before uint64) (last uint64, _ error) {
	for {
		next, err := l.nextNumbered(ctx, l.resumeKey, max(after, last))
		if next == 0 || next >= before {
			return last, err
		}
		last = next
	}
}
