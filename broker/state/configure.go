package state

import (
	"cmp"
	"slices"

	"queen/broker/command"
	"queen/broker/watch"
	"queen/stages/sinkapi"
)

// configureEffect changes the options of a queue, and creates the queue if it does not exist.
type configureEffect struct {
	command.Configure
	columns []sinkapi.Column // decoded from Options
}

func newConfigureEffect(c command.Configure) (configureEffect, error) {
	columns, err := decodeColumns(c.Options)
	return configureEffect{Configure: c, columns: columns}, err
}

// apply returns the new *QueueConfig, or a *ColumnConflict.
func (c configureEffect) apply(tx *transaction) (any, error) {
	q := tx.s.findQueue(c.Tenant, c.Queue)
	if q == nil {
		created, err := c.create(tx)
		if err != nil {
			return nil, err
		}
		return created.config, nil
	}
	inherited, err := tx.s.inheritedRetention(tx.documents(), q, c.Mode)
	if err != nil {
		return nil, err
	}
	config := *q.config
	c.applyTo(&config, inherited)
	conflict := findColumnConflict(q.config.Columns, config.Columns)
	if conflict != nil {
		return conflict, nil
	}
	config.Version++
	old := q.config
	q.config = &config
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
	if err := tx.storeSinkOptions(&config); err != nil {
		return nil, err
	}
	return &config, tx.set(queueKey(tableQueue, config.ID), config.append(nil))
}

// create creates the queue, which must not exist. Every queue is created here.
func (c configureEffect) create(tx *transaction) (*queue, error) {
	inherited, err := tx.s.inheritedRetention(tx.documents(), nil, c.Mode)
	if err != nil {
		return nil, err
	}
	config := tx.s.newQueueConfig(c.Tenant, c.Queue)
	if config.Options, err = tx.sinkReader(c.Tenant).inheritedOptions(c.Queue); err != nil {
		return nil, err
	}
	c.applyTo(config, inherited)
	if err := tx.storeSinkOptions(config); err != nil {
		return nil, err
	}
	return tx.createQueue(config)
}

// PreviewConfigure returns the configuration that a queue would have after a command.
func (r *Reader) PreviewConfigure(c command.Configure) (*QueueConfig, error) {
	effect, err := newConfigureEffect(c)
	if err != nil {
		return nil, err
	}
	config := QueueConfig{Tenant: c.Tenant, Name: c.Queue}
	q := r.s.findQueue(c.Tenant, c.Queue)
	if q != nil {
		config = *q.config
	} else if config.Options, err = r.sinkReader(c.Tenant).inheritedOptions(c.Queue); err != nil {
		return nil, err
	}
	inherited, err := r.s.inheritedRetention(dbReader{s: r.s}, q, c.Mode)
	effect.applyTo(&config, inherited)
	return &config, err
}

// applyTo applies the command's settings to config, and inherited where the command names nothing.
func (c configureEffect) applyTo(config *QueueConfig, inherited DefaultRetention) {
	options := slices.Clone(config.Options)
	if c.Mode == command.Replace {
		options = slices.DeleteFunc(options, func(o command.Option) bool { return !isColumns(o) && !IsSinkOption(o) })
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
	for _, o := range inherited.addTo(c.Options) {
		options = slices.DeleteFunc(options, func(old command.Option) bool { return old.Number == o.Number })
		if o.Type != command.TypeDefault {
			options = append(options, clamp(o))
		}
	}
	slices.SortFunc(options, func(a, b command.Option) int { return cmp.Compare(a.Number, b.Number) })
	config.Options = options
}
