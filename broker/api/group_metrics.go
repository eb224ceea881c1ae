package api

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"

	"queen/broker/protocol"
	"queen/broker/service/groups"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

const (
	// maxMetricGroups limits the consumer groups of a scrape. Each has up to five series.
	maxMetricGroups = 10_000
	// groupMetricsTimeout limits the time for measuring the groups. Prometheus gives up after 10 s.
	groupMetricsTimeout = 5 * time.Second
	// maxKafkaOffsets is how many offsets a Kafka group can have in one queue.
	maxKafkaOffsets = 1024
)

// meteredQueue is what a scrape knows about a queue before it measures the queue.
type meteredQueue struct {
	config             *state.QueueConfig
	partitions, groups int
	kafkaGroups        int
	deadLetters        int64
}

// cost returns the most positions that measuring the queue's groups can read. A Kafka group can have
// offsets in partitions that were never written.
func (q meteredQueue) cost() int { return q.partitions*q.groups + maxKafkaOffsets*q.kafkaGroups }

func sortByCost(queues []meteredQueue) {
	slices.SortStableFunc(queues, func(a, b meteredQueue) int { return cmp.Compare(a.cost(), b.cost()) })
}

var errShareUsedUp = errors.New("the tenant has used up its share of the groups")

// groupMetrics reports consumer groups, dead letters and the sizes of queues, from this node's
// applied state. complete is false if some series were left out. If the state has failed, there are
// no series.
func (s *server) groupMetrics() (families []*dto.MetricFamily, complete bool) {
	messages := newGauge("queen_consumer_lag_messages",
		"Consumer lag: messages of a queue that a consumer group has not completed yet.")
	seconds := newGauge("queen_consumer_lag_seconds",
		"Consumer lag: the age in seconds of the oldest message that a consumer group has not completed yet.")
	unknown := newGauge("queen_consumer_unknown_lag_partitions",
		"Partitions in which a Kafka group has committed no offset. The group's other metrics leave them out.")
	leased := newGauge("queen_consumer_leased_messages",
		"Messages that the consumers of a group have popped and still hold under a consumer lease.")
	stalled := newGauge("queen_consumer_stalled_seconds",
		"Seconds for which a consumer group has had messages waiting without completing any. "+
			"Messages that are not due yet do not count.")
	missed := newCounterFamily("queen_consumer_missed_messages_total",
		"Messages that retention removed before a consumer group had completed them.")
	deadLetters := newGauge("queen_dlq_depth_by_queue", "Messages in the dead-letter queue of a queue.")
	diskBytes := newGauge("queen_queue_disk_bytes",
		"Approximate bytes of a queue on this node's disk: its log, indexes, transaction IDs, dead letters and timers.")

	// Concurrent scrapes share the result, so the context does not belong to any one request.
	ctx, cancel := context.WithTimeout(context.Background(), groupMetricsTimeout)
	defer cancel()
	// Long reads wait for their tenant's turn. A scrape uses the turns of the internal tenant, so
	// that it does not queue behind the reads of a real tenant.
	owner := record.NoTenant
	queues := s.meteredQueues()
	complete = true

	// Measure the sizes first, because measuring the groups may use up the time.
	for _, q := range queues {
		size, err := s.opts.Broker.State().QueueDiskBytes(ctx, owner, q.config.ID)
		if err != nil {
			complete = false
			continue
		}
		addSeries(diskBytes, queueLabels(q.config), float64(size))
	}

	reader := groups.Reader{State: s.opts.Broker.State(), Turns: owner, History: s.shared.History}
	complete = countKafkaGroups(ctx, reader, queues) && complete
	sortByCost(queues)
	allowed := shareGroups(queues, maxMetricGroups)

	for _, q := range queues {
		hasGroups := q.groups+q.kafkaGroups > 0
		if hasGroups || q.deadLetters > 0 {
			addSeries(deadLetters, queueLabels(q.config), float64(q.deadLetters))
		}
		if !hasGroups {
			continue
		}

		err := reader.Each(ctx, q.config, func(id groups.ID) error {
			if allowed[q.config.Tenant] == 0 {
				return errShareUsedUp
			}
			allowed[q.config.Tenant]--

			var l lag
			status, err := reader.Scan(ctx, q.config, id, func(p state.Partition, progress consume.Progress) error {
				l.add(p, progress)
				return nil
			})
			if err != nil {
				return err
			}

			labels := groupLabels(q.config, id)
			addSeries(messages, labels, float64(l.open))
			addSeries(seconds, labels, s.age(l.oldest))
			addSeries(stalled, labels, s.age(status.StalledSince))
			addSeries(missed, labels, float64(status.Missed.Messages))
			if id.Kafka {
				addSeries(unknown, labels, float64(len(status.Uncommitted)))
			} else {
				addSeries(leased, labels, float64(l.leased))
			}
			return nil
		})
		complete = complete && err == nil
	}

	return []*dto.MetricFamily{messages, seconds, unknown, leased, stalled, missed, deadLetters, diskBytes}, complete
}

// countKafkaGroups sets kafkaGroups of each queue, and reports whether it has found all groups.
func countKafkaGroups(ctx context.Context, reader groups.Reader, queues []meteredQueue) (complete bool) {
	// A tenant's groups take up to 10,000 searches. Many such tenants must leave time for measuring.
	ctx, cancel := context.WithTimeout(ctx, groupMetricsTimeout/2)
	defer cancel()
	for i, q := range queues {
		_, total, err := reader.Offsets(q.config.Tenant).Groups(ctx, q.config.ID, 0)
		if err != nil {
			return false
		}
		queues[i].kafkaGroups = total
	}
	return true
}

// meteredQueues returns the queues of all tenants. The cheapest to measure come first, so if a huge
// queue uses up the time, only larger queues are left out.
func (s *server) meteredQueues() (queues []meteredQueue) {
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		for _, id := range rd.QueueIDs() {
			// Skip a queue that is deleted but still kept, because a new queue may have its name.
			if rd.IsHidden(id) {
				continue
			}

			consumers := rd.Consumers(id)
			config, _ := rd.QueueByID(id)
			queues = append(queues, meteredQueue{
				config:      config,
				partitions:  rd.PartitionCount(id),
				groups:      len(consumers.Groups()),
				deadLetters: consumers.NumDeadLetters(),
			})
		}
		return nil
	})

	sortByCost(queues)
	return queues
}

// shareGroups divides a limit on groups among the tenants. Each tenant gets an equal part, and what
// it does not need goes to the others. If three tenants have 5, 50 and 500 groups, a limit of 65
// gives them 5, 30 and 30.
func shareGroups(queues []meteredQueue, limit int) map[record.TenantID]int {
	shares := make(map[record.TenantID]int)
	for _, q := range queues {
		shares[q.config.Tenant] += q.groups + q.kafkaGroups
	}
	tenants := slices.SortedFunc(maps.Keys(shares), func(a, b record.TenantID) int {
		return cmp.Or(cmp.Compare(shares[a], shares[b]), a.Compare(b))
	})
	for i, tenant := range tenants {
		shares[tenant] = min(shares[tenant], limit/(len(tenants)-i))
		limit -= shares[tenant]
	}
	return shares
}

// groupLabels returns the labels of a group. Only a Kafka group has the label "protocol".
func groupLabels(queue *state.QueueConfig, id groups.ID) []*dto.LabelPair {
	labels := []*dto.LabelPair{{Name: new("group"), Value: &id.Name}}
	if id.Kafka {
		labels = append(labels, &dto.LabelPair{Name: new("protocol"), Value: new(protocol.ProtocolKafka)})
	}
	return append(labels, queueLabels(queue)...)
}

// queueLabels returns the labels of a queue. The label "tenant" is left out for the default tenant.
func queueLabels(queue *state.QueueConfig) []*dto.LabelPair {
	labels := []*dto.LabelPair{{Name: new("queue"), Value: &queue.Name}}
	if queue.Tenant != record.DefaultTenant {
		labels = append(labels, &dto.LabelPair{Name: new("tenant"), Value: new(queue.Tenant.String())})
	}
	return labels
}
