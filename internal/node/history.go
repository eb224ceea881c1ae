package node

import (
	"context"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/state/watch"
	"queen/internal/base/fdlimit"
	"queen/internal/base/logline"
	"queen/internal/history"
	"queen/internal/sink"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload/s3client"
)

// newBucketClient returns a client for the default tenant's bucket that shares no connection with the sink. The
// node closes it.
func (n *Node) newBucketClient(maxConns int) (*s3client.Client, error) {
	bucket := sink.BucketOptions(n.opts.Config.Sink)
	bucket.MaxConns = maxConns
	bucket.Observe = func(op s3client.Op, code int) { n.sink.CountRequest(record.DefaultTenant, op, code) }
	client, err := s3client.New(bucket)
	if err == nil {
		n.bucketClients = append(n.bucketClients, client)
	}
	return client, err
}

// erasureGeneration implements history.Options.Generation. After an error, the next call gets the result.
func (n *Node) erasureGeneration(queue string) (generation int64) {
	keys := []string{sinkstate.ErasureKey(queue)}
	entries, _ := n.broker.LocalKV(record.DefaultTenant).Entries(context.Background(), keys)
	for _, entry := range entries {
		e, _ := sinkstate.ParseErasure(entry.Value)
		generation = e.Generation
	}
	return generation
}

// openHistory lets consumers read from the default tenant's lake, if this node's settings name one.
func (n *Node) openHistory() error {
	cfg := n.opts.Config.Sink
	if cfg == nil || !cfg.HasQueues() {
		return nil
	}

	client, err := n.newBucketClient(history.MaxRequests)
	if err != nil {
		return fmt.Errorf("open the bucket for the history: %w", err)
	}

	h := history.New(history.Options{
		Client:          client,
		Lake:            sinkapi.NewLocation(cfg.Endpoint, cfg.Bucket, cfg.Prefix).Lake,
		CheckpointEvery: cfg.CheckpointEvery,

		Dir:        n.opts.Config.Dir,
		CacheBytes: cfg.HistoryCacheBytes,
		MaxFiles:   fdlimit.Current().ReadFiles / 2,
		Room:       n.broker.SpareDisk,
		MaxAge:     n.opts.Config.EraseDeadline / 2,

		Loaded: func(queue string) {
			n.broker.State().Watches().NotifyAll(watch.Key{Tenant: record.DefaultTenant, Queue: queue})
		},
		Generation: n.erasureGeneration,
		Now:        n.opts.Now,
		Log:        logline.Named(n.opts.Log, "history"),
	})
	n.history = h
	n.historyFailures = h.Failures
	n.closeHistory = h.Close

	n.portMetrics.MustRegister(
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "queen_history_downloaded_bytes_total",
			Help: "Bytes that this node has read from the bucket for consumers.",
		}, func() float64 { return float64(h.Stats().Downloaded) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "queen_history_skipped_records_total",
			Help: "Records that consumers of a history have skipped, because neither the lake nor the log has them.",
		}, func() float64 { return float64(h.Stats().Skipped) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "queen_history_cache_bytes",
			Help: "Bytes of the data directory's disk that hold windows for consumers, including downloads.",
		}, func() float64 { return float64(h.Stats().Cached) }))
	return nil
}
