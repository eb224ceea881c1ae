package commit

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"queen/internal/base/retry"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
)

// IntentStage turns a window into a job. The stage writes the window's intent, waits until this
// node has applied the intent, and lists the window's appends. A redo (a window that is repeated
// after a failure) uses the intent that is already stored.
//
// An intent must wait for the commit of the previous window, which would leave the encoder idle
// during each upload. So if memory is free, the stage emits the job early, with a preview of the
// listing, and the job is encoded ahead. After the intent, the stage lists the window again. If the
// two listings are equal, the stage confirms the job and its objects may appear. Otherwise the
// pipeline fails with ErrWindowChanged, and the next run redoes the window.
type IntentStage struct {
	opts   Options
	ledger *Ledger
	// schema belongs to the latest window, whose predecessor may not be committed yet.
	schema typed.Schema
}

var _ stages.Stage[stages.Window, *stages.Job] = (*IntentStage)(nil)

// ErrWindowChanged means that a window which was encoded ahead must be redone.
var ErrWindowChanged = errors.New("retention or a delete changed the window before its intent; encoding it again")

// NewIntentStage returns the stage for one pipeline run. Call it after Ledger.Recover.
func NewIntentStage(opts Options) *IntentStage {
	var last sinkapi.Pointer
	if opts.Ledger != nil { // otherwise Do fails
		last = opts.Ledger.pointer
	}
	schema := last.Schema()
	schema.ColumnNotices = nil
	return &IntentStage{opts: opts.withDefaults(), ledger: opts.Ledger, schema: schema}
}

// Do acquires the window lock and the window's memory and emits one job. CommitStage releases
// the lock and the memory.
func (s *IntentStage) Do(ctx context.Context, w stages.Window, emit func(*stages.Job) error) error {
	if err := s.opts.check(); err != nil {
		return fatalError("invalid commit.Options: %w", err)
	}

	job := &stages.Job{
		Queue:   s.ledger.queue,
		Redo:    w.Reason == stages.Redo,
		Backlog: w.IsBacklog(),
	}
	if !job.Redo {
		wanted := typed.Options{Columns: s.opts.Columns(), Dropped: s.opts.Dropped()}
		if err := checkNewColumns(s.schema.Columns, wanted.Columns); err != nil {
			return fatalError("invalid columns for window %d of %s: %w", w.K, s.ledger.queue.Name, err)
		}
		s.schema.MaxRules = s.opts.MaxRules()
		s.schema = s.schema.Next(wanted, w.KeyStart)
	} else if s.ledger.open != nil { // a redo is the first window of its run, so no commit is changing the ledger
		s.schema = s.ledger.open.Schema()
	}

	if !s.opts.WindowLock.tryLock() {
		if s.preview(ctx, w, job) {
			return s.emitAhead(ctx, w, job, emit)
		}
		if err := s.opts.WindowLock.lock(ctx); err != nil {
			return err
		}
	}
	if err := s.beforeWindow(ctx, w); err != nil {
		return err
	}

	acquire := func() error { return s.opts.Memory.Acquire(ctx, w, s.schema.Columns) }
	if err := s.reserveAndScan(ctx, w, acquire); err != nil {
		return err
	}

	var err error
	if job.Redo {
		err = s.redoWindow(ctx, w, job)
	} else if job.Intent, err = s.newIntent(ctx, w); err == nil {
		err = s.startWindow(ctx, job.Intent)
	}
	if err == nil && job.Finished == nil {
		job.Listing, err = s.listWindow(ctx, job.Intent)
	}
	if err != nil {
		return fmt.Errorf("begin window %d of %s: %w", w.K, s.ledger.queue.Name, err)
	}

	s.afterIntent()
	job.Seal()
	return emit(job)
}

// checkNewColumns validates wanted, unless the previous window already contains all of its columns.
func checkNewColumns(previous []typed.LakeColumn, wanted []typed.Column) error {
	for _, c := range wanted {
		if !slices.ContainsFunc(previous, func(old typed.LakeColumn) bool { return old.Equal(c) }) {
			return typed.CheckColumns(wanted)
		}
	}
	return nil
}

// Drain emits nothing.
func (s *IntentStage) Drain(context.Context, func(*stages.Job) error) error { return nil }

// preview prepares a job that is encoded ahead, and reports whether it succeeded. It drops errors.
// After a failed preview, Do handles the window in the ordinary way, and reports any error that
// occurs again.
func (s *IntentStage) preview(ctx context.Context, w stages.Window, job *stages.Job) bool {
	err := s.reserveAndScan(ctx, w, func() error {
		if !s.opts.Memory.AcquireAhead(w, s.schema.Columns) {
			return errors.New("the memory is not free")
		}
		return nil
	})

	if err == nil {
		job.Intent, err = s.newIntent(ctx, w)
	}
	if err == nil {
		store := s.ledger.store()
		job.Listing, err = store.Log.Preview(ctx, job.Queue.ID, store.Sink, w.K, w.Start, w.End)
	}
	if err != nil {
		s.opts.Memory.Release(w.K)
	}
	return err == nil
}

// emitAhead emits a previewed job, and confirms the job after the previous window's commit.
func (s *IntentStage) emitAhead(
	ctx context.Context, w stages.Window, job *stages.Job, emit func(*stages.Job) error,
) error {
	previewed := job.Listing.Digest() // the next stage sorts the listing in place
	job.Seal()
	job.Confirmed = make(chan struct{})
	if err := emit(job); err != nil {
		return err
	}

	if err := s.opts.WindowLock.lock(ctx); err != nil {
		return err
	}
	if err := s.beforeWindow(ctx, w); err != nil {
		return err
	}

	var listing record.Listing
	err := s.startWindow(ctx, job.Intent)
	if err == nil {
		listing, err = s.listWindow(ctx, job.Intent)
	}
	if err == nil && listing.Digest() != previewed {
		err = ErrWindowChanged
	}
	if err != nil {
		return fmt.Errorf("begin window %d of %s: %w", w.K, s.ledger.queue.Name, err)
	}

	s.afterIntent()
	close(job.Confirmed)
	return nil
}

func (s *IntentStage) beforeWindow(ctx context.Context, w stages.Window) error {
	if s.opts.BeforeWindow == nil {
		return nil
	}
	return s.opts.BeforeWindow(ctx, w)
}

func (s *IntentStage) afterIntent() {
	if s.opts.AfterIntent != nil {
		s.opts.AfterIntent()
	}
}

// reserveAndScan adds the automatic columns of a new window to s.schema. It leaves the window with
// the memory for all columns of s.schema, which acquire must reserve.
//
// The scan needs memory before the new columns are known, and most scans find none. If a scan does
// find some, the window releases all its memory before it asks for more, so it cannot deadlock.
func (s *IntentStage) reserveAndScan(ctx context.Context, w stages.Window, acquire func() error) error {
	if err := acquire(); err != nil {
		return err
	}
	if s.opts.InferColumns == nil || w.Reason == stages.Redo || w.Appends == 0 {
		return nil
	}

	known := len(s.schema.Columns)
	schema, err := s.opts.InferColumns(ctx, w, s.schema)
	if err == nil && len(schema.Columns) != known {
		err = typed.CheckLakeColumns(schema.Columns)
	}
	if err != nil {
		return fmt.Errorf("find the columns of window %d of %s: %w", w.K, s.ledger.queue.Name, err)
	}
	s.schema = schema
	if len(schema.Columns) == known {
		return nil
	}

	s.opts.Memory.Release(w.K)
	return acquire()
}

// newIntent returns the intent of a new window, without writing the intent.
func (s *IntentStage) newIntent(ctx context.Context, w stages.Window) (in sinkapi.Intent, err error) {
	if s.opts.InferColumns == nil {
		s.schema.Notices = nil
	}

	queue := s.ledger.queue
	if s.opts.BeforeIntent != nil {
		if queue, err = s.opts.BeforeIntent(ctx, w); err != nil {
			return in, err
		}
	}

	spec := s.opts.Output
	in = sinkapi.Intent{
		K:           w.K,
		Start:       w.KeyStart, // names the objects; the records begin at From
		End:         w.End,
		At:          record.MicrosOf(s.ledger.store().Now()).ISO(),
		Format:      spec.Format,
		Compression: spec.Compression,
		Level:       spec.Level,
		Layout:      spec.Layout,
		Align:       spec.Align,
		Prefix:      spec.Prefix,
		Bucket:      spec.Bucket,
		Endpoint:    spec.Endpoint,
		Writer:      spec.Writer,
		Encoder:     spec.Encoder,
		Key:         queue.Key,
		LastID:      s.schema.LastID,
		Columns:     s.schema.Columns,
		Dropped:     s.schema.StoredDropped(),
		Notices:     s.schema.Notices,
		OmitEmpty:   w.Reason == stages.Loss,
	}
	if w.Start != record.Beginning {
		in.From = &w.Start
	}
	return in, nil
}

// startWindow writes the intent of a new window.
func (s *IntentStage) startWindow(ctx context.Context, in sinkapi.Intent) error {
	if s.ledger.open != nil || in.K != s.ledger.pointer.K+1 {
		return corruptError("window %d does not follow the commit pointer at %d", in.K, s.ledger.pointer.K)
	}
	if err := s.writeIntent(ctx, in); err != nil {
		return err
	}
	s.opts.Crash(PointAfterIntent)
	return nil
}

// redoWindow continues with the open intent as it was written, regardless of the current settings.
// Only the lake can differ: if the sink has moved, the window belongs in the new lake.
func (s *IntentStage) redoWindow(ctx context.Context, w stages.Window, job *stages.Job) error {
	if s.ledger.open == nil || s.ledger.open.K != w.K {
		return corruptError("cannot redo window %d: its intent is not open", w.K)
	}

	begun := *s.ledger.open
	job.Intent = begun
	job.Intent.Endpoint = s.opts.Output.Endpoint
	job.Intent.Bucket = s.opts.Output.Bucket
	job.Intent.Prefix = s.opts.Output.Prefix
	resolved, err := s.resolveIntent(job.Intent)
	if err != nil {
		return fatalError("the intent of window %d is not supported by this version: %w", w.K, err)
	}

	if safe := s.ledger.store().Log.SafeTime(); job.Intent.End > safe {
		// Such a window may still get new records, so two listings could differ.
		return fatalError("KV entry %s is invalid: window %d ends at %s, after the log's safe time %s; "+
			"restore the entry or delete it",
			s.ledger.key(intentEntry), w.K, job.Intent.End.ISO(), safe.ISO())
	}

	if begun.Location() != job.Intent.Location() {
		if err := s.writeIntent(ctx, job.Intent); err != nil {
			return err
		}
		s.opts.Moved(begun)
	}

	up, ok, err := s.opts.Uploads.FindUpload(ctx, job)
	if err != nil {
		return err
	}
	if ok {
		up.Job = job
		job.Finished = up
		return nil
	}

	if !reflect.DeepEqual(resolved, job.Intent) {
		// This binary's encoder will write different bytes to the same keys. Store the new encoder
		// in the intent first. Then wait until the previous owner can have no request in flight.
		resolved.NotBefore = s.ledger.store().Log.SafeTime().Add(s.opts.MaxRequestDuration)
		job.Intent = resolved
		if err := s.writeIntent(ctx, resolved); err != nil {
			return err
		}
	}
	return s.waitNotBefore(ctx, w, job.Intent.NotBefore)
}

// resolveIntent calls Options.ResolveIntent. An intent with unknown fields is rejected first: a
// newer version wrote that intent, and the fields may affect the bytes of the window.
func (s *IntentStage) resolveIntent(in sinkapi.Intent) (sinkapi.Intent, error) {
	if in.Unknown != "" {
		return in, errors.New(in.Unknown)
	}
	return s.opts.ResolveIntent(in)
}

// waitNotBefore waits until the safe time reaches t, after which the previous owner can have no
// request in flight.
//
// redoWindow computed t as the safe time plus MaxRequestDuration, after the sink lease had changed
// hands. The previous owner starts no request once it has lost the lease, so all of its requests
// have ended by t.
//
// t is on the log clock, so neither a restart nor a drain shortens the wait. But the log clock may
// jump forward, so the full wait must also elapse on the local clock. If 90 s remained when this
// process first saw t, the process waits at least 90 s.
//
// The window's memory is released during the wait.
func (s *IntentStage) waitNotBefore(ctx context.Context, w stages.Window, t record.Micros) error {
	store := s.ledger.store()
	localDeadline := s.ledger.localNotBefore(t)
	for waited := false; ; waited = true {
		remaining := max(t.Sub(store.Log.SafeTime()), localDeadline.Sub(store.Now()))
		if remaining <= 0 && waited {
			return s.opts.Memory.Acquire(ctx, w, s.schema.Columns)
		}
		if remaining <= 0 {
			return nil
		}

		if !waited {
			s.opts.Memory.Release(w.K)
			s.opts.Waiting(w.K, remaining)
		}
		if err := s.ledger.lease.Check(); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, min(remaining, time.Second)); err != nil {
			return err
		}
	}
}

func (s *IntentStage) writeIntent(ctx context.Context, in sinkapi.Intent) error {
	value, err := sinkapi.MarshalEntry(in)
	if err != nil {
		return err
	}
	if _, err := s.ledger.write(ctx, "intent", intentEntry, value); err != nil {
		return err
	}
	s.ledger.open = &in
	return nil
}

// listWindow waits until this node has applied the intent, and lists the window.
func (s *IntentStage) listWindow(ctx context.Context, in sinkapi.Intent) (record.Listing, error) {
	backoff := retry.Backoff{First: time.Millisecond, Max: 100 * time.Millisecond}
	for n := 0; ; n++ {
		l, err := s.ledger.store().Log.Listing(ctx, s.ledger.queue.ID, s.ledger.store().Sink, in.K)
		if err == nil {
			if l.K != in.K || l.End != in.End {
				return l, corruptError("the log lists window %d up to %d, but the intent has %d up to %d",
					l.K, l.End, in.K, in.End)
			}
			return l, nil
		}
		if !errors.Is(err, sinkapi.ErrNoIntent) {
			return l, fmt.Errorf("list: %w", err)
		}

		// Another owner may have committed the window in the meantime. Listing would then return
		// ErrNoIntent forever, so the lease check must end the loop.
		if err := s.ledger.lease.Check(); err != nil {
			return l, err
		}
		if err := retry.Sleep(ctx, backoff.Delay(n)); err != nil {
			return l, err
		}
	}
}
