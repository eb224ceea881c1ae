package upload

import (
	"context"
	"io"

	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Marker is the object that says that an hour of a queue is complete (docs/reference/formats.md 7.8).
type Marker struct {
	Tenant  record.TenantID `json:"tenant"`
	Queue   string          `json:"queue"`
	Hour    string          `json:"hour"`    // the start of the hour, formatted like record.Micros.ISO
	Records int64           `json:"records"` // in the lake, for this hour
	// PossibleLoss means that the lake or its table may lack records of the hour, and will never get them.
	PossibleLoss bool `json:"possibleLoss"`
}

// MarkerKey returns the key of the marker of the hour that begins at the given time.
func MarkerKey(prefix string, tenant record.TenantID, queue string, hour record.Micros) string {
	return sinkapi.MetadataRoot(prefix, tenant, queue) + "hours/" + hour.ISO()[:len("2006-01-02T15")] + ".json"
}

// MarkHour writes the marker of an hour. It is safe to call twice.
//
// The broker's list of losses only gets coarser, for example after a restore. So a marker with a
// possible loss does not replace a marker that was written when more was known.
func (l Lake) MarkHour(ctx context.Context, hour record.Micros, records int64, possibleLoss bool) error {
	id := l.Identity
	key := MarkerKey(l.Prefix, id.Tenant, id.Queue, hour)
	if possibleLoss {
		found, err := l.Client.Stream(ctx, key, func(io.Reader) {})
		if err := ignoreAccessDenied(err); found || err != nil {
			return err
		}
	}

	text, err := sinkapi.MarshalEntry(Marker{
		Tenant:       id.Tenant,
		Queue:        id.Queue,
		Hour:         hour.ISO(),
		Records:      records,
		PossibleLoss: possibleLoss,
	})
	if err != nil {
		return err
	}
	return l.Client.ForMetadata().Put(ctx, key, "application/json", text)
}

// Manifest returns the manifest of window k without its objects and lost ranges. It returns nil if
// the manifest is missing or invalid.
func (l Lake) Manifest(ctx context.Context, k uint64) (*Manifest, error) {
	m, _, err := fetchManifest(ctx, l.Client, l.ManifestKey(k))
	if m == nil || err != nil {
		return nil, err
	}
	return &m.Manifest, nil
}
