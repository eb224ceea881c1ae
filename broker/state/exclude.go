package state

import (
	"fmt"
	"strings"

	"queen/broker/command"
	"queen/internal/sinkstate"
)

// excludeEffect makes a pause permanent: the queue gets sinkEnabled=false, and no sink owes its records any
// more. One command checks and changes, so that no push or resume can come in between.
type excludeEffect struct{ command.Exclude }

// apply returns a sinkstate.Refusal, or nil.
func (c excludeEffect) apply(tx *transaction) (any, error) { return refusalAsResult(c.run(tx)) }

func (c excludeEffect) run(tx *transaction) error {
	if err := tx.appendFrames(); err != nil { // the check must see the pushes of this raft entry
		return err
	}

	reader := tx.sinkReader(c.Tenant)
	named, _, err := reader.readSink(c.Sink, c.Queue)
	registered, registeredErr := reader.readRegistrations()
	_, isRegistered := registered.sinks.Find(c.Sink)
	switch {
	case err != nil:
		return err
	case registeredErr != nil:
		return registeredErr
	case !isRegistered:
		return sinkstate.Refusef("sink %.64q is not registered: `queen sink list` shows the sinks", c.Sink)
	case named.Relation == sinkstate.Excluded:
		return nil
	case named.Relation == sinkstate.Unregistered:
		return sinkstate.Refusef("queue %.256q is not paused: `queen sink list` shows the paused queues", c.Queue)
	case named.Relation == sinkstate.Mirrored:
		return sinkstate.RefuseMirrored(c.Tenant, c.Sink, c.Queue)
	}

	q := tx.s.findQueue(c.Tenant, c.Queue)
	if err := c.checkSinks(reader, q); err != nil {
		return err
	}
	return tx.exclude(q)
}

// checkSinks refuses if another sink mirrors the queue, or if records would be given up without Abandon.
func (c excludeEffect) checkSinks(r sinkReader, q *queue) error {
	sinks, err := r.sinksOf(c.Queue)
	var owing []string
	for _, s := range sinks {
		if s.Relation == sinkstate.Mirrored {
			return sinkstate.RefuseMirrored(c.Tenant, s.Name, c.Queue)
		}
		d, err := r.debtOf(q, s)
		if err != nil {
			return err
		}
		if d.exists() {
			owing = append(owing, fmt.Sprintf("sink %q", s.Name))
		}
	}

	if len(owing) == 0 || c.Abandon || err != nil {
		return err
	}
	return sinkstate.Refusef("queue %.256q has records that are not in the lake of %s, so nothing was changed. %s",
		c.Queue, strings.Join(owing, " and "), sinkstate.PauseRemedies(c.Tenant, c.Sink, c.Queue))
}

// exclude stores that a paused queue is excluded.
func (tx *transaction) exclude(q *queue) error {
	o, err := tx.sinkReader(q.config.Tenant).readOptions(q.config.Name)
	if err != nil {
		return err
	}

	o.Changed = tx.now()
	o.Excluded = true
	o.PausedAfter = 0
	if !o.IsDisabled() { // the pause began when sinkEnabled was removed
		o.Enabled = new(false)
		o.Since = o.Changed
		if err := tx.replaceProtected(q, command.ProtectSinkDisabled); err != nil {
			return err
		}
	}
	return tx.putJSON(q.config.Tenant, sinkOptionsKey(q.config.Name), o)
}
