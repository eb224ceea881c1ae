package diskspace

import (
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// diskClass says how much of a nearly full disk a command may use (see Tracker).
type diskClass uint8

const (
	// storesData commands add data that stays. They are rejected when less than the reserve
	// (Options.Reserve) is free.
	storesData diskClass = iota
	// growsLog commands store nothing: they only read, advance a consumer or delete. But each such
	// command makes the raft log grow, and a client can send any number of them.
	growsLog
	// essential commands are never held back: the cluster, the sink or the operator needs them to
	// free space, and no client can send many.
	essential
)

// Use is what a command needs of the disk.
type Use struct {
	tenant record.TenantID // zero for the broker's own commands
	class  diskClass
	bytes  int64 // about the most that the command writes
}

// maxCopiedBytes is about the most that a command copies from stored data: the dead letters of an
// ack, or the records of the timers that fire.
const maxCopiedBytes = 64 << 20

// UseOf classifies a command. A new kind that stores data needs a case here.
func (t *Tracker) UseOf(st *state.State, kind command.Kind, body []byte) (use Use, err error) {
	// A body is written twice at most: to the raft log, and to the segments or pebble.
	use = Use{class: growsLog, bytes: 2 * int64(command.HeaderSize+len(body))}
	use.tenant, _ = command.TenantOf(kind, body)

	switch kind {
	case command.KindPush:
		err = use.addPush(body)
	case command.KindFire:
		use = Use{class: storesData, bytes: maxCopiedBytes}
	case command.KindKV:
		use.class, err = t.kvClass(st, body)
	case command.KindAck:
		var ack command.Ack
		if ack, err = command.DecodeAck(body); err == nil {
			use.addDeadLetters(ack.Cursors)
		}
	case command.KindTransaction:
		err = t.classifyTransaction(st, &use, body)
	case command.KindPop, command.KindConfigure, command.KindDelete:
		// These commands write little, so their class is looked up only when a disk is full.
		if t.anyFull() {
			use.class, err = t.queueCommandClass(st, kind, body)
		}
	case command.KindTick, command.KindRetain, command.KindExpire, command.KindSweep,
		command.KindBootstrap, command.KindUpgrade, command.KindRecover, command.KindRebind, command.KindRewind,
		command.KindGiveUp, command.KindConfirm, command.KindRoster, command.KindContinue, command.KindProtect,
		command.KindExclude:
		use.class = essential
	case command.KindKeepAlive:
		// Groups expire even while the disk is full, so their consumers must be able to keep them.
		// A group needs this command at most once in 10 s.
		use.class = essential
	default:
	}
	return use, err
}

// kvClass classifies a KV batch. Entries of sinks and of the control plane are essential. That is
// safe because no client can write these entries, and the control plane checks the disk itself
// before it adds an entry.
func (t *Tracker) kvClass(st *state.State, body []byte) (diskClass, error) {
	batch, err := command.DecodeKV(body)
	writesSinkEntry := func(op kv.Op) bool { return op.NS == state.SinkNamespace && op.Kind.Writes() }
	switch {
	case batch.Tenant == record.ProxyTenant, slices.ContainsFunc(batch.Ops, writesSinkEntry):
		return essential, err
	case slices.ContainsFunc(batch.Ops, func(op kv.Op) bool { return t.addsData(st, batch.Tenant, op) }):
		return storesData, err
	}
	return growsLog, err
}

// addsData reports whether a KV operation adds data that stays. A Kafka group must advance on a full
// disk, as a Queen group does. So it may write its fence, which expires, and replace its offsets.
func (t *Tracker) addsData(st *state.State, tenant record.TenantID, op kv.Op) (adds bool) {
	if !op.Kind.Stores() || op.NS != kafkastore.Namespace || !t.anyFull() {
		return op.Kind.Stores()
	}
	err := st.Read(func(r *state.Reader) error {
		old, _, err := r.Document(tenant, op.NS, op.Key)
		adds = op.Forever && kafkastore.AddsData(old.Value, op.Value)
		return err
	})
	return adds || err != nil
}

func (t *Tracker) classifyTransaction(st *state.State, use *Use, body []byte) error {
	tx, err := command.DecodeTransaction(body)
	if err == nil && len(tx.KV) > 0 {
		use.class, err = t.kvClass(st, tx.KV)
	}
	if err != nil {
		return err
	}

	if len(tx.Push)+len(tx.Scheduled) > 0 {
		use.class = storesData
	}
	use.addDeadLetters(tx.Acks)
	if len(tx.Push) > 0 {
		return use.addPush(tx.Push)
	}
	return nil
}

// addPush increases use by the appends that may be stored uncompressed, because some of their
// records are duplicates.
func (use *Use) addPush(body []byte) error {
	use.class = storesData
	push, err := command.DecodePush(body)
	for _, a := range push.Appends {
		if a.Flags&(record.FlagCompressed|record.FlagNumbered) == record.FlagCompressed {
			use.bytes += int64(a.Weight)
		}
	}
	return err
}

// addDeadLetters increases use by the dead letters that the acks may store.
func (use *Use) addDeadLetters(cursors []command.CursorAcks) {
	if command.MayStoreDeadLetters(cursors) {
		use.class = storesData
		use.bytes += maxCopiedBytes
	}
}

// queueCommandClass classifies a pop, a configure or a delete. The class depends on whether the
// queue and the group exist.
func (t *Tracker) queueCommandClass(st *state.State, kind command.Kind, body []byte) (class diskClass, err error) {
	class = growsLog
	err = st.Read(func(r *state.Reader) error {
		switch kind {
		case command.KindPop:
			pop, err := command.DecodePop(body)
			if q, ok := r.Queue(pop.Tenant, pop.Queue); !ok || r.Consumers(q.ID).Group(pop.Group) == nil {
				class = storesData
			}
			return err
		case command.KindConfigure:
			configure, err := command.DecodeConfigure(body)
			if _, ok := r.Queue(configure.Tenant, configure.Queue); !ok {
				class = storesData
			}
			return err
		default:
			del, err := command.DecodeDelete(body)
			if _, ok := r.Queue(del.Tenant, del.Queue); ok {
				class = essential
			}
			return err
		}
	})
	return class, err
}
