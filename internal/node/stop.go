package node

import (
	"context"
	"errors"
	"time"

	"queen/internal/logline"
)

// Grace periods for requests at shutdown. Long polls complete immediately.
const (
	bodyGrace     = 2 * time.Second  // to receive the rest of a request
	listenerGrace = 30 * time.Second // to handle it and send the response
)

// Close shuts the node down. It stops accepting connections, /health returns 503 and long polls
// complete. Concurrently, the sink drains and releases its leases, for at most
// QUEEN_S3_SHUTDOWN_GRACE_MS. Then the broker flushes and closes. If ctx ends first, remaining work
// is aborted without losing data (contract S13). Close is idempotent.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() {
		close(n.stopping)
		drained := n.sink.drain(ctx)
		n.closeErr = errors.Join(n.stopServing(ctx), <-drained)
		if n.broker != nil {
			n.closeErr = errors.Join(n.closeErr, n.broker.Close())
		}
		if n.closeErr == nil && n.opened {
			log := logline.Named(n.opts.Log, "queen")
			log.Info().Msg("stopped")
		}
	})
	return n.closeErr
}

func (n *Node) stopServing(ctx context.Context) error {
	if n.server == nil {
		if n.listener != nil {
			return n.listener.Close()
		}
		return nil
	}
	graceCtx, cancel := context.WithTimeout(ctx, listenerGrace)
	defer cancel()
	log := logline.Named(n.opts.Log, "queen")
	timer := time.AfterFunc(bodyGrace, func() {
		if aborted := n.requests.abortReads(); aborted > 0 {
			log.Warn().Int("requests", aborted).Msg("aborted incomplete requests at shutdown")
		}
	})
	defer timer.Stop()
	err := n.server.Shutdown(graceCtx)
	if err != nil {
		if graceCtx.Err() != nil { // slow clients do not make the shutdown fail
			log.Warn().Msg("HTTP shutdown timed out, closing active connections")
			err = nil
		}
		err = errors.Join(err, n.server.Close())
	}
	n.serving.Wait()
	return err
}
