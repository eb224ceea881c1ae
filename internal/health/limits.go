package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// nearLimit is the used part of a limit from which the status warns.
const nearLimit = 0.8

// countLimit is a limit on something that clients create and the state keeps.
type countLimit int

const (
	limitQueues countLimit = iota
	limitPartitions
	limitGroups
	limitProducers
	limitSubscriptions
)

var countLimits = [...]struct{ label, noun, advice string }{
	limitQueues: {"queues", "queues", "Delete unused queues, or raise QUEEN_MAX_QUEUES."},
	limitPartitions: {"partitions", "partitions, counted once per consumer group",
		"Set a retention and removeEmptyPartitions=true on the queues with the most partitions, delete unused " +
			"groups, or raise QUEEN_MAX_PARTITIONS."},
	limitGroups: {"groups", "consumer groups", "Delete unused groups with `queen group delete`."},
	limitProducers: {"kafka_producers", "pairs of a Kafka producer and a partition",
		"Keep producers open, instead of creating one for each record."},
	limitSubscriptions: {"kafka_subscriptions", "pairs of a Kafka group and a topic", "Delete unused Kafka groups."},
}

// limitUse says how much of a limit is used.
type limitUse struct {
	user        string // such as "The cluster"
	used, limit int
}

func (u limitUse) ratio() float64 { return float64(u.used) / float64(max(u.limit, 1)) }

// limitUsage has the use of each countLimit, by tenant. NoTenant stands for the whole cluster.
type limitUsage map[record.TenantID][len(countLimits)]limitUse

// measureLimits compares the counts of the state with their limits. Only Run may call it.
func (mon *Monitor) measureLimits() limitUsage {
	usage := limitUsage{}
	// Ignore the error: a state that has failed is reported as a problem of its node.
	_ = mon.opts.Broker.State().Read(func(rd *state.Reader) error {
		allKept, kept := rd.KeptNames()
		total := rd.Counts()
		total.Queues += allKept
		usage.note(record.NoTenant, limitQueues, "The cluster", total.Queues, mon.opts.Limits.Queues)
		usage.note(record.NoTenant, limitPartitions, "The cluster", total.Partitions, mon.opts.Limits.Partitions)

		// A tenant may have only deleted queues. It does no harm to visit a tenant twice.
		for _, tenant := range slices.AppendSeq(rd.Tenants(), maps.Keys(kept)) {
			if tenant != record.DefaultTenant { // an operator's own clients may use the whole limit
				own := rd.TenantCounts(tenant)
				own.Queues += kept[tenant]
				share := mon.opts.Limits.Share(total, own)
				usage.note(tenant, limitQueues, "The tenant", own.Queues, share.Queues)
				usage.note(tenant, limitPartitions, "The tenant", own.Partitions, share.Partitions)
			}

			usage.note(tenant, limitProducers, "The tenant", rd.Producers(tenant), state.MaxProducers)
			queue, groups := queueWithMostGroups(rd, tenant)
			usage.note(tenant, limitGroups, fmt.Sprintf("Queue %.256q", queue), groups, consume.MaxGroups)
		}
		return nil
	})

	for tenant, sweep := range mon.consumers.sweeps {
		usage.note(tenant, limitSubscriptions, "The tenant", len(sweep.before), kafkastore.MaxSubscriptions)
	}
	return usage
}

func queueWithMostGroups(rd *state.Reader, tenant record.TenantID) (name string, most int) {
	for _, q := range rd.Queues(tenant) {
		groups := len(rd.Consumers(q.ID).Groups())
		if groups > most {
			name = q.Name
			most = groups
		}
	}
	return name, most
}

func (u limitUsage) note(tenant record.TenantID, kind countLimit, user string, used, limit int) {
	uses := u[tenant]
	uses[kind] = limitUse{user: user, used: used, limit: limit}
	u[tenant] = uses
}

// highest returns the highest use of a limit by the cluster or any tenant, where 1 is the limit.
func (u limitUsage) highest(kind countLimit) (ratio float64) {
	for _, uses := range u {
		ratio = max(ratio, uses[kind].ratio())
	}
	return ratio
}

// problems returns one problem for the cluster and for each tenant that is near a limit.
func (u limitUsage) problems() problemSet {
	problems := problemSet{}
	for tenant, uses := range u {
		var details, advice []string
		for kind, use := range uses {
			if use.ratio() >= nearLimit {
				text := countLimits[kind]
				details = append(details, fmt.Sprintf("%s has %d of %d %s.", use.user, use.used, use.limit, text.noun))
				advice = append(advice, text.advice)
			}
		}

		if len(details) > 0 {
			p := newProblem(CauseNearLimit, "%s", strings.Join(details, " "))
			p.Advice += " " + strings.Join(advice, " ")
			problems.add(p, tenant, 0, "")
		}
	}
	return problems
}
