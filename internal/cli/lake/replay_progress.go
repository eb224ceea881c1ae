package lake

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"queen/internal/adminclient"
	"queen/internal/lake"
	"queen/stages/record"
)

// replayNamespace is the KV namespace of the progress documents (docs/reference/formats.md).
const replayNamespace = "queen-replay"

// span describes which records of a window a replay has pushed. The replay has read the first Rows
// records of the window, and has pushed those with From <= ts < To. A replay has one span per
// window, and Rows grows with each batch.
type span struct {
	From record.Micros `json:"from"`
	To   record.Micros `json:"to"`
	Rows int64         `json:"rows"`
}

func (s span) upTo(rows int64) span { return span{From: s.From, To: s.To, Rows: rows} }

func (s span) covers(other span) bool {
	return s.From <= other.From && other.To <= s.To && other.Rows <= s.Rows
}

// progress is a KV document that says which records of one window the target queue has. The struct
// holds the document as this process last read or wrote it.
type progress struct {
	key     string
	spans   []span // the records that the target queue has
	version uint64 // 0 if there is no document
}

// progressKey returns the key of a window's progress document. The key depends on the window's time
// range and record count, not on the lake's location. So a copy of the lake has the same keys,
// while the lake of another broker has different keys.
func progressKey(queueID string, q lake.Queue, w lake.Window) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%s/%d/%d/%d", q.Tenant, q.Name, w.MinTS, w.MaxTS, w.Records))
	return fmt.Sprintf("%s:%x", queueID, sum[:16])
}

func (p *progress) covers(s span) bool {
	return slices.ContainsFunc(p.spans, func(have span) bool { return have.covers(s) })
}

// with returns p.spans with s added, and without the spans that s covers.
func (p *progress) with(s span) []span {
	return append(slices.DeleteFunc(slices.Clone(p.spans), s.covers), s)
}

func (p *progress) load(ctx context.Context, broker *adminclient.Client) error {
	err := broker.Retry(ctx, func() error {
		doc, err := broker.Entry(ctx, replayNamespace, p.key)
		p.spans = nil
		p.version = doc.Version
		if doc.Value == nil {
			return err
		}
		return json.Unmarshal(doc.Value, &p.spans)
	})
	if err != nil {
		return fmt.Errorf("read the progress: %w", err)
	}
	return nil
}

// put returns the KV operation that stores spans. The operation fails if someone else has changed
// the document since p was loaded or written.
func (p *progress) put(spans []span) map[string]any {
	return map[string]any{
		"op": "put", "ns": replayNamespace, "key": p.key, "value": spans, "forever": true,
		"expect": p.version, "required": true,
	}
}

// lastProgress returns the newest span that any replay has pushed to a queue, and the key of that
// span's document. The key is empty if nothing has been replayed into the queue.
func lastProgress(ctx context.Context, broker *adminclient.Client, queueID string) (key string, last span, _ error) {
	err := broker.ScanEntries(ctx, replayNamespace, queueID+":", func(doc adminclient.Entry) error {
		var spans []span
		err := json.Unmarshal(doc.Value, &spans)
		for _, s := range spans {
			if key == "" || s.To >= last.To {
				key = doc.Key
				last = s
			}
		}
		return err
	})
	if err != nil {
		return "", span{}, fmt.Errorf("read the progress: %w", err)
	}
	return key, last, nil
}
