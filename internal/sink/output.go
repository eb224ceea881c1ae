package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/commit"
	"queen/encode"
	"queen/internal/config"
	"queen/internal/sink/status"
	"queen/internal/sinkstate"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/stages/typed"
	"queen/upload"
	"queen/upload/s3client"
	"queen/window"
)

const (
	// maxKVKey is the longest key that the KV store accepts, in bytes.
	maxKVKey = 512
)

// output is where and how a sink writes windows. Only its atomic fields change while the sink serves.
type output struct {
	*env
	client   *s3client.Client
	bucket   *bucketMonitor
	applied  sinkstate.LocalKV
	reporter *status.Reporter
	spec     commit.OutputSpec
	format   encode.Format
	plan     memoryPlan // for a large window in format, at the configured fetch concurrency
	key      string     // see Options.Key
	abort    func()     // see Options.Abort

	clusterVersion func() int // may be nil

	otherEndpoints atomic.Bool // see sinkstate.Binding.OtherEndpoints

	account *stages.Account // active from the first successful probe of the bucket until Run returns

	slowMu     sync.Mutex          // orders the changes of slowQueues and the calls of account.SetSlow
	slowQueues atomic.Int32        // see stallWatch
	newWindows *semaphore.Weighted // see queueAccount
}

// newOutput returns the output of a sink, with a new S3 client. While contended returns true, the
// client does not retry a request that times out. The request's queue then gives up its worker and
// its memory, which other queues are waiting for.
func newOutput(
	env *env, opts Options, format encode.Format, reporter *status.Reporter, contended func() bool,
) (*output, error) {
	cfg := env.cfg
	o := &output{
		env: env,
		spec: commit.OutputSpec{
			Layout:   cfg.Layout,
			Align:    cfg.Align,
			Prefix:   cfg.Prefix,
			Bucket:   cfg.Bucket,
			Endpoint: cfg.Endpoint,
		}.WithFormat(format),
		applied:  opts.Applied,
		reporter: reporter,
		format:   format,
		plan:     env.shared.planFor(cfg, format, cfg.FetchConcurrency),
		key:      opts.Key,
		abort:    opts.Abort,

		clusterVersion: opts.ClusterVersion,

		account:    env.shared.budget.NewAccount(),
		newWindows: semaphore.NewWeighted(maxNewWaiters),
	}
	o.bucket = &bucketMonitor{env: env, reporter: reporter, requested: make(chan struct{}, 1)}

	client := BucketOptions(cfg)
	if cfg.Tenant != record.DefaultTenant {
		client.Policy = &opts.TenantPolicy
	}
	client.Dial = opts.Dial
	client.MaxConns = opts.MaxConns
	client.Random = env.random
	client.Contended = contended
	client.AbortTimeout = o.abortTimeout
	client.Observe = o.bucket.observeResponse
	client.OnAttempt = o.bucket.watchAttempt
	client.OnEncryption = reporter.EncryptionChecked

	var err error
	o.client, err = s3client.New(client)
	if err != nil {
		return nil, err
	}
	o.bucket.client = o.client.ForProbes()
	o.bucket.link = o.client.Link
	return o, nil
}

// BucketOptions returns the options for a client of a sink's bucket. The sink and all commands build
// their clients from it, so that a setting applies to each of them.
func BucketOptions(s *config.Sink) s3client.Options {
	opts := s3client.Options{
		Endpoint:              s.Endpoint,
		Region:                s.Region,
		Bucket:                s.Bucket,
		AccessKey:             s.AccessKey,
		SecretKey:             s.SecretKey,
		SessionToken:          s.SessionToken,
		UseDefaultCredentials: s.Ambient,
		RoleARN:               s.RoleARN,
		ExternalID:            s.ExternalID,
		PathStyle:             s.UsesPathStyle(),
		ExpectedOwner:         s.ExpectedOwner,
		SSE:                   s.SSE,
		KMSKeyID:              s.SSEKMSKeyID,
		StorageClass:          s.StorageClass,
		ACL:                   s.ACL,
	}
	if s.KeyFiles != (config.KeyFiles{}) {
		opts.ReadKeys = s.ReadKeys
	}
	return opts
}

// linkReport returns nil unless the link to the bucket is saturated.
func (o *output) linkReport() *status.LinkReport {
	link := o.client.Link()
	if !link.Saturated {
		return nil
	}
	return &status.LinkReport{BytesPerSecond: math.Round(link.BytesPerSecond)}
}

// abortTimeout limits the request that aborts a failed multipart upload.
//
// A drain leaves the last tenth of the grace period for cleaning up: 3 s of 30 s. Half of that time
// is for releasing the sink leases. The other half must cover two aborts: one for an object and one
// for the manifest. An abort may first wait a quarter of its timeout for the id of the upload. So
// the timeout is a fiftieth of the grace period.
func (o *output) abortTimeout() time.Duration {
	timeout := s3client.MaxAbortTimeout
	// Others may be waiting for the window's memory, or another node for the queue.
	if down, _ := o.bucket.State(); down || o.Slow() {
		timeout = stallTimeout / 4
	}
	if o.lifecycle.isStopping() {
		return min(timeout, o.cfg.ShutdownGrace/50)
	}
	return timeout
}

// rules returns the rules that close the windows of a queue with the given number of partitions.
func (o *output) rules(format encode.Format, maxWindow time.Duration, partitions int) window.Rules {
	plan := o.shared.planFor(o.cfg, format, o.cfg.FetchConcurrency)
	return window.Rules{
		Target: max(1, o.cfg.TargetBytes),
		// A window's age is measured on the log clock, but the cutter's watermark trails that clock by
		// the guard. Subtracting the guard may leave nothing, so MinInterval keeps windows apart.
		MaxAge:      maxWindow - o.cfg.SafeGuard,
		MinInterval: maxWindow,
		Align:       window.Align(o.cfg.Align),
		MaxAppends:  plan.maxAppends(int64(partitions), o.cfg.Layout),
	}
}

// adaptIntent checks that this node can redo the window of an intent. The node must have the
// intent's encryption key, and support its format and layout. If a build with another
// encoder began the window, adaptIntent returns the intent with this build's encoder. Otherwise it
// returns the intent unchanged.
func (o *output) adaptIntent(in sinkapi.Intent) (sinkapi.Intent, error) {
	if err := o.canDecrypt(in.Key); err != nil {
		return in, err
	}
	if _, err := upload.DataPattern(in, o.cfg.Tenant, "q"); err != nil {
		return in, err
	}

	_, err := o.shared.formats.Check(in)
	if other, ok := errors.AsType[*encode.EncoderError](err); !ok || other == nil {
		return in, err
	}
	format, err := o.shared.formats.Lookup(in.Format, in.Compression, in.Level)
	if err != nil {
		return in, err
	}

	in.Writer = format.Writer()
	in.Encoder = format.Encoder()
	in.Level = format.Level()
	// The previous owner may still upload its manifest. A new time keeps that manifest from being
	// mistaken for the result of the new intent.
	in.At = record.MicrosOf(o.now()).ISO()
	return in, nil
}

// canDecrypt returns an error unless this node has the key with the given fingerprint.
func (o *output) canDecrypt(key string) error {
	if key == "" || key == o.key {
		return nil
	}
	return fmt.Errorf("its payloads are encrypted with key %s and this node has %s", key, cmp.Or(o.key, "none"))
}

func (o *output) identity(queue string) upload.Identity {
	return upload.Identity{Sink: o.cfg.Name, Tenant: o.cfg.Tenant, Queue: queue}
}

func (o *output) crashPoint(point string) {
	if point == o.cfg.CrashAt && o.abort != nil {
		o.reporter.Crashing(point)
		o.abort()
	}
}

// queueOutput configures the stages of one queue, and checks that its windows may be written.
type queueOutput struct {
	*output
	name       string
	named      bool               // QUEEN_S3_QUEUES has the name itself
	selected   sinkstate.Selected // by QUEEN_S3_QUEUES
	lease      *commit.Lease
	leased     *s3client.Client     // sends requests only while the lease is valid
	unanswered *s3client.Unanswered // the writes of leased, and those of earlier owners
	status     *status.Queue
	partitions atomic.Int64 // the number of partitions when they were last counted
	slow       atomic.Bool  // see stallWatch
	// stalls counts how often stallWatch has cancelled the pipeline. It is reset when a window is
	// committed without a slow request.
	stalls atomic.Int32
	// established is set once this node owns the queue, has caught up with the log, and the queue
	// has a committed window. Until then, the queue counts as new. Established queues get workers
	// and memory before new queues do.
	established atomic.Bool
	watch       windowWatch
}

func (o *queueOutput) newEncoder(memory *reservation) stages.Stage[*stages.Job, stages.Chunk] {
	// The encoder works on one window at a time, and a failure ends its pipeline.
	var payload payloadCounter
	var workers, readAhead int

	chooseWorkers := func(job *stages.Job) int {
		workers = memory.workers(job.Intent.K)
		readAhead = 0
		if job.Backlog {
			readAhead = workers
		}
		return workers
	}

	read := func(
		ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
	) error {
		advised := *list
		advised.ReadAhead = readAhead
		return o.readBodies(ctx, &advised, appends, into)
	}

	encoded := func(job *stages.Job, chunks int64) {
		memory.shrink(job, chunks)
		if job.Finished == nil && len(job.Sorted) > 0 {
			bytes := payload.take(&job.Listing)
			o.status.WindowEncoded(status.Encoding{
				K:              job.Intent.K,
				PayloadBytes:   bytes,
				RecordOverhead: float64(job.Listing.Weight-bytes) / float64(max(job.Listing.Records, 1)),
				Workers:        workers,
			})
		}
	}

	encoder := encode.New(o.shared.formats, payload.count(read), chooseWorkers, &o.shared.chunks, o.cfg.Tenant)
	return limitedEncoder{Stage: encoder, permits: o.shared.encoders, encoded: encoded}
}

func (o *queueOutput) readBodies(
	ctx context.Context, list *record.Listing, appends []record.Append, into func(int, record.Body) error,
) error {
	err := o.log.Bodies(ctx, list, appends, into)
	if ctx.Err() == nil && !errors.Is(err, sinkapi.ErrUnknownQueue) {
		o.status.Fetched(err)
	}
	return err
}

func (o *output) uploadOptions(client *s3client.Client) upload.StageOptions {
	return upload.StageOptions{
		Client:    client,
		Chunks:    &o.shared.chunks,
		Sink:      o.cfg.Name,
		Tenant:    o.cfg.Tenant,
		PartSize:  o.plan.part,
		Threshold: o.plan.threshold,
		Hook:      o.crashPoint,

		PartsInMemory: o.plan.parts,
		KeepThreshold: o.cfg.MultipartThresholdSet,
		Describe:      o.shared.formats.Describe,
	}
}

func (o *queueOutput) commitOptions(cur *cursor, memory *reservation) commit.Options {
	opts := commit.Options{
		Ledger:             cur.ledger,
		WindowLock:         commit.NewWindowLock(),
		Output:             o.spec.WithFormat(cur.format),
		MaxRequestDuration: sinkapi.RequestDeadline,
		Columns:            func() []typed.Column { return o.currentInfo(cur).Columns },
		Dropped:            func() []typed.Column { return o.currentInfo(cur).Dropped },
		MaxRules:           o.maxRules,
		Uploads:            o,
		ResolveIntent:      o.adaptIntent,
		Moved:              o.reportMoved,
		Waiting:            o.status.WaitingForOldUploads,
		Crash:              o.crashPoint,
		Memory:             memory,
		BeforeCommit:       o.checkAfterOutage,
		BeforeWindow: func(ctx context.Context, w stages.Window) error {
			return o.beforeWindow(ctx, w, memory.Held(w.K) > 0)
		},
		BeforeIntent: func(context.Context, stages.Window) (sinkapi.QueueInfo, error) {
			return o.checkBeforeIntent(cur)
		},
		AfterIntent: func() { o.status.Enter(status.Upload) },
	}

	if cur.settings.autoColumns {
		opts.InferColumns = columnScanner{out: o, queue: cur.queue.ID, memory: memory}.inferColumns
	}
	return opts
}

// FindUpload implements commit.UploadFinder.
//
// The manifest of a JSONL window lacks the mismatches, so a rejected amount would go unreported. A window
// with declared columns is therefore encoded again, unless that needs another encoder. The upload stage
// finds the manifest too, and sends nothing.
func (o *queueOutput) FindUpload(ctx context.Context, job *stages.Job) (*stages.Uploaded, bool, error) {
	in := job.Intent
	up, ok, err := upload.FindUploaded(ctx, o.leased, o.identity(o.name), in)
	if !ok {
		return nil, false, err
	}

	o.status.UploadFound(in.K)
	if format, err := o.shared.formats.Check(in); err == nil && encode.OnlyChecks(format, in.Columns) {
		return nil, false, nil
	}
	return up, true, nil
}

// reportMoved logs that an earlier attempt at a window may have left objects in another lake.
func (o *queueOutput) reportMoved(begun sinkapi.Intent) {
	keys, _ := upload.DataPattern(begun, o.cfg.Tenant, o.name) // adaptIntent has already checked for this error
	o.status.BucketChanged(begun.K, begun.Endpoint+"/"+begun.Bucket, keys)
}

// checkName rejects a queue name that is too long for object keys or KV keys.
func (o *queueOutput) checkName() error {
	if err := upload.ValidateKeyLengths(o.cfg.Prefix, o.cfg.Tenant, o.name, o.cfg.Layout); err != nil {
		return err
	}
	if n := kvKeys(o.cfg, o.name).MaxLen(); n > maxKVKey {
		reason := fmt.Sprintf("its name is too long: its KV keys would have %d bytes, the limit is %d", n, maxKVKey)
		return &upload.KeyError{Queue: o.name, Reason: reason}
	}
	return nil
}

// checkEncryptionKey rejects a queue that this node cannot decrypt. This node would write encrypted
// envelopes where a node with the key writes plain payloads, so two attempts at a window would
// differ.
func (o *queueOutput) checkEncryptionKey(info sinkapi.QueueInfo) error {
	if err := o.canDecrypt(info.Key); err != nil {
		err = fmt.Errorf("queue %q: %w: start this node with that QUEEN_ENCRYPTION_KEY", o.name, err)
		return &commit.Error{Kind: commit.Fatal, Err: err}
	}
	return nil
}

// beforeWindow checks that the bucket does not have the window yet, unless the window repeats an
// earlier attempt. It also checks that the queue is still mirrored. If the bucket is not responding,
// beforeWindow first waits for a response. It does not wait if the window already holds memory,
// because that would delay other sinks.
func (o *queueOutput) beforeWindow(ctx context.Context, w stages.Window, holdsMemory bool) error {
	o.status.Enter(status.Intent)
	if !holdsMemory {
		if err := o.bucket.WaitUntilResponsive(ctx); err != nil || w.Reason == stages.Redo {
			return err
		}
	}
	return cmp.Or(o.lakeGuard().CheckWindow(ctx, w), o.checkEnabled())
}

// checkBeforeIntent checks the encryption key again, because the window may have waited a long time
// for records or memory. It returns the queue's current info. If any record of the window is
// encrypted, that info has the fingerprint of the key.
func (o *queueOutput) checkBeforeIntent(cur *cursor) (sinkapi.QueueInfo, error) {
	info := o.currentInfo(cur)
	return info, o.checkEncryptionKey(info)
}

// currentInfo returns the queue as this node has it now. If the queue was deleted, it returns the
// old info, and listing the window will report the delete.
func (o *queueOutput) currentInfo(cur *cursor) sinkapi.QueueInfo {
	if current, ok := o.catalog.Find(o.name); ok && current.ID == cur.queue.ID {
		return current
	}
	return cur.queue
}
