package upload

import (
	"context"
	"errors"
	"fmt"

	"queen/stages"
	"queen/stages/record"
	"queen/stages/typed"
	"queen/upload/s3client"
)

// windowUpload is the window in progress. It consists of the object whose chunks are arriving, the
// finished objects whose single PUTs are in flight, and the manifest.
//
// Outline:
//
//	openObject  -> on the first chunk of an object
//	closeObject -> after its last chunk: make it visible, add it to the manifest
//	finish      -> close the last object, wait for all objects, complete the manifest
//	abort       -> discard everything in progress
//
// Only closeObject and finish make anything visible, and both wait until the job is confirmed.
type windowUpload struct {
	stage            *SendStage
	job              *stages.Job
	ext, contentType string
	manifest         *Manifest // Objects stays empty; manifestWriter streams that list
	multiObject      bool      // the layout writes one object per partition
	limits           objectLimits
	obj              *objectWriter    // the object being written, or nil
	offsetRange      *stages.Object   // of obj
	stats            stages.Stats     // of obj, set by its last chunk
	mismatches       []int64          // of all objects, for each column
	findings         []typed.Findings // of all objects
	puts             *requestGroup    // whole objects in flight
	manifestWriter   *manifestWriter
	chunks           int  // received so far
	started          bool // beforeSend has succeeded
	result           *stages.Uploaded
}

// errAlreadyUploaded ends a window that turned out to be uploaded already.
var errAlreadyUploaded = errors.New("the window is uploaded already")

// startWindow prepares a window; it sends nothing.
func (s *SendStage) startWindow(ctx context.Context, job *stages.Job) (*windowUpload, error) {
	if err := s.opts.Validate(); err != nil {
		return nil, err
	}
	in := job.Intent
	ext, contentType, err := s.opts.Describe(in.Format, in.Compression)
	if err != nil {
		return nil, err
	}

	w := &windowUpload{
		stage:       s,
		job:         job,
		ext:         ext,
		contentType: contentType,
		multiObject: in.Layout != "merged",
		manifest: &Manifest{
			Sink:        s.opts.Sink,
			Tenant:      s.opts.Tenant.String(),
			Queue:       job.Queue.Name,
			K:           in.K,
			Start:       in.Start,
			End:         in.End,
			Format:      in.Format,
			Compression: in.Compression,
			Layout:      in.Layout,
			LastID:      in.LastID,
			Dropped:     in.Dropped,
			Writer:      in.Writer,
			CommittedAt: in.At, // the intent's time, so that every attempt writes the same bytes
		},
	}
	for _, l := range job.Listing.Lost {
		w.manifest.Lost = append(w.manifest.Lost, LostRange{Partition: l.Partition, From: l.From, To: l.To})
	}
	for _, c := range in.Columns {
		w.manifest.Columns = append(w.manifest.Columns, Column{LakeColumn: c})
		w.mismatches = append(w.mismatches, 0)
	}

	w.limits = s.opts.limits(job, !w.multiObject || len(job.Listing.Partitions) == 1)
	// Subtract the chunk that the stage already holds while it waits in waitForCapacity.
	w.puts = newRequestGroup(ctx, w.limits.memory-stages.ChunkBytes, s.opts.Client.MaxConcurrency())
	w.manifestWriter = newManifestWriter(s.opts, ManifestKey(in.Prefix, s.opts.Tenant, job.Queue.Name, in.K),
		w.manifest)
	return w, nil
}

// handleChunk takes ownership of a chunk. The window's last object stays open until finish.
func (w *windowUpload) handleChunk(ctx context.Context, in stages.Chunk) error {
	w.addColumnCounts(in.Stats) // even if the window is uploaded already, because its manifest may lack them
	if w.result != nil {
		in.Release()
		return nil
	}

	// The hashes cover only the bytes that arrive here, so they would not reveal a missing chunk.
	w.chunks++
	if in.Number != 0 && (in.Number != w.chunks || in.Size != len(in.Data)) {
		in.Release()
		return fmt.Errorf("%w: expected chunk %d, got chunk %d with %d of its %d bytes",
			stages.ErrAltered, w.chunks, in.Number, len(in.Data), in.Size)
	}
	return w.ignoreAlreadyUploaded(w.writeChunk(ctx, in))
}

// ignoreAlreadyUploaded returns err, unless the window needs no upload. In that case it discards
// the uploads in progress.
func (w *windowUpload) ignoreAlreadyUploaded(err error) error {
	if errors.Is(err, errAlreadyUploaded) {
		w.abort()
		return nil
	}
	return err
}

func (w *windowUpload) writeChunk(ctx context.Context, in stages.Chunk) error {
	omitted := w.job.Intent.OmitEmpty && w.job.Listing.Records == 0
	if in.Object == nil && (w.multiObject || omitted) { // the end of a window without objects
		in.Release()
		return nil
	}

	if err := w.openObject(in.Object); err != nil {
		in.Release()
		return err
	}
	if err := w.waitForCapacity(in); err != nil {
		in.Release()
		return err
	}
	if err := w.obj.write(ctx, in); err != nil || (!in.EndOfObject && !in.EndOfJob) {
		return err
	}

	w.obj.closeWrite()
	w.stats = in.Stats
	w.stage.lastWasMultipart = w.obj.multipart()
	if in.EndOfJob {
		return nil
	}
	return w.closeObject(ctx)
}

// openObject starts an object unless an object is open already.
func (w *windowUpload) openObject(offsetRange *stages.Object) error {
	if w.obj != nil {
		return nil
	}

	n := KeyParams{
		Tenant: w.stage.opts.Tenant,
		Queue:  w.job.Queue.Name,
		Ext:    w.ext,
		Object: offsetRange,
		First:  record.Beginning,
	}
	if w.job.Listing.Records > 0 {
		n.First = w.job.Listing.MinTS
	}
	key, err := DataKey(w.job.Intent, n)
	if err != nil {
		return err
	}

	w.obj = newObjectWriter(w.stage.opts, w.limits, key, w.contentType, !w.stage.lastWasMultipart, w.beforeSend)
	w.offsetRange = offsetRange
	return nil
}

// waitForCapacity waits until there is memory for the chunk besides the PUTs in flight. A multipart
// upload needs all the memory, so it waits for all PUTs to end.
func (w *windowUpload) waitForCapacity(in stages.Chunk) error {
	if !w.multiObject {
		return nil
	}
	if w.obj.upload != nil || w.obj.size+int64(len(in.Data)) > w.limits.putLimit {
		return w.puts.waitIdle()
	}
	return w.puts.waitForCapacity(w.obj.pendingChunks() + 1)
}

// beforeSend runs right before the first request of a window.
func (w *windowUpload) beforeSend(ctx context.Context) error {
	if w.started {
		return nil
	}
	if w.job.Redo {
		id := Identity{Sink: w.manifest.Sink, Tenant: w.stage.opts.Tenant, Queue: w.manifest.Queue}
		up, found, err := FindUploaded(ctx, w.stage.opts.Client, id, w.job.Intent)
		if err != nil {
			return err
		}
		if found {
			up.Job = w.job
			w.result = up
			return errAlreadyUploaded
		}
	}

	w.started = true
	return nil
}

// closeObject sends the rest of an object and adds it to the manifest. In a multi-object window, an
// object that fits in one PUT is sent in the background.
func (w *windowUpload) closeObject(ctx context.Context) error {
	obj := w.obj
	if err := w.job.WaitConfirmed(ctx); err != nil {
		return err
	}

	s := obj.summary()
	// Only a window without records, and without compression, may have an object of 0 bytes.
	if s.bytes == 0 && w.job.Listing.Records > 0 {
		return obj.client.WrapError(s3client.OpPut, obj.key,
			fmt.Errorf("internal error: encoder produced an empty object for %d records",
				w.job.Listing.Records))
	}

	if w.multiObject && !obj.multipart() {
		if err := w.beforeSend(ctx); err != nil {
			return err
		}
		if err := w.startPut(obj); err != nil {
			return err
		}
		w.obj = nil
	} else {
		parts, err := obj.finish(ctx)
		if err != nil {
			return err
		}
		w.obj = nil
		if parts < 2 {
			w.stage.opts.Hook(PointMidUpload)
		}
	}

	w.addToTotals(s, w.stats)
	return w.manifestWriter.addObject(ctx, Object{
		Key:     obj.key,
		Bytes:   s.bytes,
		Records: w.stats.Records,
		SHA256:  s.sha256,
		Range:   w.offsetRange,
	})
}

// startPut sends a whole object in the background. If startPut fails, the caller still owns the
// object.
func (w *windowUpload) startPut(obj *objectWriter) error {
	return w.puts.start(obj.pendingChunks(), func(ctx context.Context) error {
		if _, err := obj.finish(ctx); err != nil {
			return err
		}
		w.stage.opts.Hook(PointMidUpload)
		return nil
	})
}

// addColumnCounts adds the mismatches and the findings of an object to those of the window.
func (w *windowUpload) addColumnCounts(st stages.Stats) {
	for i, n := range st.Mismatches {
		w.mismatches[i] += n
	}
	for i, found := range st.Findings {
		if found == (typed.Findings{}) {
			continue
		}
		if w.findings == nil {
			w.findings = make([]typed.Findings, len(w.mismatches))
		}
		w.findings[i].Merge(found)
	}
}

// addToTotals adds an object to the sums of the manifest.
func (w *windowUpload) addToTotals(s objectSummary, st stages.Stats) {
	w.manifest.Bytes += s.bytes
	w.manifest.Records += st.Records
	w.manifest.Partitions += st.Partitions
	if w.manifest.Format != "jsonl" { // readers reject a JSONL manifest with mismatches
		for i, n := range st.Mismatches {
			w.manifest.Columns[i].Mismatches += n
		}
	}
	for i, stats := range st.Columns {
		c := &w.manifest.Columns[i]
		if c.Stats == nil {
			c.Stats = &typed.ColumnStats{}
		}
		c.Stats.Merge(c.Type, stats)
	}

	if st.Records == 0 {
		return
	}
	if w.manifest.MinTS == nil {
		w.manifest.MinTS = new(st.MinTS)
		w.manifest.MaxTS = new(st.MaxTS)
	}
	*w.manifest.MinTS = min(*w.manifest.MinTS, st.MinTS)
	*w.manifest.MaxTS = max(*w.manifest.MaxTS, st.MaxTS)
}

// finish closes the last object, and sends the manifest once the store has confirmed every object.
// When finish returns nil, result is set.
func (w *windowUpload) finish(ctx context.Context) error {
	if w.result != nil {
		return nil
	}

	if w.obj != nil {
		if err := w.closeObject(ctx); err != nil {
			return err
		}
	}
	if err := w.job.WaitConfirmed(ctx); err != nil { // a window may have no object
		return err
	}
	if err := w.puts.waitIdle(); err != nil {
		return err
	}

	if err := w.beforeSend(ctx); err != nil {
		return err
	}
	if err := w.manifestWriter.finish(ctx, w.manifest); err != nil {
		return err
	}

	w.puts.stop()
	w.stage.opts.Hook(PointAfterUpload)
	w.result = &stages.Uploaded{
		Job:      w.job,
		Manifest: w.manifestWriter.sidecar.out.key,
		Records:  w.manifest.Records,
		Bytes:    w.manifest.Bytes,
		MinTS:    w.manifest.oldest(),
		Lost:     stages.SummarizeLosses(w.job.Listing.Lost),
	}
	return nil
}

// uploaded returns the result of a finished window, with what the encoder has found in its columns.
func (w *windowUpload) uploaded() *stages.Uploaded {
	w.result.Mismatches = w.mismatches
	w.result.Findings = w.findings
	return w.result
}

// abort discards all uploads in progress. It is safe at any time.
func (w *windowUpload) abort() {
	w.puts.stop()
	if w.obj != nil {
		w.obj.abort()
		w.obj = nil
	}
	w.manifestWriter.abort()
}
