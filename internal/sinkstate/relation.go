package sinkstate

// Relation says what a sink has to do with a queue. Only broker/state/owed.go computes it. Retention,
// deletes, flushes, the status, the roster and the audit all act on that value, so that they agree.
type Relation string

// The values of Relation.
const (
	// Mirrored means that the sink is registered for the queue, and owes every record from its position on.
	Mirrored Relation = "mirrored"
	// Paused means that the queue's own options have taken it from the sink while it had records. The sink
	// owes the same records, but cannot write them until an operator resumes the queue or excludes it.
	Paused Relation = "paused"
	// Excluded means that the queue's own options keep it from the sink, which owes nothing. Not even the
	// names of its partitions may reach the bucket.
	Excluded Relation = "excluded"
	// Unregistered means that the sink is not registered for the queue, and owes nothing.
	Unregistered Relation = "unregistered"
)

// Owes reports whether the sink has to bring the queue's records into its lake, now or after a pause.
func (r Relation) Owes() bool { return r == Mirrored || r == Paused }
