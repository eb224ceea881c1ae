package table

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/internal/base/retry"
	"queen/internal/sink/reread"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
)

// A marker tells a job that an hour of a queue is complete. Like the Iceberg table, the
// markers are written outside the pipeline, so they never delay a window.
//
// The broker says which hours are complete (sinkstate.Completeness), and the manifests say how many
// records those hours have. Neither changes once an hour is complete. So the queue's owner writes a
// marker first and notes its progress afterwards, and a repeated marker has the same bytes.

const (
	markerInterval   = time.Second
	markerRetryDelay = 10 * time.Second
	// markerBatch is how many windows may be committed before their manifests are counted. With windows
	// of a second, counting all of them at the end of the hour would delay the marker by minutes.
	markerBatch = 16
	// maxMarkerWork limits a step to 128 markers or 64 manifests, so that a queue with a backlog does not
	// delay the others.
	maxMarkerWork = 128
)

// markerSchedule says when a queue's markers need the next step. Only markerLoop uses it. The zero value
// is due at once.
type markerSchedule struct {
	through record.Micros // the step is due when the queue is complete up to this time,
	k       uint64        // or when this window is committed
	retryAt time.Time
}

// markerLoop writes the markers of the queues that this node owns, until ctx ends.
func (s *Set) markerLoop(ctx context.Context) {
	for range retry.Ticks(ctx, markerInterval) {
		if down, _ := s.env.Bucket.State(); down {
			continue
		}

		var steps errgroup.Group
		steps.SetLimit(s.workers)
		for _, t := range s.all() {
			if !t.markersMayBeDue() {
				continue
			}
			steps.Go(func() error {
				s.env.AbortOnPanic("markers of "+t.queue.Name, func() { t.runMarkerStep(ctx) })
				return nil
			})
		}
		_ = steps.Wait() // each step reports its own error
	}
}

// markersMayBeDue is cheap enough to be called for every queue every second.
func (t *Runner) markersMayBeDue() bool {
	// After a restore, the lake may have windows that the broker does not know. Their hours would look
	// empty, so the check of the lake comes first.
	if !t.queue.Owner.LakeChecked() || t.queue.Lease.Check() != nil {
		t.markers = markerSchedule{}
		return false
	}
	manyWindows := t.queue.Owner.HasCommitted(t.markers.k)
	return (manyWindows || t.set.env.Log.SafeTime() >= t.markers.through) && !t.set.env.Now().Before(t.markers.retryAt)
}

func (t *Runner) runMarkerStep(ctx context.Context) {
	c, err := t.set.env.Queues.Completeness(t.queue.Name)
	isDue := c.Through >= t.markers.through || c.Pointer.K >= t.markers.k
	if err == nil && c.Sink != "" && !c.Stopped && isDue {
		err = t.writeMarkers(ctx, c)
	}
	if err == nil || ctx.Err() != nil || t.queue.Lease.Check() != nil {
		return
	}
	t.markers = markerSchedule{retryAt: t.set.env.Now().Add(markerRetryDelay)}
	if !errors.Is(err, errMarkersChanged) {
		t.queue.Status.Retrying("marker", fmt.Errorf("write the hour markers: %w", err))
	}
}

// writeMarkers counts the records of new windows, and writes the markers of the hours that are complete.
func (t *Runner) writeMarkers(ctx context.Context, c sinkstate.Completeness) error {
	entry, err := t.loadMarkers(ctx, c)
	if err != nil {
		return err
	}
	before := entry.Markers
	next, err := t.advanceMarkers(ctx, c, &entry.Markers)
	if entry.Markers != before { // also after an error, so that a bucket that often fails sees progress
		err = errors.Join(err, t.storeMarkers(ctx, &entry))
	}
	t.markers = next
	return err
}

// advanceMarkers updates m after each request, and returns when to call it again.
func (t *Runner) advanceMarkers(
	ctx context.Context, c sinkstate.Completeness, m *sinkstate.Markers,
) (next markerSchedule, err error) {
	lake := t.set.lake(t.queue.Leased, t.queue.Name)
	var window *upload.Manifest // of window m.K+1, once it has been read
	for range maxMarkerWork {
		switch {
		case window == nil && m.K < c.Pointer.K:
			begun := t.set.env.Now()
			if window, err = lake.Manifest(ctx, m.K+1); err != nil {
				return next, err
			}
			if window == nil {
				if t.markerMisses.Confirm(m.K+1, begun, t.set.env.Now()) != nil {
					return markerSchedule{retryAt: t.set.env.Now().Add(reread.Delay)}, nil
				}
				t.skipMarkers(m, c.Pointer.K, c.Pointer.End, "a manifest is missing or invalid")
			}
		case window != nil && window.Start < m.End():
			t.countWindow(m, window)
			window = nil
		case m.End() <= c.Through:
			_, possibleLoss := c.FindLoss(m.Hour, m.End())
			if err := lake.MarkHour(ctx, m.Hour, m.Records, possibleLoss); err != nil {
				return next, err
			}
			m.Hour = m.End()
			m.Records = 0
		case window != nil: // it belongs to a later hour, so more windows would change nothing
			return markerSchedule{through: m.End(), k: math.MaxUint64}, nil
		default:
			return markerSchedule{through: m.End(), k: m.K + markerBatch}, nil
		}
	}
	return markerSchedule{}, nil
}

// countWindow adds window m.K+1, which begins before the end of the hour m.Hour.
func (t *Runner) countWindow(m *sinkstate.Markers, window *upload.Manifest) {
	m.K++
	switch {
	case window.Records == 0 || window.End <= m.Hour:
	case window.Start < m.Hour || window.End > m.End():
		t.skipMarkers(m, m.K, window.End, "a node with another QUEEN_S3_ALIGN has written a window")
	default:
		m.Records += window.Records
	}
}

// skipMarkers continues after window k, which ends at end. The hours up to there get no marker, because
// the number of their records is unknown.
func (t *Runner) skipMarkers(m *sinkstate.Markers, k uint64, end record.Micros, why string) {
	hour := max(m.Hour, sinkstate.CeilHour(end))
	t.queue.Status.MarkersSkipped(m.Hour, hour, why)
	m.Hour = hour
	m.K = k
	m.Records = 0
}

// markersEntry is a queue's Markers entry with its version, which is 0 if the entry does not exist.
type markersEntry struct {
	sinkstate.Markers
	version uint64
}

var errMarkersChanged = errors.New("another node has changed the progress of the markers")

// OpenMarkers fixes the first hour that gets a marker. Call it before the queue's next window.
func (t *Runner) OpenMarkers(ctx context.Context) error {
	if !t.set.env.Config.HourMarkers {
		return nil
	}
	c, err := t.set.env.Queues.Completeness(t.queue.Name)
	if err == nil && c.Sink != "" {
		_, err = t.loadMarkers(ctx, c)
	}
	return err
}

// loadMarkers reads the queue's entry. If the queue's current series of windows has none, loadMarkers
// writes an entry for the first hour of which the lake gets every record.
func (t *Runner) loadMarkers(ctx context.Context, c sinkstate.Completeness) (entry markersEntry, _ error) {
	key := sinkstate.MarkersKey(t.set.env.Config.Name, t.queue.Name)
	results, _, err := t.set.env.KV.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpGet, Key: key}})
	if err != nil {
		return entry, fmt.Errorf("read KV entry %s: %w", key, err)
	}

	entry.version = results[0].Entry.Version
	series := c.Pointer.SeriesIn(t.set.env.Lake())
	isValid := json.Unmarshal(results[0].Entry.Value, &entry.Markers) == nil
	if isValid && entry.Lake == series.Lake && entry.First == series.First {
		return entry, nil
	}

	entry.Markers = sinkstate.Markers{Lake: series.Lake, First: series.First, K: c.Pointer.K}
	switch {
	case c.Pointer.K >= series.First: // the markers were turned on later
		entry.Hour = sinkstate.CeilHour(c.Pointer.End)
	case c.Since > 0:
		entry.Hour = sinkstate.CeilHour(c.Since)
	default:
		entry.Hour = c.Created.Floor(time.Hour)
	}
	return entry, t.storeMarkers(ctx, &entry)
}

func (t *Runner) storeMarkers(ctx context.Context, entry *markersEntry) error {
	key := sinkstate.MarkersKey(t.set.env.Config.Name, t.queue.Name)
	value, err := sinkapi.MarshalEntry(entry.Markers)
	if err != nil {
		return err
	}

	op := sinkapi.Op{Kind: sinkapi.OpPut, Key: key, Value: value, Forever: true, Expect: &entry.version, Required: true}
	results, conflict, err := t.set.env.KV.Batch(ctx, []sinkapi.Op{op})
	switch {
	case err != nil:
		return fmt.Errorf("write KV entry %s: %w", key, err)
	case conflict != nil:
		return errMarkersChanged
	}

	entry.version = results[0].Entry.Version
	return nil
}
