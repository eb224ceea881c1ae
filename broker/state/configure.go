package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/state/watch"
	"queen/stages/typed"
)

// configureEffect changes the options of a queue, and creates the queue if it does not exist.
type configureEffect struct {
	command.Configure
	columns, dropped []typed.Column // decoded from Options
}

// OptionConflict is the result of a configure command whose options exclude each other, or would break a
// promise to the clients of a Kafka topic. Such a command changes nothing.
type OptionConflict struct {
	Message string // what is wrong, and what to do
}

func newConfigureEffect(c command.Configure) (configureEffect, error) {
	columns, dropped, err := decodeColumns(c.Options)
	return configureEffect{Configure: c, columns: columns, dropped: dropped}, err
}

// apply returns the new *QueueConfig. A command that changes nothing returns a *ColumnConflict, an
// *OptionConflict or TopicChanged.
func (c configureEffect) apply(tx *transaction) (any, error) {
	q := tx.s.findQueue(c.Tenant, c.Queue)
	if !c.expects(q) {
		return TopicChanged{}, nil
	}

	config, err := c.nextConfig(tx.sinkReader(c.Tenant), q)
	if err != nil {
		return nil, err
	}
	optionConflict, err := tx.sinkReader(c.Tenant).findOptionConflict(q, config)
	if err != nil {
		return nil, err
	}
	if optionConflict != nil {
		return optionConflict, nil
	}

	if q == nil {
		_, err := tx.createQueue(config)
		return config, err
	}
	conflict := c.findColumnConflict(q.config.Columns, config.Columns)
	if conflict != nil {
		return conflict, nil
	}

	config.Version++
	old := q.config
	q.config = config
	tx.s.watches.NotifyAll(watch.Key{Tenant: c.Tenant})

	changed := func(option uint64) bool { return old.Int(option) != config.Int(option) }
	changedRetryDelay := changed(command.OptRetryDelay) || changed(command.OptRetryDelayMax)
	if changed(command.OptDelayedProcessing) || changed(command.OptWindowBuffer) || changedRetryDelay {
		if err := q.consumers.EndDelays(tx.consumers(), maxSweep); err != nil {
			return nil, err
		}
	}
	if changed(command.OptGroupIdleSeconds) {
		if err := q.consumers.RestartIdleTimes(tx.consumers()); err != nil {
			return nil, err
		}
	}

	if err := tx.storeSinkOptions(config, q); err != nil {
		return nil, err
	}
	return config, tx.set(queueKey(tableQueue, config.ID), config.append(nil))
}

// nextConfig returns the configuration that the command gives to q, which is nil for a new queue.
func (c configureEffect) nextConfig(r sinkReader, q *queue) (config *QueueConfig, err error) {
	if q != nil {
		config = new(*q.config)
	} else {
		config = r.s.newQueueConfig(c.Tenant, c.Queue)
		err = r.inheritOptions(config)
	}
	inherited, retentionErr := r.s.inheritedRetention(r.tx, q, c.Mode)
	c.applyTo(config, inherited)
	return config, cmp.Or(err, retentionErr)
}

// PreviewConfigure returns the configuration that a queue would have after a command.
func (r *Reader) PreviewConfigure(c command.Configure) (*QueueConfig, error) {
	effect, err := newConfigureEffect(c)
	if err != nil {
		return nil, err
	}
	return effect.nextConfig(r.sinkReader(c.Tenant), r.s.findQueue(c.Tenant, c.Queue))
}

// findOptionConflict returns nil if q may get the configuration next. q is nil for a new queue.
func (r sinkReader) findOptionConflict(q *queue, next *QueueConfig) (*OptionConflict, error) {
	registered, err := r.readRegistrations()
	if err != nil {
		return nil, err
	}
	hadHistory := q != nil && q.config.HasHistory()
	return cmp.Or(
		next.findTopicConflict(), next.findHistoryConflict(registered.sinks, hadHistory), next.findDroppedConflict(),
	), nil
}

// PreviewConflict returns the conflict that would be the result of a command, or nil.
func (r *Reader) PreviewConflict(c command.Configure) (*OptionConflict, error) {
	next, err := r.PreviewConfigure(c)
	if err != nil {
		return nil, err
	}
	return r.sinkReader(c.Tenant).findOptionConflict(r.s.findQueue(c.Tenant, c.Queue), next)
}

// ReplaceAsMerge returns a merge that does what the replace c does, except that it resets no option
// that protects records. The merge does not name those options, so it keeps even a value that
// another request sets in the meantime.
func (r *Reader) ReplaceAsMerge(c command.Configure) (command.Configure, error) {
	before, beforeErr := r.PreviewConfigure(command.Configure{Tenant: c.Tenant, Queue: c.Queue})
	after, afterErr := r.PreviewConfigure(c)
	if err := cmp.Or(beforeErr, afterErr); err != nil {
		return c, err
	}

	c.Mode = command.Merge
	c.Namespace = &after.Namespace
	c.Task = &after.Task
	c.Options = slices.Clone(c.Options)
	for _, spec := range specs {
		if !after.IsSet(spec.Number) && !before.survivesReplace(spec) {
			c.Options = append(c.Options, command.Option{Number: spec.Number, Type: command.TypeDefault})
		}
	}
	return c, nil
}

// survivesReplace reports whether an option keeps its value when a replace leaves it out.
func (q *QueueConfig) survivesReplace(spec OptionSpec) bool {
	switch spec.Number {
	case command.OptEncryptionEnabled, command.OptRetentionSinkHold, command.OptColumns, command.OptDroppedColumns:
		return true
	case command.OptRetentionSinkHoldMaxSeconds: // a limit protects records only if it extends an exemption
		waitsWhilePaused := q.Option(command.OptRetentionSinkHold).Str != "" || q.HasHistory()
		return !q.IsSet(spec.Number) || (waitsWhilePaused && q.Int(spec.Number) > defaultHoldSeconds)
	case command.OptDedupWindowSeconds:
		return q.Int(spec.Number) >= spec.Default.Int
	}
	return IsSinkOption(spec.Default)
}

// applyTo applies the command's settings to config, and inherited where the command names nothing.
func (c configureEffect) applyTo(config *QueueConfig, inherited DefaultRetention) {
	options := slices.Clone(config.Options)
	if c.Mode == command.Replace {
		options = slices.DeleteFunc(options, func(o command.Option) bool { return !isList(o) && !IsSinkOption(o) })
		config.Namespace, config.Task = nameParts(config.Name)
	}

	if c.Namespace != nil {
		config.Namespace = *c.Namespace
	}
	if c.Task != nil {
		config.Task = *c.Task
	}
	if slices.ContainsFunc(c.Options, isColumns) {
		config.Columns = c.columns
	}
	if c.Topic != nil {
		config.Topic = c.Topic.Topic
		if c.Topic.Creates {
			config.ByNameOnly = c.Topic.Compacted
		}
	}

	for _, o := range inherited.addTo(c.Options) {
		options = slices.DeleteFunc(options, func(old command.Option) bool { return old.Number == o.Number })
		if o.Type != command.TypeDefault {
			options = append(options, clamp(o))
		}
	}
	slices.SortFunc(options, func(a, b command.Option) int { return cmp.Compare(a.Number, b.Number) })
	config.Options = options
	c.applyDrops(config)
}
