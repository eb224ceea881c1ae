package state

import (
	"errors"
	"fmt"
	"math"

	"queen/broker/command"
	"queen/stages/record"
)

// maxTTLStep limits how far one command advances the TTL clock: 1 s. Consumer leases and KV entries
// expire on the TTL clock. Without the limit, a jump of the log clock would expire them all at once
// (docs/internals/formats.md section 2).
const maxTTLStep = record.Micros(1_000_000)

// step is one decoded command: its proposed time and its effect.
type step struct {
	time     record.Micros
	effect   effect
	activity *Activity
}

// Activity names a command.
type Activity struct {
	Kind   command.Kind
	Tenant record.TenantID // zero for the broker's own commands
}

// Applying returns the command that Apply is working on, or worked on last. Applying takes no lock,
// so it can name the command even while Apply is stuck.
func (s *State) Applying() Activity {
	if a := s.applying.Load(); a != nil {
		return *a
	}
	return Activity{}
}

// effect is what a command does to the state. As much as possible is decoded, checked and prepared
// before the lock is taken. The apply method runs under the lock, and gets the command's timestamp
// from tx.now. The result of apply goes to whoever proposed the command.
type effect interface {
	apply(tx *transaction) (result any, err error)
}

// Apply applies the raft entry with the given index and returns one result per command. A result
// may be nil. Each effect's apply method documents the type of its result. An entry that was
// applied before a restart is skipped and has no results. Only one goroutine may call Apply, with
// increasing indexes. Any error is fatal: the node must stop.
func (s *State) Apply(index uint64, entry []byte) ([]any, error) {
	if index <= s.Applied() {
		return nil, nil
	}

	// Decode before locking so that readers are not blocked. The error is handled under the lock.
	steps, err := decode(entry)
	if len(steps) > 0 {
		// Name the command before locking, because a reader may keep Apply waiting for the lock.
		s.applying.Store(steps[0].activity)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil && s.fs.hasFailed() {
		return nil, s.fail(s.fs.err)
	}
	if s.failed != nil {
		return nil, s.failed
	}

	var results []any
	if err == nil {
		results, err = applySteps(s, index, steps)
	}
	if err != nil {
		return nil, s.fail(fmt.Errorf("apply raft entry %d: %w", index, err))
	}

	s.publish(len(entry))
	s.announceWork()
	return results, nil
}

// applySteps applies the commands of a raft entry and commits their writes. Readers see none of the
// writes until Apply releases the lock.
func applySteps(s *State, index uint64, steps []step) ([]any, error) {
	tx := begin(s)
	defer tx.close()

	results := make([]any, len(steps))
	for i, st := range steps {
		s.applying.Store(st.activity)
		previous := s.meta.now
		if err := s.meta.advanceClocks(st.time); err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}
		if err := tx.notePause(previous); err != nil {
			return nil, err
		}
		var err error
		if results[i], err = st.effect.apply(tx); err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}
	}

	s.meta.applied = index
	if s.coordinator.HasExpired(s.meta.now, s.meta.ttlNow) {
		if err := s.coordinator.Expire(tx.consumers()); err != nil {
			return nil, err
		}
	}

	if err := tx.appendFrames(); err != nil {
		return nil, err
	}
	if err := tx.sealSegments(); err != nil {
		return nil, err
	}
	if err := tx.storeIDs(); err != nil {
		return nil, err
	}
	return results, tx.commit()
}

// advanceClocks moves the log clock and the TTL clock for one command. The log clock always
// increases, whatever time was proposed.
func (m *meta) advanceClocks(proposed record.Micros) error {
	if m.now == math.MaxInt64 {
		return errors.New("log clock overflow")
	}
	before := m.now
	m.now = max(proposed, before+1)
	if before != 0 { // the very first command does not move the TTL clock
		m.ttlNow += min(m.now-before, maxTTLStep)
	}
	return nil
}

// decode turns a raft entry into steps. It uses only the bytes of the raft entry.
func decode(entry []byte) ([]step, error) {
	commands, err := command.Decode(entry)
	if err != nil {
		return nil, err
	}

	steps := make([]step, len(commands))
	for i, c := range commands {
		eff, err := decodeEffect(c)
		if err != nil {
			return nil, fmt.Errorf("command %d (%v): %w", i, c.Kind, err)
		}
		tenant, _ := command.TenantOf(c.Kind, c.Body)
		steps[i] = step{time: c.Time, effect: eff, activity: &Activity{Kind: c.Kind, Tenant: tenant}}
	}
	return steps, nil
}

func decodeEffect(c command.Command) (effect, error) {
	switch c.Kind {
	case command.KindBootstrap:
		body, err := command.DecodeBootstrap(c.Body)
		return bootstrapEffect{Bootstrap: body}, err
	case command.KindTick:
		return tickEffect{}, checkNoBody(c)
	case command.KindFire:
		body, err := command.DecodeFire(c.Body)
		return fireEffect{Fire: body}, err
	case command.KindExpire:
		body, err := command.DecodeExpire(c.Body)
		return expireEffect{Expire: body}, err
	case command.KindSweep:
		return sweepEffect{}, checkNoBody(c)
	case command.KindPush:
		return decodePush(c.Body)
	case command.KindKV:
		body, err := command.DecodeKV(c.Body)
		return kvEffect{KV: body}, err
	case command.KindConfigure:
		body, err := command.DecodeConfigure(c.Body)
		if err != nil {
			return nil, err
		}
		return newConfigureEffect(body)
	case command.KindRetain:
		body, err := command.DecodeRetain(c.Body)
		return retainEffect{Retain: body}, err
	case command.KindDelete:
		body, err := command.DecodeDelete(c.Body)
		return deleteEffect{Delete: body}, err
	case command.KindUpgrade:
		version, err := command.DecodeUpgrade(c.Body)
		return upgradeEffect{version: version}, err
	case command.KindRecover:
		id, err := command.DecodeRecover(c.Body)
		return recoverEffect{id: id}, err
	case command.KindUnconfirm:
		return unconfirmEffect{}, checkNoBody(c)
	case command.KindConfirm:
		body, err := command.DecodeConfirm(c.Body)
		return confirmEffect{Confirm: body}, err
	case command.KindRoster:
		body, err := command.DecodeRoster(c.Body)
		return rosterEffect{Roster: body}, err
	case command.KindContinue:
		return decodeContinue(c.Body)
	case command.KindProtect:
		body, err := command.DecodeProtect(c.Body)
		return protectEffect{Protect: body}, err
	case command.KindPop:
		body, err := command.DecodePop(c.Body)
		return popEffect{Pop: body}, err
	case command.KindAck:
		body, err := command.DecodeAck(c.Body)
		return ackEffect{Ack: body}, err
	case command.KindLease:
		body, err := command.DecodeLease(c.Body)
		return leaseEffect{Lease: body}, err
	case command.KindGroup:
		body, err := command.DecodeGroup(c.Body)
		return groupEffect{Group: body}, err
	case command.KindKeepAlive:
		body, err := command.DecodeKeepAlive(c.Body)
		return keepAliveEffect{KeepAlive: body}, err
	case command.KindRebind:
		body, err := command.DecodeRebind(c.Body)
		return rebindEffect{Rebind: body}, err
	case command.KindRewind:
		body, err := command.DecodeRewind(c.Body)
		return rewindEffect{Rewind: body}, err
	case command.KindExclude:
		body, err := command.DecodeExclude(c.Body)
		return excludeEffect{Exclude: body}, err
	case command.KindGiveUp:
		body, err := command.DecodeGiveUp(c.Body)
		return giveUpEffect{GiveUp: body}, err
	case command.KindTransaction:
		return decodeTransaction(c.Body)
	}
	return nil, fmt.Errorf("%v: %w", c.Kind, command.ErrVersion)
}

func checkNoBody(c command.Command) error {
	if len(c.Body) > 0 {
		return fmt.Errorf("%v with a body of %d bytes", c.Kind, len(c.Body))
	}
	return nil
}

// tickEffect only moves the clock, so that safeTime increases while nothing is pushed.
type tickEffect struct{}

func (tickEffect) apply(*transaction) (any, error) { return nil, nil }
