package command

import (
	"encoding/binary"

	"queen/broker/wire"
	"queen/stages/record"
)

// RosterEvent is what a node has learned about the roster in its bucket (package internal/roster).
type RosterEvent uint8

// The values of RosterEvent.
const (
	RosterFound    RosterEvent = iota // another cluster has written the roster
	RosterReplaced                    // that roster also lists this cluster as replaced
	RosterWritten                     // this cluster has written the roster
	RosterSought                      // this cluster is empty or unconfirmed, and is about to read the roster
)

// Roster is the body of a roster command.
type Roster struct {
	Event RosterEvent
	Self  string // this cluster's name in rosters; the command is ignored if the name has changed since
	Lake  string // s3://bucket/prefix
	// Clusters lists the clusters that the roster names as replaced, and last the one that has written it.
	Clusters []string
}

// Append appends the encoded body.
func (c Roster) Append(dst []byte) []byte {
	dst = wire.AppendString(wire.AppendString(append(dst, byte(c.Event)), c.Self), c.Lake)
	dst = binary.AppendUvarint(dst, uint64(len(c.Clusters)))
	for _, name := range c.Clusters {
		dst = wire.AppendString(dst, name)
	}
	return dst
}

// DecodeRoster decodes a body.
func DecodeRoster(body []byte) (Roster, error) {
	r := wire.NewReader(body)
	c := Roster{Event: RosterEvent(r.Bounded(0, int64(RosterSought))), Self: r.String(), Lake: r.String()}
	for range r.Count(1) {
		c.Clusters = append(c.Clusters, r.String())
	}
	if len(c.Clusters) == 0 {
		r.Failf("no cluster")
	}
	return c, endBody(r, KindRoster)
}

// MaxProtectedNames is how many names one protect command may contain.
const MaxProtectedNames = 1000

// Protect is the body of a command that adds protections from a roster to names of the default tenant.
type Protect struct {
	Cluster string // that has written the roster
	Names   []ProtectedName
}

// ProtectedName is a queue name with at least one protection.
type ProtectedName struct {
	Hash        NameHash
	Protections Protections
}

// Append appends the encoded body.
func (c Protect) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(wire.AppendString(dst, c.Cluster), uint64(len(c.Names)))
	for _, name := range c.Names {
		dst = binary.AppendUvarint(wire.AppendBytes(dst, name.Hash[:]), uint64(name.Protections))
	}
	return dst
}

// DecodeProtect decodes a body.
func DecodeProtect(body []byte) (Protect, error) {
	const all = ProtectEncrypted | ProtectSinkDisabled | ProtectByNameOnly

	r := wire.NewReader(body)
	c := Protect{Cluster: r.String()}
	for range r.Bounded(1, MaxProtectedNames) {
		hash := r.Bytes()
		if len(hash) != len(NameHash{}) {
			r.Failf("a hash has %d bytes", len(hash))
			break
		}
		name := ProtectedName{Hash: NameHash(hash), Protections: Protections(r.Bounded(1, int64(all)))}
		c.Names = append(c.Names, name)
	}
	return c, endBody(r, KindProtect)
}

// ContinueStep says how far a node has come with loading a queue from the lake.
type ContinueStep uint8

// The values of ContinueStep.
const (
	ContinueBegin  ContinueStep = iota // create the queue, and let it refuse requests
	ContinueFail                       // let it refuse requests, with Continue.Note as the reason
	ContinueFinish                     // give it its options, partitions and commit pointer
)

// continueOnce is the bit beside the step that stores Continue.Once.
const continueOnce = 0x80

// MaxOffset is the highest offset in a continue command. It leaves room for any gap.
const MaxOffset = 1 << 60

// Continue is the body of a command that continues a lost cluster's queue in the default tenant. Only
// ContinueFinish uses the fields after Note.
type Continue struct {
	Step ContinueStep
	// Once leaves a loaded queue alone. Only the commands of earlier builds lack it, and load such a queue again.
	Once    bool
	Queue   string
	Created record.Micros // identifies the queue among those that have had its name
	Note    string        // for the status

	Digest          uint64        // of the queue's entry in the roster; not 0
	At              record.Micros // when that entry was made
	Since           record.Micros // when its cluster first wrote a roster
	Namespace, Task string
	Options         []Option
	Topic           Topic
	ByNameOnly      bool
	OptionsOnly     bool // the fields below are not used, and offsets begin at 0

	Sink       string
	Pointer    []byte // the encoded commit pointer; empty if the lake contains no window
	Highest    int64  // no partition's next offset was higher at the time At
	Partitions []ContinuedPartition
}

// ContinuedPartition is a partition of a continue command.
type ContinuedPartition struct {
	Name    string
	Created record.Micros
	Gaps    record.Gaps
	End     int64  // all its records in the lake are below this offset
	MaxTime *int64 // their latest event time, or nil if it is unknown
}

// Append appends the encoded body.
func (c Continue) Append(dst []byte) []byte {
	step := byte(c.Step)
	if c.Once {
		step |= continueOnce
	}
	dst = wire.AppendString(append(dst, step), c.Queue)
	dst = wire.AppendString(binary.BigEndian.AppendUint64(dst, uint64(c.Created)), c.Note)

	dst = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, c.Digest), uint64(c.At))
	dst = binary.BigEndian.AppendUint64(dst, uint64(c.Since))
	dst = wire.AppendString(wire.AppendString(dst, c.Namespace), c.Task)
	dst = c.Topic.Append(AppendOptions(dst, c.Options))
	dst = wire.AppendBool(wire.AppendBool(dst, c.ByNameOnly), c.OptionsOnly)

	dst = wire.AppendBytes(wire.AppendString(dst, c.Sink), c.Pointer)
	dst = binary.AppendUvarint(dst, uint64(c.Highest))
	dst = binary.AppendUvarint(dst, uint64(len(c.Partitions)))
	for _, p := range c.Partitions {
		dst = binary.BigEndian.AppendUint64(wire.AppendString(dst, p.Name), uint64(p.Created))
		dst = binary.AppendUvarint(AppendGaps(dst, p.Gaps), uint64(p.End))
		dst = wire.AppendBool(dst, p.MaxTime != nil)
		if p.MaxTime != nil {
			dst = binary.BigEndian.AppendUint64(dst, uint64(*p.MaxTime))
		}
	}
	return dst
}

// DecodeContinue decodes a body. Pointer aliases it.
func DecodeContinue(body []byte) (Continue, error) {
	r := wire.NewReader(body)
	step := r.U8()
	c := Continue{
		Step:    ContinueStep(step &^ continueOnce),
		Once:    step&continueOnce != 0,
		Queue:   r.String(),
		Created: record.Micros(r.I64()),
		Note:    r.String(),

		Digest:      r.U64(),
		At:          record.Micros(r.I64()),
		Since:       record.Micros(r.I64()),
		Namespace:   r.String(),
		Task:        r.String(),
		Options:     ReadOptions(r),
		Topic:       ReadTopic(r),
		ByNameOnly:  r.Bool(),
		OptionsOnly: r.Bool(),

		Sink:    r.String(),
		Pointer: r.Bytes(),
		Highest: r.Bounded(0, MaxOffset),
	}
	if c.Step > ContinueFinish {
		r.Failf("unknown step %d", c.Step)
	}
	for range r.Count(12) {
		p := ContinuedPartition{
			Name:    r.String(),
			Created: record.Micros(r.I64()),
			Gaps:    ReadGaps(r, c.Highest),
			End:     r.Bounded(0, MaxOffset),
		}
		if r.Bool() {
			p.MaxTime = new(r.I64())
		}
		c.Partitions = append(c.Partitions, p)
	}
	return c, endBody(r, KindContinue)
}

// AppendGaps appends the gaps of a partition.
func AppendGaps(dst []byte, gaps record.Gaps) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(gaps)))
	for _, gap := range gaps {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(gap.From)), uint64(gap.To))
	}
	return dst
}

// ReadGaps decodes the gaps of a partition, which must not end after the offset limit.
func ReadGaps(r *wire.Reader, limit int64) (gaps record.Gaps) {
	gap := record.Gap{To: -1}
	for range r.Bounded(0, record.MaxGaps) {
		gap.From = r.Bounded(gap.To+1, limit)
		gap.To = r.Bounded(gap.From+1, limit)
		gaps = append(gaps, gap)
	}
	return gaps
}
