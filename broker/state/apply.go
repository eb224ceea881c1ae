package state

import (
	"errors"
	"fmt"
	"math"

	"queen/broker/command"
	"queen/internal/record"
)

// maxLed is the most that one command adds to the led clock, on which leases and TTLs expire. So a
// leap of the log clock cannot expire them all at once (contract R4, docs/formats.md section 2).
const maxLed = record.Micros(1_000_000)

// step is one decoded command: its proposed time and its effect.
type step struct {
	time record.Micros
	do   effect
}

// effect is what a command does to the state. As much as possible is decoded, checked and prepared
// before the lock is taken. apply runs under the lock, with the command's stamp in tx.now. The
// proposer receives the result.
type effect interface {
	apply(tx *transaction) (result any, err error)
}

// Apply applies the raft entry with this index and returns one result for each of its commands:
// *PushResult, *kv.Outcome, *QueueRow, Retained, *Deleted, or nil for kinds without a result. An
// entry that was applied before a restart is skipped and has no results. Only one goroutine may
// call Apply, with rising indexes. An error names the index and is final: the node has to stop.
func (s *State) Apply(index uint64, entry []byte) ([]any, error) {
	if index <= s.Applied() {
		return nil, nil
	}
	// before taking the lock, so that readers do not wait; the error is handled under the lock
	steps, err := decode(entry)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil && s.broken() {
		s.fail(s.cause)
	}
	if s.failed != nil {
		return nil, s.failed
	}
	var results []any
	if err == nil {
		results, err = s.applySteps(index, steps)
	}
	if err != nil {
		return nil, s.fail(fmt.Errorf("apply raft entry %d: %w", index, err))
	}
	s.publish(len(entry))
	return results, nil
}

// applySteps applies the commands of an entry and commits the rows that they change. Readers see
// nothing of it until Apply releases the lock.
func (s *State) applySteps(index uint64, steps []step) ([]any, error) {
	tx := s.begin()
	defer tx.close()
	results := make([]any, len(steps))
	for i, st := range steps {
		if err := s.meta.step(st.time); err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}
		var err error
		if results[i], err = st.do.apply(tx); err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}
	}
	s.meta.applied = index
	if err := tx.sweep(); err != nil {
		return nil, err
	}
	if err := tx.appendFrames(); err != nil {
		return nil, err
	}
	if err := tx.storeIDs(); err != nil {
		return nil, err
	}
	return results, tx.commit()
}

// step moves both clocks for one command. The log clock always rises, whatever time was proposed.
func (m *meta) step(proposed record.Micros) error {
	if m.now == math.MaxInt64 {
		return errors.New("the log clock is at its end")
	}
	before := m.now
	m.now = max(proposed, before+1)
	if before != 0 { // the first command of a store does not move the led clock
		m.led += min(m.now-before, maxLed)
	}
	return nil
}

// decode turns an entry into steps. It uses only the bytes of the entry.
func decode(entry []byte) ([]step, error) {
	commands, err := command.Decode(entry)
	if err != nil {
		return nil, err
	}
	steps := make([]step, len(commands))
	for i, c := range commands {
		do, err := decodeEffect(c)
		if err != nil {
			return nil, fmt.Errorf("command %d (%v): %w", i, c.Kind, err)
		}
		steps[i] = step{time: c.Time, do: do}
	}
	return steps, nil
}

// Check says whether a command can be applied. One that cannot would stop every node when its entry
// is applied.
func Check(kind command.Kind, body []byte) error {
	if kind == command.KindPush {
		return checkPush(body)
	}
	_, err := decodeEffect(command.Command{Kind: kind, Body: body})
	return err
}

func decodeEffect(c command.Command) (effect, error) {
	switch c.Kind {
	case command.KindFound:
		seed, err := command.DecodeFound(c.Body)
		return found{seed: seed}, err
	case command.KindTick:
		if len(c.Body) > 0 {
			return nil, fmt.Errorf("tick with a body of %d bytes", len(c.Body))
		}
		return tick{}, nil
	case command.KindPush:
		return decodePush(c.Body)
	case command.KindKV:
		body, err := command.DecodeKV(c.Body)
		return documents{KV: body}, err
	case command.KindConfigure:
		body, err := command.DecodeConfigure(c.Body)
		return configure{Configure: body}, err
	case command.KindRetain:
		body, err := command.DecodeRetain(c.Body)
		return retain{Retain: body}, err
	case command.KindDelete:
		body, err := command.DecodeDelete(c.Body)
		return deletion{Delete: body}, err
	}
	return nil, fmt.Errorf("%v: %w", c.Kind, command.ErrVersion)
}

// tick only moves the clock, so that safeTime rises while nothing is pushed.
type tick struct{}

func (tick) apply(*transaction) (any, error) { return nil, nil }

// found founds the cluster by giving it its seed. If two leaders have each proposed one, all nodes
// use the first in the log.
type found struct{ seed [16]byte }

func (f found) apply(tx *transaction) (any, error) {
	if m := &tx.s.meta; m.seed == [16]byte{} {
		m.seed, tx.s.ids.Seed = f.seed, f.seed
	}
	return nil, nil
}

// Static assertions: the effects of commands.
var (
	_ effect = tick{}
	_ effect = found{}
	_ effect = (*push)(nil)
	_ effect = documents{}
	_ effect = configure{}
	_ effect = retain{}
	_ effect = deletion{}
)
