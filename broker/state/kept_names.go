package state

import "slices"

// A deleted queue takes memory, here and in a sink, until that sink has committed its open window
// and listed its lost records. With a dead bucket, that is never. So its name is kept: it counts as
// one queue until then, or until a new queue takes the name and counts in its place.
//
// A sink that no longer covers the name, because it was removed or renamed, keeps no name. Its
// losses and its open window stay in case it comes back, but it gets no further names.

type queueName struct {
	tenant [16]byte
	name   string
}

func (q *queue) name() queueName { return queueName{tenant: q.config.Tenant, name: q.config.Name} }

// KeptNames returns the number of a tenant's kept names.
func (r *Reader) KeptNames(tenant [16]byte) int {
	return len(r.keptNames(func(t [16]byte) bool { return t == tenant }))
}

// AllKeptNames returns the number of kept names of all tenants.
func (r *Reader) AllKeptNames() int {
	return len(r.keptNames(func([16]byte) bool { return true }))
}

// NewNames returns how many queues it adds to Counts to create queues with these names, which must
// be distinct and not in use: one for each name that is not kept.
func (r *Reader) NewNames(tenant [16]byte, names ...string) (n int) {
	if len(names) == 0 {
		return 0
	}
	kept := r.keptNames(func(t [16]byte) bool { return t == tenant })
	for _, name := range names {
		if !kept[queueName{tenant: tenant, name: name}] {
			n++
		}
	}
	return n
}

func (r *Reader) keptNames(selected func(tenant [16]byte) bool) map[queueName]bool {
	kept := map[queueName]bool{}
	coverage := map[[16]byte]func(sink, queue string) bool{}
	add := func(sink sinkID, queue string) {
		if r.s.findQueue(sink.tenant, queue) != nil {
			return
		}
		if coverage[sink.tenant] == nil {
			coverage[sink.tenant] = r.coverageOf(sink.tenant)
		}
		if coverage[sink.tenant](sink.name, queue) {
			kept[queueName{tenant: sink.tenant, name: queue}] = true
		}
	}
	for sink, losses := range r.s.losses.bySink {
		if selected(sink.tenant) {
			for name := range losses {
				add(sink, name)
			}
		}
	}
	for id, t := range r.s.tenants {
		if !selected(id) {
			continue
		}
		for _, q := range t.hidden {
			for _, hold := range q.holds {
				add(sinkID{tenant: id, name: hold.sink}, q.config.Name)
			}
		}
	}
	return kept
}

// coverageOf returns a function that reports whether a sink of the tenant covers a queue. It takes
// constant time, unlike Registration.Coverage. If the registrations are not known, every sink does.
func (r *Reader) coverageOf(tenant [16]byte) func(sink, queue string) bool {
	registered, err := r.Registrations(tenant)
	if err != nil || !r.UsesRegistrations() {
		return func(_, _ string) bool { return true }
	}
	type selection struct{ sink, queue string }
	var coverAll []string
	selected := map[selection]bool{}
	for _, sink := range registered {
		for _, s := range sink.Selections {
			if s.All {
				coverAll = append(coverAll, sink.Name)
			}
			for _, queue := range s.Queues {
				selected[selection{sink: sink.Name, queue: queue}] = true
			}
		}
	}
	return func(sink, queue string) bool {
		return slices.Contains(coverAll, sink) || selected[selection{sink: sink, queue: queue}]
	}
}
