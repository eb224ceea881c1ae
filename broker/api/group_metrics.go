package api

import (
	"context"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/state"
	"queen/internal/record"
)

// groupCollector reports consumer groups and dead letters, from this node's applied state. Only
// series of tenants other than the default one have the label tenant.
type groupCollector struct{ server *server }

// Describe implements prometheus.Collector. It sends nothing, because the labels vary.
func (groupCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. A state that has failed has no series.
func (c groupCollector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(name, help string, value float64, queue *state.QueueConfig, group string) {
		labels := prometheus.Labels{"queue": queue.Name}
		if group != "" {
			labels["group"] = group
		}
		if tenant := uuid.UUID(queue.Tenant).String(); tenant != record.DefaultTenant {
			labels["tenant"] = tenant
		}
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels), prometheus.GaugeValue, value)
	}
	var subscriptions []subscription
	deadLetters := make(map[*state.QueueConfig]int64)
	_ = c.server.opts.Broker.State().Read(func(rd *state.Reader) error {
		for _, id := range rd.QueueIDs() {
			if consumers := rd.Consumers(id); len(consumers.Groups()) > 0 || consumers.NumDeadLetters() > 0 {
				queue, _ := rd.QueueByID(id)
				deadLetters[queue] = consumers.NumDeadLetters()
				subscriptions = append(subscriptions, listSubscriptions(rd, []*state.QueueConfig{queue}, "")...)
			}
		}
		return nil
	})
	for queue, n := range deadLetters {
		gauge("queen_dlq_depth_by_queue", "Dead letters of a queue.", float64(n), queue, "")
	}
	for _, sub := range subscriptions {
		l, err := c.server.measureLag(context.Background(), sub.queue.ID, sub.Name)
		if err != nil {
			continue
		}
		gauge("queen_consumer_lag_messages", "Messages that a group has not completed.",
			float64(l.open), sub.queue, sub.Name)
		gauge("queen_consumer_lag_seconds", "Age of the oldest message that a group has not completed.",
			c.server.age(l.oldest), sub.queue, sub.Name)
		gauge("queen_consumer_leased_messages", "Messages that are leased to a group.",
			float64(l.leased), sub.queue, sub.Name)
	}
}
