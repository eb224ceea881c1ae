package lake

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"queen/internal/adminclient"
	"queen/internal/cli/repush"
	"queen/internal/lake"
	"queen/stages/record"
)

// span describes which records of a window a replay has pushed. The replay has read the first Rows
// records of the window, and has pushed those with From <= ts < To. A replay has one span per
// window, and Rows grows with each batch. Rows includes the erased records, so an erasure does not
// change the meaning of a span.
type span struct {
	From record.Micros `json:"from"`
	To   record.Micros `json:"to"`
	Rows int64         `json:"rows"`
}

func (s span) upTo(rows int64) span { return span{From: s.From, To: s.To, Rows: rows} }

func (s span) covers(other span) bool {
	return s.From <= other.From && other.To <= s.To && other.Rows <= s.Rows
}

// hasRecord reports whether the replay has pushed the record at a place.
func (s span) hasRecord(p place) bool {
	return s.covers(span{From: p.ts, To: p.ts + 1, Rows: p.index + 1})
}

// spans is the value of a progress entry. It says which records of one window the target queue has.
type spans []span

// progressKey returns the key of a window's progress entry. The key depends on the window's time
// range and committed record count, not on the lake's location. So a copy of the lake has the same keys,
// while the lake of another broker has different keys.
func progressKey(queueID string, q lake.Queue, w lake.Window) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%s/%d/%d/%d", q.Tenant, q.Name, w.MinTS, w.MaxTS, w.Records))
	return fmt.Sprintf("%s:%x", queueID, sum[:16])
}

func (p spans) covers(s span) bool {
	return slices.ContainsFunc(p, func(have span) bool { return have.covers(s) })
}

// with returns p with s added, and without the spans that s covers.
func (p spans) with(s span) spans {
	return append(slices.DeleteFunc(slices.Clone(p), s.covers), s)
}

// lastProgress returns the newest span that any replay has pushed to a queue, and the key of that
// span's entry. The key is empty if nothing has been replayed into the queue.
func lastProgress(ctx context.Context, broker *adminclient.Client, queueID string) (key string, last span, _ error) {
	err := broker.ScanEntries(ctx, repush.Namespace, queueID+":", func(doc adminclient.Entry) error {
		var pushed spans
		err := json.Unmarshal(doc.Value, &pushed)
		for _, s := range pushed {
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
