package state

import (
	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state/retention"
	"queen/internal/base/shell"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// ErasableQueue describes a queue of the default tenant whose records may be erased. It remains valid after the
// Reader has become invalid.
type ErasableQueue struct {
	*QueueConfig
	Sink    sinkstate.Registration
	Log     segment.View
	Removed retention.Removed

	Committed record.Micros // the end of the sink's last window
	// HistoryFrom is the timestamp from which the queue's history serves records. It is retention.Forever if
	// there is no history.
	HistoryFrom record.Micros
	// HasRetention means that some rule of the queue removes records.
	HasRetention bool
}

// Erasable returns a queue of the default tenant, or a sinkstate.Refusal if its records cannot be erased from the
// log and from the lake of a sink now.
func (r *Reader) Erasable(sink, name string) (out ErasableQueue, err error) {
	if out.Sink, err = r.erasingSink(sink); err != nil {
		return out, err
	}

	q := r.s.findQueue(record.DefaultTenant, name)
	switch {
	case q == nil:
		return out, sinkstate.Refusef("queue %.256q does not exist: check its name with `queen queue list`. The "+
			"records of a deleted queue cannot be erased one by one, so delete its files from the bucket instead", name)
	case q.config.Topic.KeepsAll:
		return out, sinkstate.Refusef("queue %q is a compacted Kafka topic, and an erasure would remove the earlier "+
			"records of all keys from its log: if that is acceptable, first set cleanup.policy=compact,delete with "+
			"kafka-configs.sh; otherwise copy the other records to a new topic", name)
	}

	reader := r.sinkReader(record.DefaultTenant)
	if out.Committed, err = reader.checkMirrored(out.Sink, q); err != nil {
		return out, err
	}
	if err := reader.checkOnlySink(sink, name); err != nil {
		return out, err
	}

	out.QueueConfig = q.config
	out.Log = r.Segments(q.config.ID)
	out.Removed = q.removed
	out.HasRetention = q.config.retentionRules().Enabled()
	out.HistoryFrom, err = r.historyFrom(q.config)
	return out, err
}

// erasingSink returns the registration of a sink, or a refusal if the sink can erase from no queue.
func (r *Reader) erasingSink(name string) (sink sinkstate.Registration, _ error) {
	if version := r.s.meta.clusterVersion; version < command.Version12 {
		return sink, sinkstate.Refusef("erasing records needs cluster version %d, but the cluster is at version %d: "+
			"first upgrade all nodes", command.Version12, version)
	}
	if err := r.s.Recovery().CheckConfirmed(); err != nil {
		return sink, err
	}

	registered, err := r.Registrations(record.DefaultTenant)
	if err != nil {
		return sink, err
	}
	sink, found := registered.Find(name)
	if !found {
		return sink, sinkstate.Refusef("no sink %q is registered: `queen sink list` shows the sinks", name)
	}

	takeover, err := r.Takeover(record.DefaultTenant, name, sink.Location())
	if unconfirmed := takeover.Check(record.DefaultTenant); unconfirmed != nil {
		return sink, sinkstate.Refusal(unconfirmed.Error())
	}
	return sink, err
}

// checkMirrored returns the end of a queue's last window, or a refusal unless the sink mirrors the queue and its
// present lake has the windows.
func (r sinkReader) checkMirrored(sink sinkstate.Registration, q *queue) (committed record.Micros, _ error) {
	name := q.config.Name
	s, _, err := r.readSink(sink.Name, name)
	if err != nil {
		return 0, err
	}
	_, pointer, err := r.readHistory(sink, name)
	if err != nil {
		return 0, err
	}
	d, err := r.debtOf(q, s)
	series := pointer.SeriesIn(sink.Location())

	switch {
	case err != nil:
		return 0, err
	case s.Relation == sinkstate.Paused:
		return 0, sinkstate.Refusef("queue %q is paused: first run `%s`", name, sinkstate.ResumeCommand(name))
	case s.Relation != sinkstate.Mirrored:
		return 0, sinkstate.Refusef("sink %q does not mirror queue %q, and only mirrored records can be erased: to "+
			"mirror the queue, run `%s`; to remove records only from the log, lower its retentionSeconds",
			sink.Name, name, sinkstate.ResumeCommand(name))
	case s.Rewound:
		return 0, sinkstate.Refusef("queue %q waits to be mirrored again: finish that as `queen status` explains, "+
			"and then select the records again", name)
	case pointer.K < series.First && series.Origin != sinkapi.OriginResume: // a resume follows the lake's windows
		return 0, sinkstate.Refusef("%s has no committed window of queue %q: run `queen sink flush %s`, and then "+
			"select the records from that lake", sink.Lake, name, shell.Quote(name))
	case d.emptied != retention.Forever:
		return 0, sinkstate.Refusef("the bucket has lost windows of queue %q, whose records are now only in the log: "+
			"first mirror them again or acknowledge the loss, as `queen status` explains", name)
	}
	return s.Position, nil
}

// checkOnlySink returns a refusal if another sink needs records of the named queue.
func (r sinkReader) checkOnlySink(sink, queue string) error {
	sinks, err := r.sinksOf(queue)
	for _, other := range sinks {
		switch {
		case other.Name == sink:
		case other.Relation.Owes():
			return sinkstate.Refusef("queue %q has a second sink, %q, whose lake would keep the records: first stop "+
				"that sink, run `queen sink unregister %s`, and delete the queue's files from its lake",
				queue, other.Name, shell.Quote(other.Name))
		case !other.Open.Empty():
			return sinkstate.Refusef("sink %q has left a window of queue %q open, which keeps its records in the "+
				"log: run that sink until it has committed the window, and then unregister it again", other.Name, queue)
		}
	}
	return err
}

// historyFrom returns ErasableQueue.HistoryFrom.
func (r *Reader) historyFrom(q *QueueConfig) (record.Micros, error) {
	history, ok, err := r.History(q)
	if !ok || history.First > history.Last {
		return retention.Forever, err
	}
	start, err := r.historyStart(q)
	return max(start, history.Since), err
}
