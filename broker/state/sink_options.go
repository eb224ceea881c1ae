package state

import (
	"encoding/json"
	"errors"
	"net/url"
	"reflect"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// The options whose names begin with "sink", such as sinkEnabled and sinkFormat, are for a tenant's sinks.
// A sink works by queue name, and still has to list the losses of a queue that is gone. So apply
// copies these options to a KV entry for the name, which can outlive the queue.
const sinkOptionsPrefix = "options:"

func sinkOptionsKey(queue string) string { return sinkOptionsPrefix + record.EscapeName(queue) }

// IsSinkOption reports whether o is one of the options that override the settings of a sink.
func IsSinkOption(o command.Option) bool {
	return o.Number == command.OptSinkEnabled || o.Number == command.OptSinkFormat ||
		o.Number == command.OptSinkMaxWindowMs || o.Number == command.OptSinkTableDays ||
		o.Number == command.OptSinkAutoColumns || o.Number == command.OptSinkHistoryDays
}

// SinkOptions returns the queue's options for its sinks, without the history of their changes.
func (q *QueueConfig) SinkOptions() (o sinkstate.QueueOptions) {
	if q.IsSet(command.OptSinkEnabled) {
		o.Enabled = new(q.Bool(command.OptSinkEnabled))
	}
	if q.IsSet(command.OptSinkAutoColumns) {
		o.AutoColumns = new(q.Bool(command.OptSinkAutoColumns))
	}
	o.Format = q.Option(command.OptSinkFormat).Str
	o.MaxWindowMs = q.Int(command.OptSinkMaxWindowMs)
	o.TableDays = q.Int(command.OptSinkTableDays)
	o.HistoryDays = q.Int(command.OptSinkHistoryDays)
	o.ByNameOnly = q.ByNameOnly
	return o
}

// SinkOptions returns the options for the sinks of the named queue, which may be deleted.
func (r *Reader) SinkOptions(tenant record.TenantID, queue string) (sinkstate.QueueOptions, error) {
	if q, exists := r.Queue(tenant, queue); exists && !canMirrorName(queue) { // such a name has no entry
		return q.SinkOptions(), nil
	}
	return r.sinkReader(tenant).readOptions(queue)
}

func (r sinkReader) readOptions(queue string) (o sinkstate.QueueOptions, err error) {
	err = r.getJSON(sinkOptionsKey(queue), &o)
	return o, err
}

// ScanSinkOptions calls fn for each queue name of a tenant that has or had options for its sinks.
func (s *State) ScanSinkOptions(tenant record.TenantID, fn func(queue string, o sinkstate.QueueOptions)) error {
	return s.ScanDocuments(tenant, SinkNamespace, sinkOptionsPrefix, func(_ *Reader, entry kv.Entry) error {
		var o sinkstate.QueueOptions
		queue, err := url.PathUnescape(entry.Key[len(sinkOptionsPrefix):])
		if err == nil && json.Unmarshal(entry.Value, &o) == nil {
			fn(queue, o)
		}
		return nil
	})
}

// storeSinkOptions updates the entry of a queue that was just created or configured. q is that queue, or
// nil if this change cannot pause it.
func (tx *transaction) storeSinkOptions(config *QueueConfig, q *queue) error {
	old, err := tx.sinkReader(config.Tenant).readOptions(config.Name)
	next := config.SinkOptions()
	sameChoice := reflect.DeepEqual(old.Enabled, next.Enabled) && old.ByNameOnly == next.ByNameOnly
	unchanged := sameChoice && old.Format == next.Format && old.MaxWindowMs == next.MaxWindowMs &&
		old.TableDays == next.TableDays && old.HistoryDays == next.HistoryDays &&
		reflect.DeepEqual(old.AutoColumns, next.AutoColumns)
	if err != nil || unchanged || !canMirrorName(config.Name) {
		return err
	}

	next.Changed = tx.now()
	next.Since = next.Changed
	switch {
	case sameChoice:
		next.Since = old.Since
		next.Excluded = old.Excluded
		next.PausedAfter = old.PausedAfter
		next.Resumed = old.Resumed
	case tx.s.meta.clusterVersion >= command.Version11 && config.Bool(command.OptSinkEnabled):
		next.Resumed = old.IsDisabled()
	case tx.s.meta.clusterVersion >= command.Version10 && !config.Bool(command.OptSinkEnabled):
		next.PausedAfter = old.PausedAfter
		if q != nil {
			next.PausedAfter, err = tx.pausedAfter(q, old)
		}
		staysExcluded := old.Excluded && next.ByNameOnly && tx.s.meta.clusterVersion >= command.Version11
		next.Excluded = (next.IsDisabled() || staysExcluded) && next.PausedAfter == 0
	}
	next.LongestWindowMs = max(old.LongestWindowMs, old.MaxWindowMs)
	return errors.Join(err, tx.putJSON(config.Tenant, sinkOptionsKey(config.Name), next))
}

// dropSinkOptions ends the options of a queue that is being deleted. sinkEnabled=true stays, because
// nothing else may tell the sinks to list the queue's losses. Otherwise an entry stays if a sink
// knows the queue, so that the sink still finishes its open window. It keeps sinkTableDays, because the
// table and the bucket's lifecycle rule outlive the queue, and it has the fields of left (see deletePlan).
func (tx *transaction) dropSinkOptions(config *QueueConfig, left sinkstate.QueueOptions, hasSinks bool) error {
	o, err := tx.sinkReader(config.Tenant).readOptions(config.Name)
	key := sinkOptionsKey(config.Name)
	switch {
	case err != nil || o.Changed == 0:
		return err
	case config.Bool(command.OptSinkEnabled):
		if o.HistoryDays == 0 {
			return nil
		}
		o.HistoryDays = 0
		return tx.putJSON(config.Tenant, key, o)
	case hasSinks || o.TableDays > 0 || sinkProtections(left) != 0:
		left.TableDays = o.TableDays
		left.Changed = tx.now()
		return tx.putJSON(config.Tenant, key, left)
	}
	return tx.writeEntries(config.Tenant, kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: key})
}

// inheritOptions gives a new queue the protections of its name, and the options that it takes from a deleted
// queue with that name. A producer may create the queue again at once. Without sinkEnabled=true, the sinks
// would then never list the losses of the deleted queue. Without sinkTableDays, the table would list expired
// objects.
func (r sinkReader) inheritOptions(config *QueueConfig) error {
	o, err := r.readOptions(config.Name)
	if o.Mirrored(sinkstate.NotSelected) {
		config.setOption(command.Option{Number: command.OptSinkEnabled, Type: command.TypeBool, Bool: true})
	}
	if o.TableDays > 0 {
		config.setOption(command.Option{Number: command.OptSinkTableDays, Type: command.TypeInt, Int: o.TableDays})
	}

	protections, protectionsErr := r.protectionsOf(config.Name)
	config.protect(protections)
	return errors.Join(err, protectionsErr)
}
