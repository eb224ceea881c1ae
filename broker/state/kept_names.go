package state

import "maps"

// A deleted queue takes memory, here and in a sink, until that sink has committed its open window
// and listed its lost records. With a dead bucket, that is never. So its name is kept: it counts as
// one queue until then, or until a new queue takes the name and counts in its place.

// KeptNames returns the number of a tenant's kept names.
func (r *Reader) KeptNames(tenant [16]byte) int {
	return r.countKeptNames(func(t [16]byte) bool { return t == tenant })
}

// AllKeptNames returns the number of kept names of all tenants.
func (r *Reader) AllKeptNames() int {
	return r.countKeptNames(func([16]byte) bool { return true })
}

func (r *Reader) countKeptNames(selected func(tenant [16]byte) bool) int {
	type queueName struct {
		tenant [16]byte
		name   string
	}
	kept := map[queueName]struct{}{}
	add := func(tenant [16]byte, name string) {
		if selected(tenant) && r.s.findQueue(tenant, name) == nil {
			kept[queueName{tenant: tenant, name: name}] = struct{}{}
		}
	}
	for sink, losses := range r.s.losses.bySink {
		for name := range losses {
			add(sink.tenant, name)
		}
	}
	for id, t := range r.s.tenants {
		for name := range t.hiddenByName {
			add(id, name)
		}
	}
	return len(kept)
}

// NewNames returns how many queues it adds to Counts to create queues with these names, which must
// be distinct and not in use: one for each name that is not kept.
func (r *Reader) NewNames(tenant [16]byte, names ...string) int {
	if len(names) == 0 {
		return 0
	}
	added := make(map[string]struct{}, len(names))
	for _, name := range names {
		added[name] = struct{}{}
	}
	for sink, losses := range r.s.losses.bySink {
		if sink.tenant == tenant {
			maps.DeleteFunc(added, func(name string, _ struct{}) bool { return losses[name] != nil })
		}
	}
	t := r.s.tenants[tenant]
	if t != nil {
		maps.DeleteFunc(added, func(name string, _ struct{}) bool { return t.hiddenByName[name] != nil })
	}
	return len(added)
}
