package lake

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"queen/internal/base/human"
	"queen/stages/record"
)

// markerHourLayout is the form of the hour in the key of a marker.
const markerHourLayout = "2006-01-02T15"

// hourMarkers holds the markers of one queue (docs/reference/formats.md 7.8), and what its manifests say
// about their hours. The keys of both maps are the starts of hours.
type hourMarkers struct {
	keys    map[record.Micros]string
	records map[record.Micros]int64
	begin   record.Micros // the start of the first window that was counted, or 0
}

// count adds a window. The receiver may be nil.
func (h *hourMarkers) count(m *Manifest) {
	if h == nil {
		return
	}
	if len(h.records) == 0 {
		h.begin = m.Start
	}
	h.records[dayEnd(m.Start, true)-hourMicros] += m.Records
}

const hourMicros = record.Micros(3600 * 1_000_000)

// checkMarkers compares the markers of a queue with its manifests, except for hours that may have had an
// expired or skipped window.
func (a *audit) checkMarkers(ctx context.Context, q *queueKeys) error {
	h := q.markers
	if h == nil {
		return nil
	}

	for _, hour := range slices.Sorted(maps.Keys(h.keys)) {
		if q.unaudited() > 0 && (len(h.records) == 0 || hour < h.begin) {
			continue
		}

		text, err := a.read(ctx, h.keys[hour])
		if err != nil {
			return err
		}

		var marker struct {
			Hour    string
			Records int64
		}
		switch {
		case json.Unmarshal(text, &marker) != nil || marker.Hour != iso(hour):
			a.reportf(h.keys[hour], "is not a marker of that hour")
		case marker.Records != h.records[hour]:
			a.reportf(h.keys[hour], "says that the hour is complete with %s, but its manifests have %d",
				human.Count(marker.Records, "record"), h.records[hour])
		}
	}
	return nil
}
