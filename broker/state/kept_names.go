package state

import (
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// A deleted queue takes memory, here and in a sink, until the sink has committed its open window
// and listed the lost records. If the sink's bucket stays down, that never happens. To bound this
// memory, the queue's name is "kept": the name still counts as one queue against the limits. A name
// is kept until the sink is done, or until a new queue takes the name.
//
// A sink that was removed no longer covers the queue, and keeps no names. The sink's
// losses and open window stay in case the sink comes back, but later deletes add nothing to them.

type queueName struct {
	tenant record.TenantID
	name   string
}

func (q *queue) name() queueName { return queueName{tenant: q.config.Tenant, name: q.config.Name} }

// KeptNames returns the number of kept names of all tenants, and of each tenant. It visits every
// kept name, so a request calls it only if it creates a queue.
func (r *Reader) KeptNames() (all int, byTenant map[record.TenantID]int) {
	byTenant = map[record.TenantID]int{}
	keeps := r.nameKeeper()
	kept := map[queueName]bool{}
	add := func(sink sinkID, queue string) {
		name := queueName{tenant: sink.tenant, name: queue}
		if kept[name] || !keeps(sink, queue) {
			return
		}
		kept[name] = true
		byTenant[sink.tenant]++
	}

	for sink, losses := range r.s.losses.bySink {
		for name := range losses {
			add(sink, name)
		}
	}
	for id, t := range r.s.tenants {
		for _, q := range t.hidden {
			for _, w := range q.keptWindows {
				add(sinkID{tenant: id, name: w.sink}, q.config.Name)
			}
		}
	}
	return len(kept), byTenant
}

// NewNames returns how much the queue count grows if queues with these names are created. A kept
// name counts already, so only the other names add to the count. The names must be distinct and not
// in use. Unlike KeptNames, NewNames looks up only the given names.
func (r *Reader) NewNames(tenant record.TenantID, names ...string) int {
	if len(names) == 0 {
		return 0
	}

	keeps := r.nameKeeper()
	kept := map[string]bool{}
	for sink, losses := range r.s.losses.bySink {
		if sink.tenant != tenant {
			continue
		}
		for _, name := range names {
			if losses[name] != nil && keeps(sink, name) {
				kept[name] = true
			}
		}
	}

	if t := r.s.tenants[tenant]; t != nil {
		for _, name := range names {
			for _, q := range t.hiddenByName[name] {
				for _, w := range q.keptWindows {
					if keeps(sinkID{tenant: tenant, name: w.sink}, name) {
						kept[name] = true
					}
				}
			}
		}
	}
	return len(names) - len(kept)
}

// nameKeeper returns a function that reports whether a sink keeps the name of a deleted queue. Call
// the function only for a name for which the sink has losses or an open window.
func (r *Reader) nameKeeper() func(sink sinkID, queue string) bool {
	coverage := map[record.TenantID]coverageFunc{}
	return func(sink sinkID, queue string) bool {
		if r.s.findQueue(sink.tenant, queue) != nil {
			return false
		}
		if coverage[sink.tenant] == nil {
			coverage[sink.tenant] = r.coverageOf(sink.tenant)
		}
		if coverage[sink.tenant](r, sink.name, queue) {
			return true
		}

		// A registered sink also finishes the open window of an excluded name.
		options, _ := r.sinkReader(sink.tenant).readOptions(queue)
		registered, _ := r.Registrations(sink.tenant)
		_, isRegistered := registered.Find(sink.name)
		return options.Excluded && isRegistered
	}
}

// coverageFunc reports whether a sink covers a queue, that is, whether the sink is registered to mirror
// the queue.
type coverageFunc func(r *Reader, sink, queue string) bool

// coverageOf returns the coverageFunc for the sinks of a tenant. Unlike Registration.Coverage, the
// function does not search the queues that are selected by name. If the state cannot be read, every
// sink counts as covering every queue.
func (r *Reader) coverageOf(tenant record.TenantID) coverageFunc {
	registered, err := r.Registrations(tenant)
	type selection struct{ sink, queue string }
	named := map[selection]bool{}
	patterns := map[string][]string{}
	for _, sink := range registered {
		for _, s := range sink.Selections {
			for _, selector := range s.Names() {
				if sinkstate.IsPattern(selector) {
					patterns[sink.Name] = append(patterns[sink.Name], selector)
				} else {
					named[selection{sink: sink.Name, queue: selector}] = true
				}
			}
		}
	}

	return func(r *Reader, sink, queue string) bool {
		options, optionsErr := r.sinkReader(tenant).readOptions(queue)
		_, isRegistered := registered.Find(sink)
		selected := sinkstate.HowSelected(patterns[sink], queue)
		if named[selection{sink: sink, queue: queue}] {
			selected = sinkstate.ByName
		}
		return err != nil || optionsErr != nil || (isRegistered && options.Mirrored(selected))
	}
}
