package controlplane

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"queen/broker"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/base/secret"
	"queen/internal/sinkstate"
)

// defaultFlushWait is how long a request waits for a sink whose queues it drops. With default settings
// the sink needs up to 10 s, and the request must end within requestTimeout.
const defaultFlushWait = 15 * time.Second

// prepareUnregister calls Broker.PrepareUnregister for the queues that a cluster's sink loses with new
// settings, or for all its queues if settings is nil. It fails with conflict if earlier records
// remain. It may wait for seconds, so it must run outside of a transaction.
func (s *Store) prepareUnregister(
	ctx context.Context, ref string, settings []byte, abandon bool,
) (left *sinkstate.Unmirrored, _ error) {
	var sink storedSink
	var registered sinkstate.Registrations
	err := s.view(func(tx *transaction) (err error) {
		if sink, err = s.readStoredSink(tx, ref); err == nil {
			registered, err = tx.reader.Registrations(sink.cluster.BrokerTenant)
		}
		return err
	})
	if err != nil || sink.row == nil || len(registered) == 0 {
		return nil, err
	}

	u := broker.Unregistration{
		Tenant:  sink.row.BrokerTenant,
		Sink:    registered[0].Name,
		Change:  func(sinkstate.Registrations) sinkstate.Registrations { return nil },
		Abandon: abandon,
	}
	if settings != nil {
		cfg, err := s.opts.Sink.ForTenant(u.Tenant, settings, secret.Mask)
		if err != nil {
			return nil, protocol.ProxyInvalid.Errorf("%v", err)
		}
		u.Change = func(rs sinkstate.Registrations) sinkstate.Registrations { return rs.Replace(cfg.Spec(), 0) }
	}
	start := sink.stepsToStart()
	if len(start) == 0 {
		u.Wait = s.flushWait
	}

	ctx, cancel := s.untilStop(ctx)
	defer cancel()
	left, err = s.opts.Broker.PrepareUnregister(ctx, u)
	refusal, ok := errors.AsType[*broker.UnmirroredError](err)
	if !ok {
		return left, err
	}

	steps := slices.Concat(s.stepsToSelect(sink.row, refusal.Backlogs), start, refusal.Steps)
	if len(steps) == 0 {
		steps = []string{"let the sink catch up (`queen status` shows what delays it)"}
	}
	return nil, protocol.ProxyConflict.Errorf("the sink was not changed, because %v. To keep them: %s; and try again. "+
		"To leave them out of the lake, add ?abandon=true (in a command, --abandon)",
		refusal, strings.Join(steps, "; "))
}

// storedSink has the rows that decide whether the sink of a cluster runs.
type storedSink struct {
	tenant  *protocol.Tenant
	cluster *protocol.ClusterInfo
	row     *sinkRow // nil if the cluster has no sink
}

func (s *Store) readStoredSink(tx *transaction, ref string) (sink storedSink, err error) {
	if sink.cluster, sink.row, err = s.findSink(tx, ref); err != nil {
		return sink, err
	}
	sink.tenant, err = tenants.mustGet(tx, sink.cluster.TenantID)
	return sink, err
}

// stepsToStart lists what an operator must do before the sink runs. The steps admit no new pushes.
func (s storedSink) stepsToStart() (steps []string) {
	if !effectiveStatus(s.tenant.Status, protocol.StatusActive).Serving() {
		steps = append(steps, fmt.Sprintf("run `queen tenant status %s grace --account`", s.tenant.Slug))
	}
	if !s.cluster.Status.Serving() {
		steps = append(steps, fmt.Sprintf("run `queen tenant status %s push_blocked`", s.cluster.Slug))
	}
	if !s.row.Enabled {
		steps = append(steps, fmt.Sprintf("run `queen tenant sink set %s enabled=true`", s.cluster.Slug))
	}
	return steps
}

// stepsToSelect returns a step if the stored settings have dropped the queue of a backlog. Such a queue
// stays registered until those settings have reached their bucket: see SinkStarted.
func (s *Store) stepsToSelect(row *sinkRow, backlogs []state.Backlog) []string {
	cfg, err := s.opts.Sink.ForTenant(row.BrokerTenant, row.Config, secret.Mask)
	if err != nil {
		return nil // the status reports settings that have become invalid
	}

	stored := sinkstate.Registrations{}.Replace(cfg.Spec(), 0)[0]
	for _, b := range backlogs {
		if _, selected := stored.Coverage(b.Queue, b.Options); !selected && b.Relation == sinkstate.Mirrored {
			return []string{fmt.Sprintf("add %.256q to the sink's queues again", b.Queue)}
		}
	}
	return nil
}

// untilStop returns a context that ends when the node begins to stop, because the node's sinks stop too.
func (s *Store) untilStop(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		select {
		case <-s.opts.Stop:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		cancel()
		watcher.Wait()
	}
}
