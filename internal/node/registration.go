package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/commit"
	"queen/internal/base/logline"
	"queen/internal/base/retry"
	"queen/internal/roster"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// registerTimeout limits one attempt of a cluster member to register its sinks.
const registerTimeout = 10 * time.Second

// registerSinks tells the broker about the sink in this node's settings, and the sinks of the
// tenants. A sink that starts at "latest" skips the records from before its registration. The node
// therefore accepts pushes only after registerSinks has succeeded. The default retention has to be
// in the log before the first push too, so registerSinks also stores that, and the address of the
// Kafka listener.
func (n *Node) registerSinks(ctx context.Context) error {
	if err := n.registerOwnSink(ctx); err != nil {
		return err
	}
	if err := n.broker.SyncDefaultRetention(ctx); err != nil {
		return fmt.Errorf("set the default retention: %w", err)
	}
	if err := n.announceKafka(ctx); err != nil {
		return fmt.Errorf("store the address of the Kafka listener: %w", err)
	}
	return nil
}

// becomeReady follows registerSinks. It loads the roster first, or a producer could create a queue of a lost
// cluster again, at offset 0.
func (n *Node) becomeReady(ctx context.Context) error {
	if err := n.loadRoster(ctx); err != nil {
		return err
	}

	n.warnAboutUnusedRegistrations()
	if n.broker.State().Recovery().Unconfirmed() {
		log := logline.Named(n.opts.Log, "queen")
		log.Error().AnErr("why", sinkstate.ErrUnconfirmed).
			Msg("the cluster is unconfirmed, so retention removes nothing")
	}
	close(n.ready)
	return nil
}

// registerOwnSink registers the sink in this node's settings, if there is one. In a copy that refuses
// the sink, the node serves clients all the same. The sink then reports why, and keeps trying.
func (n *Node) registerOwnSink(ctx context.Context) error {
	cfg := n.opts.Config.Sink
	if cfg == nil || !cfg.HasQueues() {
		return nil
	}

	err := n.broker.RegisterSink(ctx, cfg.Tenant, cfg.Spec())
	_, isOriginal := errors.AsType[*sinkstate.OriginalLakeError](err)
	switch {
	case err == nil, isOriginal, errors.Is(err, sinkstate.ErrRemovingSinks):
		return nil
	case errors.Is(err, state.ErrTooManyNames):
		return fmt.Errorf("QUEEN_S3_QUEUES: %w: set it to *, "+
			"or run `queen sink unregister` for queues that you no longer mirror", err)
	}
	return fmt.Errorf("register sink %q: %w", cfg.Name, err)
}

// confirm implements admin.Options.Confirm. A copy has lost all registrations, so confirm registers this
// node's sink again. The sink would do that a second later, but skip the pushes of that second.
func (n *Node) confirm(ctx context.Context, answer protocol.Answer) (protocol.ConfirmResponse, error) {
	if answer == protocol.AnswerOriginalStopped {
		if err := n.identifyOriginal(ctx); err != nil {
			return protocol.ConfirmResponse{}, err
		}
	}
	resp, err := n.broker.Confirm(ctx, answer)
	if err == nil && answer == protocol.AnswerCopy {
		err = n.registerOwnSink(ctx)
	}
	return resp, err
}

// retryUntilReady calls registerSinks and becomeReady once the node has replayed its log, and retries
// until they succeed or the node stops.
func (n *Node) retryUntilReady() {
	ctx, cancel := n.untilStopping()
	defer cancel()
	select {
	case <-n.broker.Ready():
	case <-ctx.Done():
		return
	}

	log := logline.Named(n.opts.Log, "queen")
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: 2 * time.Second}
	for attempt := 0; ; attempt++ {
		attemptCtx, cancel := context.WithTimeout(ctx, registerTimeout)
		err := n.registerSinks(attemptCtx)
		cancel()
		if err == nil {
			err = n.becomeReady(ctx)
		}
		switch {
		case err == nil || ctx.Err() != nil:
			return
		case errors.Is(err, state.ErrTooManyNames):
			n.opts.Fatal(err)
			return
		case errors.Is(err, roster.ErrWaiting): // the roster logs why
		case attempt%30 == 5: // the first attempts may meet an election
			log.Warn().Err(err).Msg("not ready until the sink and the default retention are registered, retrying")
		}
		if retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return
		}
	}
}

// registrations returns the sinks of the default tenant.
func (n *Node) registrations() sinkstate.Registrations {
	// This fails only if the state is closed or has failed, which is reported elsewhere.
	registered, _ := n.broker.State().Registrations(record.DefaultTenant)
	return registered
}

// untilStopping returns a context that ends when the node begins to stop.
func (n *Node) untilStopping() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	n.serving.Go(func() {
		select {
		case <-n.stopping:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, cancel
}

// selects reports whether this node is configured to mirror a name or a pattern with the named
// sink. The queue "" asks only whether this node runs the sink.
func (n *Node) selects(sink, queue string) bool {
	cfg := n.opts.Config.Sink
	if cfg == nil || !cfg.HasQueues() || cfg.Name != sink {
		return false
	}
	return queue == "" || slices.Contains(cfg.Queues, queue) ||
		cfg.All || sinkstate.AnyIncludes(cfg.Patterns, queue)
}

// warnAboutUnusedRegistrations warns about the default tenant's sinks and queues that are
// registered but missing from this node's settings. In a cluster, other nodes may run other sinks,
// so only this node's sink is checked.
func (n *Node) warnAboutUnusedRegistrations() {
	log := logline.Named(n.opts.Log, "queen")
	for _, r := range n.registrations() {
		var unused []string
		for _, s := range r.Selections {
			unused = append(unused, s.Names()...)
		}
		unused = slices.DeleteFunc(unused, func(queue string) bool { return n.selects(r.Name, queue) })

		checked := n.opts.Config.Cluster == nil || n.selects(r.Name, "")
		if checked && len(unused) > 0 {
			log.Warn().Str("sink", r.Name).Str("queue", unused[0]).Int("other_queues", len(unused)-1).
				Msg("a sink is registered for queues that this node does not mirror, so retention and deletes " +
					"wait for it: if it is gone for good, run `queen sink unregister`")
		}
	}
}

// unregisterSink implements admin.Options.Unregister.
func (n *Node) unregisterSink(ctx context.Context, req sinkstate.UnregisterRequest) error {
	if len(req.Outputs()) > 0 {
		return n.unregisterOutputs(ctx, req)
	}

	isExcluded, err := n.excludeIfPaused(ctx, req)
	switch {
	case err != nil:
		return err
	case !n.selects(req.Sink, req.Queue):
	case isExcluded:
		return nil
	case req.Queue != "" && !sinkstate.IsPattern(req.Queue):
		return api.BadRequestf("%v. Or take it out of QUEEN_S3_QUEUES in the settings of this node and all others, "+
			"and restart them. Then try again", sinkstate.RefuseMirrored(record.DefaultTenant, req.Sink, req.Queue))
	default:
		return api.BadRequestf("sink %q still selects these queues in the settings of this node: remove the sink from "+
			"the settings, or narrow QUEEN_S3_QUEUES, restart every node, and try again", req.Sink)
	}

	if req.Queue == "" {
		nodes, err := n.broker.LocalKV(record.DefaultTenant).Prefix(ctx, commit.PresencePrefix(req.Sink))
		if err != nil {
			return err
		}
		if len(nodes) > 0 {
			return api.BadRequestf("sink %q still runs on %s: first restart that node without it",
				req.Sink, commit.HolderOf(nodes[0].Entry))
		}
	}

	// The settings no longer have these queues, so there is no sink to wait for.
	_, err = n.broker.PrepareUnregister(ctx, broker.Unregistration{
		Tenant: record.DefaultTenant,
		Sink:   req.Sink,
		Change: func(rs sinkstate.Registrations) sinkstate.Registrations {
			rest, _ := rs.Remove(req.Sink, req.Queue)
			return rest
		},
		Abandon: req.Abandon,
	})
	if refusal, ok := errors.AsType[*broker.UnmirroredError](err); ok {
		run := fmt.Sprintf("run sink %q for these queues again (with a new prefix if its lake was a mistake)", req.Sink)
		return api.BadRequestf("%v. To keep them: %s. To leave them out of the lake, add --abandon",
			refusal, strings.Join(append(refusal.Steps, run), "; "))
	}
	if err != nil {
		return err
	}

	found, err := n.broker.UnregisterSink(ctx, record.DefaultTenant, req.Sink, req.Queue)
	if err == nil && !found && !isExcluded {
		return api.BadRequestf("no such sink or queue is registered: `queen sink list` shows what is registered. " +
			"If sinkEnabled=true or a pattern selects the queue, first pause it with sinkEnabled=false")
	}
	return err
}

// excludeIfPaused excludes the queue that a request names, if it is paused. It reports whether the queue is
// excluded now.
func (n *Node) excludeIfPaused(ctx context.Context, req sinkstate.UnregisterRequest) (bool, error) {
	_, isRegistered := n.registrations().Find(req.Sink)
	if req.Queue == "" || !isRegistered {
		return false, nil
	}
	relation, err := n.broker.Relation(ctx, record.DefaultTenant, req.Sink, req.Queue)
	if relation != sinkstate.Paused || err != nil {
		return relation == sinkstate.Excluded, err
	}
	c := command.Exclude{Tenant: record.DefaultTenant, Sink: req.Sink, Queue: req.Queue, Abandon: req.Abandon}
	return true, n.broker.ExcludeQueue(ctx, c)
}

func (n *Node) unregisterOutputs(ctx context.Context, req sinkstate.UnregisterRequest) error {
	switch {
	case !n.selects(req.Sink, ""):
	case req.Tables && n.opts.Config.Sink.Iceberg:
		return api.BadRequestf("this node publishes the tables of sink %q: unset QUEEN_S3_ICEBERG, "+
			"restart every node, and try again", req.Sink)
	case req.Markers && n.opts.Config.Sink.HourMarkers:
		return api.BadRequestf("this node writes the markers of sink %q: unset QUEEN_S3_HOUR_MARKERS, "+
			"restart every node, and try again", req.Sink)
	case req.Glue && n.opts.Config.Sink.GlueDatabase != "":
		return api.BadRequestf("this node updates Glue for sink %q: unset QUEEN_S3_GLUE_DATABASE, "+
			"restart every node, and try again", req.Sink)
	}

	found, err := n.broker.UnregisterOutputs(ctx, record.DefaultTenant, req)
	if err != nil || found {
		return err
	}
	return api.BadRequestf("no sink %.64q is registered with %s", req.Sink, strings.Join(req.Outputs(), " and "))
}
