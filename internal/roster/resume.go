package roster

import (
	"errors"
	"fmt"

	"queen/broker/state"
	"queen/stages/record"
)

// progress says how far a queue of the lost cluster has come back.
type progress struct {
	loading string // as in state.QueueConfig
	// isShadowed means that a new queue has taken the name, and that no operator has accepted that yet.
	isShadowed bool
	// loadedUntil is the end of the windows that were loaded, if the commit pointer has not moved since.
	loadedUntil record.Micros
}

func (k *Keeper) progressOf(queue string) (p progress, _ error) {
	err := k.state.Read(func(rd *state.Reader) error {
		q, exists := rd.Queue(record.DefaultTenant, queue)
		if !exists {
			return nil
		}
		p.loading = q.Loading
		c, err := rd.Continuation(q)
		if c.Queue == 0 {
			return err
		}

		_, last, _, err := rd.HistoryIn(q, k.opts.Sink.Name)
		p.isShadowed = c.Shadowed && last == 0
		if q.FirstOffset > 0 && last == c.K {
			p.loadedUntil = max(c.End, c.Created)
		}
		return err
	})
	return p, err
}

// CheckResume returns why a queue whose lake is ahead must not be resumed. Unless acceptLoss is set, that includes
// a resume after which consumers could not read records that the roster has promised them.
func (k *Keeper) CheckResume(queue string, acceptLoss bool) error {
	foreign := k.foreign.Load()
	switch p, err := k.progressOf(queue); {
	case p.loading != "":
		return fmt.Errorf("it is not loaded from the lake yet, and continues by itself once it is: %s", p.loading)
	case acceptLoss || err != nil:
		return err
	case foreign != nil && foreign.Queues[queue] != nil:
		return errors.New("the roster of another cluster lists it with a history: see `queen status`; " +
			"to give that history up, delete the roster and resume again")
	case p.isShadowed:
		return errors.New("it got records before the roster could be read, so it lacks its history, options and " +
			"groups: to get them back, save its records and start all nodes again on empty directories; " +
			"to give them up, resume with --accept-loss")
	case p.loadedUntil != 0:
		return fmt.Errorf("the original has mirrored more records since this cluster loaded the queue, and "+
			"consumers will not get them: to copy them to another queue, first run `queen lake replay` with "+
			"--into and --from %s; then resume with --accept-loss", p.loadedUntil.ISO())
	}
	return nil
}
