package broker

import (
	"slices"

	"queen/broker/command"
	"queen/broker/kafka/kafkastore"
	"queen/broker/raftnode"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/stages/record"
)

// diskClass says how much of a nearly full disk a command may use (see diskSpace).
type diskClass uint8

const (
	// storesData commands add data that stays. They are rejected when less than the reserve
	// (Options.DiskReserve) is free.
	storesData diskClass = iota
	// growsLog commands store nothing: they only read, advance a consumer or delete. But each such
	// command makes the raft log grow, and a client can send any number of them.
	growsLog
	// essential commands are never held back: the cluster, the sink or the operator needs them to
	// free space, and no client can send many.
	essential
)

// diskUse is what a command needs of the disk.
type diskUse struct {
	tenant [16]byte // zero for the broker's own commands
	class  diskClass
	bytes  int64 // about the most that the command writes
}

// maxCopiedBytes is about the most that a command copies from stored data: the dead letters of an
// ack, or the records of the timers that fire.
const maxCopiedBytes = 64 << 20

// diskUseOf classifies a command. A new kind that stores data needs a case here.
func (b *Broker) diskUseOf(kind command.Kind, body []byte) (use diskUse, err error) {
	// A body is written twice at most: to the raft log, and to the segments or pebble.
	use = diskUse{class: growsLog, bytes: 2 * int64(command.HeaderSize+len(body))}
	use.tenant, _ = command.TenantOf(kind, body)
	switch kind {
	case command.KindPush:
		err = use.addPush(body)
	case command.KindFire:
		use = diskUse{class: storesData, bytes: maxCopiedBytes}
	case command.KindKV:
		use.class, err = b.kvClass(body)
	case command.KindAck:
		var ack command.Ack
		if ack, err = command.DecodeAck(body); err == nil {
			use.addDeadLetters(ack.Cursors)
		}
	case command.KindTransaction:
		err = b.classifyTransaction(&use, body)
	case command.KindPop, command.KindConfigure, command.KindDelete:
		// These commands write little, so their class is looked up only when a disk is full.
		if b.space.anyFull() {
			use.class, err = b.queueCommandClass(kind, body)
		}
	case command.KindTick, command.KindRetain, command.KindExpire, command.KindSweep,
		command.KindBootstrap, command.KindUpgrade, command.KindRecover, command.KindRebind, command.KindRewind,
		command.KindGiveUp, command.KindConfirm:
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
func (b *Broker) kvClass(body []byte) (diskClass, error) {
	batch, err := command.DecodeKV(body)
	writesSinkEntry := func(op kv.Op) bool { return op.NS == state.SinkNamespace && op.Kind.Writes() }
	switch {
	case batch.Tenant == state.RegistrationTenant, slices.ContainsFunc(batch.Ops, writesSinkEntry):
		return essential, err
	case slices.ContainsFunc(batch.Ops, func(op kv.Op) bool { return b.addsData(batch.Tenant, op) }):
		return storesData, err
	}
	return growsLog, err
}

// addsData reports whether a KV operation adds data that stays. A Kafka group must advance on a full
// disk, as a Queen group does. So it may write its fence, which expires, and replace its offsets.
func (b *Broker) addsData(tenant [16]byte, op kv.Op) (adds bool) {
	if !op.Kind.Stores() || op.NS != kafkastore.Namespace || !b.space.anyFull() {
		return op.Kind.Stores()
	}
	err := b.state.Read(func(r *state.Reader) error {
		old, _, err := r.Document(tenant, op.NS, op.Key)
		adds = op.Forever && kafkastore.AddsData(old.Value, op.Value)
		return err
	})
	return adds || err != nil
}

func (b *Broker) classifyTransaction(use *diskUse, body []byte) error {
	t, err := command.DecodeTransaction(body)
	if err == nil && len(t.KV) > 0 {
		use.class, err = b.kvClass(t.KV)
	}
	if err != nil {
		return err
	}
	if len(t.Push)+len(t.Scheduled) > 0 {
		use.class = storesData
	}
	use.addDeadLetters(t.Acks)
	if len(t.Push) > 0 {
		return use.addPush(t.Push)
	}
	return nil
}

// addPush increases use by the appends that may be stored uncompressed, because some of their
// records are duplicates.
func (use *diskUse) addPush(body []byte) error {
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
func (use *diskUse) addDeadLetters(cursors []command.CursorAcks) {
	if command.MayStoreDeadLetters(cursors) {
		use.class = storesData
		use.bytes += maxCopiedBytes
	}
}

// queueCommandClass classifies a pop, a configure or a delete. The class depends on whether the
// queue and the group exist.
func (b *Broker) queueCommandClass(kind command.Kind, body []byte) (class diskClass, err error) {
	class = growsLog
	err = b.state.Read(func(r *state.Reader) error {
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

// hasSealedLog reports whether the raft log has a full file, which a snapshot would free. Without a
// full file, the log grows only into space that is already allocated.
func (b *Broker) hasSealedLog() bool {
	select {
	case <-b.ready:
		return b.node.LogBytes(0) >= lowSpaceSnapshotBytes
	default:
		return false
	}
}

// reportSpace returns this node's report for the other members. A suspended node sends no report.
// Such a node applies no entries, and must not block writes if its snapshot never fits.
func (b *Broker) reportSpace() (report raftnode.SpaceReport, ok bool) {
	// Read the index before the free space, so that the free space includes the effect of that
	// entry.
	applied := b.state.Applied()
	if b.suspension != nil {
		return report, false
	}
	b.space.check()
	return raftnode.SpaceReport{Room: b.space.room(), Applied: applied, Damaged: b.damage.any()}, true
}
