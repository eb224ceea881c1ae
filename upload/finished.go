package upload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"queen/internal/record"
	"queen/internal/sinkapi"
	"queen/stages"
)

// Identity says whose windows a manifest describes.
type Identity struct{ Sink, Tenant, Queue string }

// Finished looks for the manifest of an intent's window. It is found if there is a manifest that
// matches the intent: the same window, bounds, format, compression, layout, writer and `at`, of the
// same sink, tenant and queue. Then the whole window is in the bucket, and only the pointer has to
// move. The result's Job is nil.
//
// An absent, unreadable or different manifest is found=false: the window is uploaded again, to the
// same keys. So is a refused request (403 AccessDenied): stores answer so for an absent object that
// the access key may not list. Any other failure is an error, because it does not say that the
// manifest is absent; it is an *Error whose Retryable says whether to look again.
//
// `at` is compared because an intent that is rewritten for another encoder gets a new one, and the
// manifest of the first encoder must not stand for the objects of the second.
func (c *Client) Finished(ctx context.Context, id Identity, in sinkapi.Intent) (*stages.Uploaded, bool, error) {
	key := ManifestKey(in.Prefix, id.Tenant, id.Queue, in.K)
	m, found, err := c.manifest(ctx, key)
	if err != nil || !found {
		return nil, false, hidden(err)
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
// in Finished; any other failure is an error.
func (c *Client) FindConflictingManifest(
	ctx context.Context, id Identity, prefix string, k uint64, own *sinkapi.Intent,
) (key string, conflict bool, err error) {
	key = ManifestKey(prefix, id.Tenant, id.Queue, k)
	m, found, err := c.manifest(ctx, key)
	if err != nil || !found || own == nil {
		return key, found, hidden(err)
	}
	return key, m == nil || !m.describesWindow(id, *own), nil
}

// manifest reads a manifest without keeping its objects, since there may be very many. m is nil if
// the object is not a manifest.
func (c *Client) manifest(ctx context.Context, key string) (m *Manifest, found bool, err error) {
	found, err = c.Stream(ctx, key, func(body io.Reader) {
		if m, err = readManifest(body, func(Object) {}); err != nil {
			m = nil
		}
	})
	return m, found, err
}

// Stream reads an object with fn. When the answer breaks off, the whole object is requested again
// and fn starts anew. An object that is not there is found=false and no error.
func (c *Client) Stream(ctx context.Context, key string, fn func(body io.Reader)) (found bool, err error) {
	err = c.retry(ctx, OpGet, key, func(ctx context.Context) error {
		out, err := c.api.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String(c.opts.Bucket), Key: aws.String(key)})
		if err != nil {
			return err
		}
		defer out.Body.Close()
		body := &errorRecorder{r: out.Body}
		if fn(body); body.err != nil {
			return &badResponseError{status: http.StatusOK, err: fmt.Errorf("its body ended early: %w", body.err)}
		}
		return nil
	})
	if absent(err) {
		return false, nil
	}
	return err == nil, err
}

// errorRecorder notes how a reader failed.
type errorRecorder struct {
	r   io.Reader
	err error // other than the end
}

func (r *errorRecorder) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}

// hidden returns err, or nil for 403 AccessDenied, which may stand for an absent object that the
// access key may not list.
func hidden(err error) error {
	if e, ok := errors.AsType[*Error](err); ok && e.Status == http.StatusForbidden && e.Code == "AccessDenied" {
		return nil
	}
	return err
}

// describesWindow reports whether a manifest describes the window of an intent, in whatever format it was
// written.
func (m *Manifest) describesWindow(id Identity, in sinkapi.Intent) bool {
	return m.Sink == id.Sink && m.Tenant == id.Tenant && m.Queue == id.Queue && m.K == in.K && m.Start == in.Start &&
		m.End == in.End
}

func (m *Manifest) matchesIntent(id Identity, in sinkapi.Intent) bool {
	return m.describesWindow(id, in) &&
		m.Format == in.Format && m.Compression == in.Compression && m.Layout == in.Layout &&
		m.Writer == in.Writer && m.CommittedAt == in.At
}
