package command

import (
	"encoding/binary"

	"queen/broker/state/consume"
	"queen/broker/wire"
	"queen/stages/record"
)

// Transaction is the body of a transaction command. All its parts are applied with one timestamp,
// or none is applied. Each part may be empty.
type Transaction struct {
	Tenant record.TenantID
	Push   []byte // the body of a push of the same tenant
	KV     []byte // the body of a KV command of the same tenant
	// Scheduled holds the records of Timers, encoded as the body of a push of the same tenant. Each
	// record is stored until its timer fires.
	Scheduled []byte
	Timers    []TimerOp
	Acks      []CursorAcks
	Leases    []consume.LeaseID // consumer leases that must still be live
	// DeadLetters lists the dead letters to remove. If the transaction also has a push, it is a
	// replay of these dead letters. A replay requires that the dead letters exist, and allows the
	// pushed records to be duplicates. Any other transaction is rolled back if it pushes a
	// duplicate.
	DeadLetters []consume.LetterID
	// Addressee is the only consumer group that gets the record of a replay. If Addressee is empty,
	// all groups get the record. The field needs a push of exactly one record.
	Addressee string
}

// TimerOp schedules or cancels a timer.
type TimerOp struct {
	Queue, Key string
	Cancel     bool
	// OwnOnly allows the operation to replace only a timer of the same producer. If the existing
	// timer has another producer or no producer, the transaction is rolled back. The flag cannot
	// be combined with Cancel.
	OwnOnly bool
	// The timer is due after Delay. Append is the index of an append in Transaction.Scheduled, and
	// the timer takes the next unused record of that append. Both fields are unused if Cancel is
	// set.
	Delay  record.Micros
	Append int
}

// The encoded actions of a TimerOp.
const (
	timerSchedule = iota
	timerCancel
	timerScheduleOwn
)

func (op TimerOp) action() byte {
	switch {
	case op.Cancel:
		return timerCancel
	case op.OwnOnly:
		return timerScheduleOwn
	}
	return timerSchedule
}

// Append appends the encoded body.
func (t Transaction) Append(dst []byte) []byte {
	dst = append(dst, t.Tenant[:]...)
	for _, body := range [][]byte{t.Push, t.Scheduled, t.KV} {
		dst = wire.AppendBytes(dst, body)
	}

	dst = binary.AppendUvarint(dst, uint64(len(t.Timers)))
	for _, op := range t.Timers {
		dst = append(wire.AppendString(wire.AppendString(dst, op.Queue), op.Key), op.action())
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(op.Delay)), uint64(op.Append))
	}

	dst = appendAcks(dst, t.Acks)
	dst = binary.AppendUvarint(dst, uint64(len(t.Leases)))
	for _, id := range t.Leases {
		dst = append(dst, id[:]...)
	}

	dst = binary.AppendUvarint(dst, uint64(len(t.DeadLetters)))
	for _, id := range t.DeadLetters {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(id.Queue)), id.Sequence)
	}

	if t.Addressee != "" {
		dst = wire.AppendString(dst, t.Addressee)
	}
	return dst
}

// DecodeTransaction decodes a body, but not the bodies within it.
func DecodeTransaction(body []byte) (Transaction, error) {
	r := wire.NewReader(body)
	t := Transaction{Tenant: r.ID(), Push: r.Bytes(), Scheduled: r.Bytes(), KV: r.Bytes()}
	for range r.Count(5) {
		op := TimerOp{Queue: r.String(), Key: r.String()}
		action := r.Bounded(timerSchedule, timerScheduleOwn)
		op.Cancel = action == timerCancel
		op.OwnOnly = action == timerScheduleOwn
		op.Delay = readDuration(r)
		op.Append = int(r.Bounded(0, MaxAppends))
		t.Timers = append(t.Timers, op)
	}

	t.Acks = readAcks(r)
	for range r.Count(16) {
		t.Leases = append(t.Leases, r.ID())
	}
	for range r.Count(2) {
		t.DeadLetters = append(t.DeadLetters,
			consume.LetterID{Queue: record.QueueID(r.Uvarint()), Sequence: r.Uvarint()})
	}

	if r.Len() > 0 {
		t.Addressee = r.String()
		if t.Addressee == "" {
			r.Failf("empty addressee")
		}
	}
	return t, endBody(r, KindTransaction)
}
