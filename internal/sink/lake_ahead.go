package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/broker/protocol"
	"queen/commit"
	"queen/internal/config"
	"queen/internal/sink/resume"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

// After a restore from a backup, the lake may have windows that the broker does not know. This file
// keeps the broker from overwriting those windows, and lets an operator move the commit pointer to
// the end of the lake. See docs/recovery.md.

// maxConcurrentResumes limits how many queues one call of Resume handles at the same time.
const maxConcurrentResumes = 16

// These limit the search for queues that only the lake has, which takes a few requests per queue.
const (
	maxAbsentQueues   = 100
	absentSearchLimit = 10 * time.Second
)

func (o *output) lake(client *s3client.Client, queue string) upload.Lake {
	return upload.Lake{Client: client, Identity: o.identity(queue), Prefix: o.cfg.Prefix}
}

// checkLakeAhead blocks the queue if the bucket has a window that is neither committed nor covered by
// the open intent.
func (o *queueOutput) checkLakeAhead(ctx context.Context, p commit.Position) error {
	key, err := p.FindUnexplained(ctx, o.lake(o.leased, o.name))
	return cmp.Or(err, o.blockOn(key, p.K))
}

// checkUnwritten blocks the queue if window k already has a manifest. This catches two cases that
// checkLakeAhead misses: another broker has begun to write to the same prefix, or the bucket has an
// old window that checkLakeAhead did not probe.
func (o *queueOutput) checkUnwritten(ctx context.Context, k uint64) error {
	key, err := o.lake(o.leased, o.name).Conflict(ctx, k, nil)
	return cmp.Or(err, o.blockOn(key, k-1))
}

// blockOn returns the error for an unexplained object, or nil if key is empty.
func (o *queueOutput) blockOn(key string, committed uint64) error {
	if key == "" {
		return nil
	}
	if err := o.lease.Check(); err != nil {
		return err // the next owner may have written the object
	}

	position := "has no commit pointer for it"
	if committed > 0 {
		position = fmt.Sprintf("has committed only up to window %d", committed)
	}
	command := "queen lake resume"
	if o.cfg.Tenant != record.DefaultTenant {
		command += " --tenant " + o.cfg.Tenant.String()
	}

	return &blockedError{err: fmt.Errorf(
		"the bucket already holds windows of queue %q (%s), but this broker %s: "+
			"if the broker runs on the wrong data directory, correct QUEEN_RAFT_DIR; "+
			"if the lake belongs to another broker or sink, use another QUEEN_S3_PREFIX; "+
			"only after a restore or a loss of data, run `%s` to continue after the lake's last window",
		o.name, key, position, command)}
}

// FindBlockedQueue runs checkLakeAhead's test for a broker that has committed nothing, without a
// broker. It returns the first queue that cfg selects and that the sink would block, or "" if there
// is none. The number of requests grows with the number of queues, so ctx should have a deadline.
func FindBlockedQueue(ctx context.Context, client *s3client.Client, cfg *config.Sink) (string, error) {
	for queue, err := range selectedQueues(ctx, client, cfg) {
		if err != nil {
			return "", err
		}

		identity := upload.Identity{Sink: cfg.Name, Tenant: cfg.Tenant, Queue: queue}
		lake := upload.Lake{Client: client, Identity: identity, Prefix: cfg.Prefix}
		key, err := commit.Position{}.FindUnexplained(ctx, lake)
		if err != nil {
			return "", err
		}
		if key != "" {
			return queue, nil
		}
	}
	return "", nil
}

// selectedQueues yields the queues that cfg names, and then those with objects in the lake that its
// patterns match. It may yield a queue more than once.
func selectedQueues(ctx context.Context, client *s3client.Client, cfg *config.Sink) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for _, queue := range cfg.Queues {
			if !yield(queue, nil) {
				return
			}
		}

		if !cfg.All && len(cfg.Patterns) == 0 {
			return
		}
		for _, root := range []string{
			sinkapi.MetadataRoot(cfg.Prefix, cfg.Tenant, ""), sinkapi.DataRoot(cfg.Prefix, cfg.Tenant, ""),
		} {
			root = strings.TrimSuffix(root, "/") // now it ends in queue=
			for after := ""; ; {
				key, err := firstKey(ctx, client, root, after)
				if err != nil {
					yield("", err)
					return
				}
				if key == "" {
					break
				}

				escaped, _, _ := strings.Cut(strings.TrimPrefix(key, root), "/")
				after = max(key, root+escaped+"0") // skips the rest of the directory: 0 follows / in ASCII
				queue, err := url.PathUnescape(escaped)
				if err == nil && cfg.MatchesPattern(queue) != sinkstate.NotSelected && !yield(queue, nil) {
					return
				}
			}
		}
	}
}

// firstKey returns the first key with a prefix that sorts after the given key, or "".
func firstKey(ctx context.Context, client *s3client.Client, prefix, after string) (string, error) {
	for object, err := range client.ListPaged(ctx, prefix, after, 1) {
		return object.Key, err
	}
	return "", nil
}

// Resume finds the queues whose lake is ahead of the broker, and moves their commit pointers to the
// lake's last window. Resume works on any node, leaves all other queues alone, and can be repeated.
//
// Resume returns an error only if the sink may not write yet, or if req names a queue that the sink
// does not mirror. If a single queue fails, its error is in the response.
func (s *Sink) Resume(ctx context.Context, req protocol.ResumeRequest) (protocol.ResumeResponse, error) {
	// The roster may continue some queues, which then need no resume.
	if err := s.roster.Sync(ctx); err != nil {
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
