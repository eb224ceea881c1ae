package sink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/broker/protocol"
	"queen/commit"
	"queen/internal/sink/resume"
	"queen/internal/sink/status"
	"queen/stages/sinkapi"
	"queen/upload"
)

// maxConcurrentResumes limits how many queues one call of Resume handles at the same time.
const maxConcurrentResumes = 16

// These limit the search for queues that only the lake has, which takes a few requests per queue.
const (
	maxAbsentQueues   = 100
	absentSearchLimit = 10 * time.Second
)

// Resume finds the queues whose lake is ahead of the broker, and moves their commit pointers to the
// lake's last window. Resume works on any node, leaves all other queues alone, and can be repeated.
//
// Resume returns an error only if the sink may not write yet, or if req names a queue that the sink
// does not mirror. If a single queue fails, its error is in the response.
func (s *Sink) Resume(ctx context.Context, req protocol.ResumeRequest) (protocol.ResumeResponse, error) {
	// The roster may continue some queues, which then need no resume.
	check := s.checkOwnsLake
	if req.DryRun { // it changes nothing, and `queen lake replay` relies on it also in an unconfirmed sink
		check = s.roster.Sync
	}
	if err := check(ctx); err != nil {
		return protocol.ResumeResponse{}, err
	}

	names := slices.Clone(s.cfg.Queues)
	switch {
	case req.Queue != "" && !slices.Contains(names, req.Queue) && !s.needsRunner(req.Queue):
		return protocol.ResumeResponse{}, fmt.Errorf(
			"queue %q is not in QUEEN_S3_QUEUES, or has sinkEnabled=false", req.Queue)
	case req.Queue != "":
		names = []string{req.Queue}
	default:
		for _, info := range s.catalog.List() {
			if s.needsRunner(info.Name) {
				names = append(names, info.Name)
			}
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)

	results := make([]protocol.ResumedQueue, len(names))
	comparer, cancel := resume.NewComparer(ctx, s.log)
	defer cancel()
	checkRoster := s.roster.ResumeCheck(ctx, req.AcceptLoss)

	var group errgroup.Group
	group.SetLimit(maxConcurrentResumes)
	for i, name := range names {
		results[i] = protocol.ResumedQueue{Queue: name, Skipped: []protocol.SkippedRange{}}
		group.Go(func() error {
			if err := s.resumeQueue(ctx, &results[i], req, comparer, checkRoster); err != nil {
				results[i].Error = err.Error()
			}
			return nil
		})
	}
	_ = group.Wait() // errors are in the results

	results = slices.DeleteFunc(results, func(r protocol.ResumedQueue) bool { return r.LakeK == 0 && r.Error == "" })
	if len(results) > 0 && !req.DryRun {
		_ = s.roster.Sync(ctx) // stores the new exclusions; after a failure, the next rewrite does
	}
	resp := protocol.ResumeResponse{DryRun: req.DryRun, Checked: len(names), Queues: results}
	if req.Queue == "" {
		var err error
		if resp.Absent, err = s.findAbsentQueues(ctx, names); err != nil {
			resp.AbsentError = err.Error()
		}
		slices.Sort(resp.Absent)
	}
	return resp, nil
}

// findAbsentQueues returns the queues that the sink would block as soon as they are created. checked has
// the queues that Resume has handled. After an error, the result has the queues found until then.
func (s *Sink) findAbsentQueues(ctx context.Context, checked []string) (absent []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, absentSearchLimit)
	defer cancel()

	for name, err := range selectedQueues(ctx, s.output.client, s.cfg) {
		if err != nil {
			return absent, err
		}
		_, exists := s.catalog.Find(name)
		_, isChecked := slices.BinarySearch(checked, name)
		if exists || isChecked || slices.Contains(absent, name) {
			continue
		}

		position, err := commit.Inspect(ctx, s.kv, kvKeys(s.cfg, name))
		if err != nil {
			return absent, err
		}
		switch key, err := position.FindUnexplained(ctx, s.output.lake(s.output.client, name)); {
		case err != nil:
			return absent, err
		case key == "": // a deleted queue, or one that was resumed by name
		case len(absent) == maxAbsentQueues:
			return absent, fmt.Errorf("there are more than %d", maxAbsentQueues)
		default:
			absent = append(absent, name)
		}
	}
	return absent, nil
}

// resumeQueue resumes one queue and fills in result. If the lake is not ahead of the broker, there
// is nothing to resume, and result stays as it is.
func (s *Sink) resumeQueue(
	ctx context.Context, result *protocol.ResumedQueue, req protocol.ResumeRequest, comparer *resume.Comparer,
	checkRoster func(queue string) error,
) error {
	name := result.Queue
	position, err := commit.Inspect(ctx, s.kv, kvKeys(s.cfg, name))
	if err != nil {
		return err
	}

	lake := s.output.lake(s.output.client, name)
	key, err := position.FindUnexplained(ctx, lake)
	if err != nil {
		return err
	}

	if key == "" {
		if _, exists := s.catalog.Find(name); !exists && position.K == 0 && req.Queue != "" {
			return errors.New("neither the broker nor the lake has such a queue: check the name and the tenant")
		}
		// The operator may have removed the objects that stopped the queue.
		if q := s.queues.get(name); q != nil && q.status.State() == status.Failed && !req.DryRun {
			q.onResumed()
		}
		return nil
	}

	if current, err := position.Current(ctx); !current {
		return err // the queue is running, and has just written that object
	}
	result.BrokerK = position.K
	last, err := s.findResumePoint(ctx, lake, position.K, key)
	if err != nil {
		return err
	}

	pointer := lake.PointerTo(last, s.now())
	pointer.End = max(last.End, position.At) // never mirror a record twice
	result.LakeK = pointer.K
	result.TEnd = pointer.End.ISO()

	refusal := checkRoster(name)
	location := s.output.spec.Location()
	pointer.Series = pointer.NextSeries(location, sinkapi.OriginResume)
	info, exists := s.catalog.Find(name)
	if exists {
		excluded, err := comparer.ListSkipped(ctx, result, info.ID, lake, position.Position, last)
		if !req.AcceptLoss || !errors.Is(err, resume.ErrNotInLake) {
			refusal = errors.Join(err, refusal)
		}
		pointer.Series = pointer.ResumedSeries(location, position.Pointer.SeriesIn(location).History(), excluded)
	}
	if refusal != nil || req.DryRun {
		return refusal
	}

	// MarkResumed writes an object that warns readers that offsets may repeat. Write it before
	// moving the pointer, so that a crash in between cannot leave a resumed lake without a warning.
	if err := lake.MarkResumed(ctx, last.K, last.End); err != nil {
		return err
	}
	if err := position.MovePointer(ctx, pointer); err != nil {
		return err
	}
	if !exists && s.cfg.Iceberg { // otherwise the table would get no owner, and count as behind
		if err := s.openTable(ctx, name); err != nil {
			return err
		}
	}

	s.reporter.Resumed(*result)
	if q := s.queues.get(name); q != nil {
		// An owner on another node is not told. It notices the resume when it renews its lease.
		q.onResumed()
	}
	return nil
}

// findResumePoint returns the lake's last manifest, or an error if the queue cannot safely continue
// after that manifest. The argument unexplained is the key of an object that was found after window
// k, the broker's last committed window.
func (s *Sink) findResumePoint(
	ctx context.Context, lake upload.Lake, k uint64, unexplained string,
) (*upload.Manifest, error) {
	last, err := lake.LastAfter(ctx, k)
	if last != nil {
		unexplained, err = lake.DataAfter(ctx, last.K, last.End)
	}

	switch safe := s.log.SafeTime(); {
	case err != nil:
		return nil, err
	case unexplained != "":
		return nil, fmt.Errorf("%s belongs to a window that was never finished, and continuing could put its records "+
			"in the lake twice: move the objects of that window out of the prefix, then resume again", unexplained)
	case last.End > safe:
		return nil, fmt.Errorf("the lake ends at %s, which is ahead of the broker's clock, %s, "+
			"so new records would be skipped: correct the clock or wait, then resume again", last.End.ISO(), safe.ISO())
	case last.Sink != s.cfg.Name:
		return nil, fmt.Errorf("the lake belongs to sink %q, not to %q: use that name, or a new prefix",
			last.Sink, s.cfg.Name)
	}
	return last, nil
}
