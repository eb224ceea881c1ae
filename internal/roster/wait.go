package roster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"queen/upload/s3client"
)

// This file implements QUEEN_S3_WAIT_FOR_ROSTER. Without that setting, a node becomes ready even if it cannot read
// the roster, and the first client may then create a queue of the lost cluster again, at offset 0 or
// without its protections. A node with an encryption key waits by default.

var (
	// ErrWaiting means that the node must not become ready yet, and has to call Load again.
	ErrWaiting = errors.New("waiting for the roster")
	// ErrOtherLake is an ErrWaiting that can end only after the sink has been bound to the lake in its settings.
	ErrOtherLake = fmt.Errorf("%w, whose lake is not the registered one", ErrWaiting)

	errDenied     = errors.New("exists, but the access key may not read it")
	errCannotList = errors.New("may not exist, but the access key needs s3:ListBucket to tell")
	errNotListed  = errors.New("is not in a listing of the bucket")
)

// WaitAdvice says how to start without the roster.
const WaitAdvice = "To start without the roster, restart the node with QUEEN_S3_WAIT_FOR_ROSTER=false. " +
	"If clients then create a queue again, it is not encrypted, it reuses offsets, and its older records cannot " +
	"be consumed."

// Wait says why a node waits for the roster. It is zero if the node does not wait.
type Wait struct {
	Reason string // one or two sentences that anyone may see
	Error  string // names the bucket and the store
}

// Waiting returns why the last call of Load has returned ErrWaiting.
func (k *Keeper) Waiting() Wait {
	if w := k.wait.Load(); w != nil {
		return *w
	}
	return Wait{}
}

// mustWait may become false at any time, because a client of another node can create a queue or confirm the cluster.
func (k *Keeper) mustWait(v view) bool {
	return k.opts.Sink.WaitForRoster && (!v.hasQueues || v.recovery.Unconfirmed())
}

// loadOrWait reads the roster once, and loads it or returns ErrWaiting.
func (k *Keeper) loadOrWait(ctx context.Context, v view) error {
	timeout := requestTimeout
	if k.wait.Load() == nil { // the operator soon learns that the store hangs
		timeout = startTimeout
	}
	stored, err := k.readOnce(ctx, v, timeout)
	if err == nil {
		err = k.checkStore(v, stored)
	}

	// A copy may never use the original's lake, so it has nothing to wait for there.
	mayUseLake := v.recovery.CheckRegistration(k.opts.Sink.Spec()) == nil
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		k.startWaiting(waitReason(err), err)
		return ErrWaiting
	case v.lake.Lake == "" && len(stored.Queues) > 0 && mayUseLake:
		k.startWaiting("its settings name another lake than the cluster has registered. Check QUEEN_S3_ENDPOINT, "+
			"QUEEN_S3_BUCKET and QUEEN_S3_PREFIX on every node", fmt.Errorf("%s cannot be loaded yet", k.key()))
		return ErrOtherLake
	}

	if v.lake.Lake != "" {
		_, err = k.adopt(ctx, stored)
	}
	if errors.Is(err, errOldVersion) {
		k.startWaiting("the roster has protections, which need cluster version 10. Run this release on every node, "+
			"without QUEEN_RAFT_CLUSTER_VERSION_MS=0", err)
		return ErrWaiting
	}

	k.stopWaiting()
	if stored.Format == 0 { // after the loss of all disks, this line reveals a mistyped prefix or sink name
		k.opts.Log.Info().Str("bucket", k.opts.Sink.Bucket).Str("key", k.key()).
			Msg("there is no roster, so no queue continues from the lake")
	}
	return err
}

// readOnce does not retry, so that its error is that of the store, and not the end of the timeout.
func (k *Keeper) readOnce(ctx context.Context, v view, timeout time.Duration) (*roster, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no response within %v", timeout))
	defer cancel()
	client := k.opts.Client.ForProbes()
	defer client.Close()
	once := Keeper{opts: Options{Sink: k.opts.Sink, Client: client}}
	read := once.read
	if k.opts.Sink.WaitIsDefault {
		read = func(ctx context.Context) (*roster, error) { return once.readWithoutListing(ctx, v) }
	}
	stored, err := read(ctx)
	if err != nil || stored.Format != 0 {
		return stored, err
	}

	// Only a listing shows whether the endpoint selects a bucket, so that the roster has another key.
	if _, err := once.list(ctx); err != nil && !s3client.IsAccessDenied(err) {
		return nil, err
	}
	return stored, nil
}

// readWithoutListing is like read, but takes a denial for a missing roster if the access key has no s3:ListBucket
// or a restricted one. A key whose policy is not in effect yet gets the same error for a roster that exists. So the
// denial counts only if it follows a write with that key. An unconfirmed cluster must not write, and skips that.
func (k *Keeper) readWithoutListing(ctx context.Context, v view) (*roster, error) {
	stored, err := k.read(ctx)
	if errors.Is(err, errCannotList) && !v.recovery.Unconfirmed() {
		if k.opts.Client.ProbeWrite(ctx, k.opts.Sink.Prefix) != nil {
			return nil, err
		}
		stored, err = k.read(ctx)
	}
	if errors.Is(err, errCannotList) || errors.Is(err, errNotListed) {
		return &roster{}, nil
	}
	return stored, err
}

func (k *Keeper) startWaiting(reason string, err error) {
	w := Wait{Reason: "The node waits for the roster, because " + reason + ".", Error: fmt.Sprintf("%.1500s", err)}
	if previous := k.wait.Swap(&w); previous == nil || previous.Reason != w.Reason {
		k.opts.Log.Warn().Err(err).Msg(w.Reason + " " + WaitAdvice)
	}
}

func (k *Keeper) stopWaiting() {
	if k.wait.Swap(nil) != nil {
		k.opts.Log.Info().Msg("no longer waiting for the roster")
	}
}

// waitReason describes an error of read without naming the bucket or the store.
func waitReason(err error) string {
	e, _ := errors.AsType[*s3client.Error](err)
	switch {
	case errors.Is(err, errInvalid):
		return "the roster is damaged, or comes from a newer release. Restore an earlier version of the object, " +
			"or run that release"
	case errors.Is(err, errOtherStore):
		return "its new endpoint does not serve the roster of the original. Check QUEEN_S3_ENDPOINT"
	case s3client.IsDeniedByKMS(err):
		return "the roster exists, but the access key may not decrypt it. Grant kms:Decrypt"
	case errors.Is(err, errDenied):
		return "the roster exists, but the access key may not read it. Grant s3:GetObject"
	case errors.Is(err, errCannotList):
		return "the store denies access, as it also does for a missing roster if the access key cannot list " +
			"the bucket. Check QUEEN_S3_BUCKET, and grant s3:ListBucket and s3:GetObject"
	case s3client.IsAccessDenied(err):
		return "the store denies access instead of answering that there is no roster. Grant s3:GetObject, and " +
			"s3:ListBucket without a condition on the prefix"
	case s3client.IsNotFound(err), s3client.IsUnrouted(err), e != nil && e.Code == "NoSuchBucket":
		return "the endpoint does not know the bucket. Check QUEEN_S3_ENDPOINT and QUEEN_S3_BUCKET, or create " +
			"the bucket if the lake is new"
	case s3client.IsRejected(err):
		return "the store rejects the request. Run `queen check` to test the credentials and the settings"
	}
	return "requests to the store fail, or get no response"
}

// explainDenial adds what a listing shows to an error of a read, because a 403 alone leaves open whether the
// roster exists.
func (k *Keeper) explainDenial(ctx context.Context, err error) error {
	if s3client.IsDeniedByKMS(err) {
		return fmt.Errorf("%s %w: %w", k.key(), errDenied, err)
	}
	if !s3client.IsAccessDenied(err) {
		return err
	}
	switch isListed, listErr := k.list(ctx); {
	case isListed:
		return fmt.Errorf("%s %w: %w", k.key(), errDenied, err)
	case s3client.IsRejected(listErr):
		return fmt.Errorf("%s %w: %w", k.key(), errCannotList, err)
	case listErr == nil:
		return fmt.Errorf("%s %w: %w", k.key(), errNotListed, err)
	}
	return err
}

// list reports whether a listing shows the roster.
func (k *Keeper) list(ctx context.Context) (bool, error) {
	for object, err := range k.opts.Client.ListPaged(ctx, k.key(), "", 1) {
		return object.Key == k.key(), err
	}
	return false, nil
}
