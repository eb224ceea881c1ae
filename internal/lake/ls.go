package lake

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"queen/internal/base/human"
)

// Entry is one line of a listing. Which fields are set depends on its kind.
type Entry struct {
	// Kind is one of:
	//   - queue: the heading before the entries of a queue;
	//   - object: a data object;
	//   - window: a window without objects;
	//   - checkpoint: the list of each partition's next offset after Window;
	//   - resume: a marker that `queen lake resume` continued the lake after Window;
	//   - gap: the windows from Window to LastWindow have no manifest;
	//   - invalid: a manifest that cannot be parsed.
	Kind       string `json:"kind"`
	Tenant     string `json:"tenant"`
	Queue      string `json:"queue"`
	Window     uint64 `json:"window,omitempty"`
	LastWindow uint64 `json:"lastWindow,omitempty"`
	Start      string `json:"start,omitempty"`
	End        string `json:"end,omitempty"`
	Records    int64  `json:"records"` // without the erased ones
	Bytes      int64  `json:"bytes"`
	Lost       int64  `json:"lost,omitempty"` // the window's lost records; set only in its first entry
	Erased     int64  `json:"erased,omitempty"`
	Key        string `json:"key,omitempty"`
	Problem    string `json:"problem,omitempty"`
}

func (e Entry) String() string {
	text := fmt.Sprintf("  %10d  ", e.Window)
	switch e.Kind {
	case "queue":
		return QueuePath(e.Tenant, e.Queue)
	case "gap":
		return text + fmt.Sprintf("to %d have no manifest", e.LastWindow)
	case "checkpoint":
		return text + fmt.Sprintf("checkpoint  %s  %s", human.Bytes(e.Bytes), e.Key)
	case "resume":
		return text + "resumed after this window; offsets may repeat or jump"
	case "invalid":
		return text + e.Key + " " + e.Problem
	}

	text += fmt.Sprintf("%s  %s  %9d records  %7s", e.Start, e.End, e.Records, human.Bytes(e.Bytes))
	if e.Key != "" {
		text += "  " + e.Key
	}
	if e.Lost > 0 {
		text += fmt.Sprintf("  %d lost", e.Lost)
	}
	if e.Erased > 0 {
		text += fmt.Sprintf("  %d erased", e.Erased)
	}
	if e.Problem != "" {
		text += " (" + e.Problem + ")"
	}
	return text
}

// List calls its callback with an Entry for every object. The entry has the number and the time
// range of the object's window. The summary counts the objects, and counts a problem for each
// window that is missing between two others. Only manifests are read.
func List(ctx context.Context, store Store, o Options, each func(Entry)) (Summary, error) {
	r := NewReader(store, o)
	queues, err := r.Queues(ctx)
	if err != nil {
		return r.Summary, err
	}

	defer Expect(store, PlanEach(queues, (*QueueKeys).PlanManifests))()
	for _, q := range queues {
		r.Summary.Queues++
		emit := func(e Entry) {
			e.Tenant = q.Tenant
			e.Queue = q.Queue
			each(e)
		}
		emit(Entry{Kind: "queue"})

		ks := slices.Sorted(maps.Keys(q.Manifests))
		for i, k := range ks {
			if i > 0 && k != ks[i-1]+1 {
				r.countGap(k - ks[i-1] - 1)
				emit(Entry{Kind: "gap", Window: ks[i-1] + 1, LastWindow: k - 1})
			}
			if err := r.listWindow(ctx, q, k, emit); err != nil {
				return r.Summary, err
			}

			if point, ok := q.Checkpoints[k]; ok {
				r.Summary.Checkpoints++
				emit(Entry{Kind: "checkpoint", Window: k, Bytes: point.Size, Key: point.Key})
			}
			if slices.Contains(q.Resumes, k) {
				r.Summary.Resumes++
				emit(Entry{Kind: "resume", Window: k})
			}
		}
	}
	return r.Summary, nil
}

func (r *Reader) listWindow(ctx context.Context, q *QueueKeys, k uint64, emit func(Entry)) error {
	key := q.Manifests[k].Key
	text, err := ReadText(ctx, r.Store, key)
	if err != nil {
		return err
	}
	m, err := ParseManifest(text)
	if err != nil {
		r.Summary.Problems++
		emit(Entry{Kind: "invalid", Window: k, Key: key, Problem: err.Error()})
		return nil
	}

	if r.skipIfCollected(ctx, q, &m) {
		return nil
	}

	r.Summary.Windows++
	r.Summary.Records += m.LiveRecords()
	r.Summary.Erased += m.Erased.Records()
	r.Summary.Bytes += m.StoredBytes()
	r.Summary.Lost += m.LostRecords()

	window := Entry{Kind: "window", Window: m.K, Start: FormatTime(max(m.Start, 0)), End: FormatTime(m.End)}
	window.Lost = m.LostRecords()
	if len(m.Objects) == 0 {
		emit(window)
	}

	for _, o := range m.Objects {
		r.Summary.Objects++
		e := window
		window.Lost = 0
		e.Kind = "object"
		e.Records = m.LiveRecordsIn(o)
		e.Erased = m.Erased.In(o).Records()
		e.Bytes = o.Bytes
		e.Key = o.Key
		if !q.has(o) {
			r.Summary.Problems++
			e.Problem = "missing"
		}
		emit(e)
	}
	return nil
}
