package service

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/state"
	"queen/internal/base/shell"
)

// commandTimeout is how long a command may wait until it is applied.
const commandTimeout = 30 * time.Second

// Propose proposes a command whose result has the type T. It checks neither access nor a limit, so
// a command that can store records or create a queue or a group must go through a method of Call.
func Propose[T any](ctx context.Context, c *Call, kind command.Kind, body []byte) (T, error) {
	applied, err := c.service.opts.Broker.Propose(ctx, kind, body)
	if err != nil && c.quota != nil && c.ctx.Err() != nil {
		c.quota.abandoned = true
	}

	result, ok := applied.(T)
	if err == nil && !ok {
		err = fmt.Errorf("%v: unexpected result type %T", kind, applied)
	}
	return result, err
}

// Configure creates a queue of the caller's tenant or changes its options, and returns the queue.
// It fails if the queue would exceed the limit on queues, if the tenant may not store more, or if
// an option does not suit the queue. A change of the topic may fail with ErrTopicChanged. It checks
// no access level.
func (c *Call) Configure(cmd *command.Configure) (meta *state.QueueConfig, err error) {
	cmd.Tenant = c.tenantID
	missing := func(rd *state.Reader) state.Counts {
		if _, ok := rd.Queue(cmd.Tenant, cmd.Queue); ok {
			return state.Counts{}
		}
		return state.Counts{Queues: rd.NewNames(cmd.Tenant, cmd.Queue)}
	}

	if err := c.checkGrowth(cmd); err != nil {
		return nil, err
	}
	if err := c.checkKafkaGroups(cmd); err != nil {
		return nil, err
	}
	if err := c.checkSinkOptions(cmd); err != nil {
		return nil, err
	}

	err = c.service.opts.Broker.State().Read(func(rd *state.Reader) error { return c.CheckSkippedRecords(rd, cmd) })
	if err != nil {
		return nil, err
	}

	err = c.service.creations.admit(c.ctx, &c.holder, missing, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		result, err := Propose[any](ctx, c, command.KindConfigure, cmd.Append(nil))
		if err != nil {
			return err
		}

		switch result := result.(type) {
		case *state.QueueConfig:
			meta = result
			return nil
		case *state.ColumnConflict:
			return badRequestf("%s. Nothing was changed", result.Message())
		case *state.OptionConflict:
			return badRequestf("%s. Nothing was changed", result.Message)
		case state.TopicChanged:
			return ErrTopicChanged
		}
		return fmt.Errorf("configure: unexpected result type %T", result)
	})
	return meta, err
}

// CheckOptions returns the error with which Configure would reject the options of cmd, because the caller
// may not change them or because they conflict. It changes nothing.
func (c *Call) CheckOptions(rd *state.Reader, cmd *command.Configure) error {
	cmd.Tenant = c.tenantID
	if err := c.checkSinkChanges(rd, cmd); err != nil {
		return err
	}

	conflict, err := rd.PreviewConflict(*cmd)
	if conflict != nil {
		return badRequestf("%s. Nothing was changed", conflict.Message)
	}
	return err
}

// CheckSkippedRecords rejects a shorter retention for a queue with a history, while the log has records
// that the history will never have. The caller would expect them to stay readable.
func (c *Call) CheckSkippedRecords(rd *state.Reader, cmd *command.Configure) error {
	cmd.Tenant = c.tenantID
	before, err := rd.SkippedRecordsAtRisk(*cmd)
	if before == 0 {
		return err
	}

	var first string
	if options, _ := rd.SinkOptions(cmd.Tenant, cmd.Queue); options.Resumed || options.IsDisabled() {
		first = "`queen queue configure " + shell.Quote(cmd.Queue) + " sinkEnabled=`, then "
	}
	return badRequestf("the shorter retention would remove the records from before %s, which are not in the "+
		"bucket, because the sink started later. Keep the retention until they have expired, or mirror them: run "+
		"%[3]s`queen queue configure %[2]s sinkEnabled=true` and, once the lake has a record of the queue, "+
		"`queen sink remirror %[2]s`. To discard them, first shorten the retention without a history "+
		"(sinkHistoryDays=). Nothing was changed", before.ISO(), shell.Quote(cmd.Queue), first)
}

// checkSinkOptions rejects a change of the options for the sinks, unless the caller is an
// administrator. Other clients may send back the values that they have read. Those are removed from
// cmd, so that they cannot undo an administrator's change in the meantime.
func (c *Call) checkSinkOptions(cmd *command.Configure) error {
	if !slices.ContainsFunc(cmd.Options, state.IsSinkOption) {
		return nil
	}

	_ = c.CatchUp() // an older state can only cause a wrong rejection, or a problem in the status
	err := c.service.opts.Broker.State().Read(func(rd *state.Reader) error { return c.checkSinkChanges(rd, cmd) })
	if err == nil && !c.client.Allows(AccessAdmin) {
		cmd.Options = slices.DeleteFunc(cmd.Options, state.IsSinkOption)
	}
	return err
}

// checkSinkChanges checks each option for the sinks to which cmd gives a new value.
func (c *Call) checkSinkChanges(rd *state.Reader, cmd *command.Configure) error {
	meta, exists := rd.Queue(cmd.Tenant, cmd.Queue)
	if !exists {
		meta = &state.QueueConfig{}
	}
	sinks, err := rd.Registrations(cmd.Tenant)
	if err != nil {
		return err
	}

	isAdmin := c.client.Allows(AccessAdmin)
	for _, o := range cmd.Options {
		isForSinks := state.IsSinkOption(o) || o.Number == command.OptDroppedColumns
		if !isForSinks || o == meta.Option(o.Number) {
			continue
		}
		name := state.OptionSpecs()[o.Number-1].Name
		if !isAdmin {
			return Errorf(protocol.CodeForbidden, "changing %s needs admin access. Nothing was changed", name)
		}
		if reason := state.CheckSinkFormat(o, sinks); reason != "" {
			return badRequestf("%s=%s %s. Nothing was changed", name, o.Str, reason)
		}
	}
	return nil
}

// checkGrowth calls CheckStorage if cmd creates a queue or adds columns. The other options of an
// existing queue can always be changed, because a shorter retention frees space.
func (c *Call) checkGrowth(cmd *command.Configure) error {
	grows := false
	err := c.service.opts.Broker.State().Read(func(rd *state.Reader) error {
		meta, exists := rd.Queue(cmd.Tenant, cmd.Queue)
		grows = !exists || slices.ContainsFunc(cmd.Options, func(o command.Option) bool {
			return o.Number == command.OptColumns && len(o.Str) > len(meta.Option(o.Number).Str)
		})
		return nil
	})
	if !grows || err != nil {
		return err
	}
	return c.CheckStorage(c.ctx)
}

// NonDefaultOptions returns the options of a queue that differ from their defaults, for a log line.
func NonDefaultOptions(meta *state.QueueConfig) *zerolog.Event {
	options := zerolog.Dict()
	for _, spec := range state.OptionSpecs() {
		switch o := meta.Option(spec.Number); {
		case o == spec.Default:
		case spec.IsList():
			options.RawJSON(spec.Name, []byte(o.Str))
		case spec.Type == command.TypeBool:
			options.Bool(spec.Name, o.Bool)
		case spec.Type == command.TypeString:
			options.Str(spec.Name, o.Str)
		default:
			options.Int64(spec.Name, o.Int)
		}
	}
	return options
}

// Pop proposes a pop for the caller's tenant, unless its queue or its group would exceed the limits
// on queues and partitions. The result has no Queue if the queue does not exist and may not be
// created. ctx may outlast the call's context.
func (c *Call) Pop(ctx context.Context, cmd *command.Pop) (result *state.PopResult, err error) {
	cmd.Tenant = c.tenantID
	cmd.NoCreate = c.service.opts.NoAutoCreate
	unknown, err := c.findUnknown(cmd.Queue)
	if err != nil {
		return nil, err
	}
	if unknown != "" {
		return &state.PopResult{}, nil
	}

	missing := func(rd *state.Reader) creation { return popCreation(rd, cmd) }
	err = c.service.creations.admitCreation(ctx, &c.holder, missing, func(context.Context) (err error) {
		result, err = Propose[*state.PopResult](ctx, c, command.KindPop, cmd.Append(nil))
		return err
	})
	return result, err
}

// popCreation returns what a pop would create.
func popCreation(rd *state.Reader, cmd *command.Pop) creation {
	queue, ok := rd.Queue(cmd.Tenant, cmd.Queue)
	if !ok {
		queues := rd.NewNames(cmd.Tenant, cmd.Queue)
		return creation{Counts: state.Counts{Queues: queues, Partitions: state.CountPartitions(0, 1)}, groups: 1}
	}

	consumers := rd.Consumers(queue.ID)
	if consumers.Group(cmd.Group) != nil {
		return creation{}
	}

	partitions := rd.PartitionCount(queue.ID)
	groups := len(consumers.Groups())
	added := state.CountPartitions(partitions, groups+1) - state.CountPartitions(partitions, groups)
	return creation{
		Counts:  state.Counts{Partitions: added},
		groups:  1,
		surplus: state.CountPartitions(partitions, 1) - added,
	}
}

// Transact proposes a transaction for the caller's tenant, within the limits on queues and
// partitions. It fills in cmd.Push from push and cmd.Scheduled from scheduled, either of which may
// be empty. If there are records, the caller must have passed CheckStorage and FitTopics. A rollback
// is a result, not an error. Transact may fail with an *UnknownQueueError. ctx may outlast the
// call's context.
func (c *Call) Transact(
	ctx context.Context, cmd command.Transaction, push, scheduled *Push,
) (result *state.TransactionResult, err error) {
	s := c.service
	cmd.Tenant = c.tenantID
	if err := c.checkQueues(slices.Concat(push.Queues, scheduled.Queues)...); err != nil {
		return nil, err
	}
	if err := s.assignIDs(push); err != nil {
		return nil, err
	}
	if err := s.assignIDs(scheduled); err != nil {
		return nil, err
	}

	missing := func(rd *state.Reader) state.Counts {
		a, b := push.countMissing(rd, c.tenantID), scheduled.countMissing(rd, c.tenantID)
		return state.Counts{Queues: a.Queues + b.Queues, Partitions: a.Partitions + b.Partitions}
	}
	err = s.creations.admit(ctx, &c.holder, missing, func(ctx context.Context) error {
		return c.retryStale(ctx, func(ctx context.Context) (stale bool, err error) {
			body, err := c.transactionCommand(cmd, push, scheduled)
			if err == nil {
				result, err = Propose[*state.TransactionResult](ctx, c, command.KindTransaction, body)
			}
			return err == nil && result.Rollback == state.RollbackStale, err
		})
	})

	switch {
	case err != nil:
		return nil, err
	case result.Rollback == state.RollbackUnfinished:
		return nil, errTooManyRepeats()
	case result.Push != nil:
		s.countPushed(push, result.Push)
	}
	return result, nil
}

func (c *Call) transactionCommand(cmd command.Transaction, push, scheduled *Push) (body []byte, err error) {
	if len(push.Items) > 0 {
		if cmd.Push, err = c.pushCommand(push, wholeAppends); err != nil {
			return nil, err
		}
		defer c.Recycle(cmd.Push)
	}
	if len(scheduled.Items) > 0 {
		if cmd.Scheduled, err = c.pushCommand(scheduled, separateRecords); err != nil {
			return nil, err
		}
		defer c.Recycle(cmd.Scheduled)
	}
	return cmd.Append(nil), nil
}
