package command

import (
	"queen/broker/wire"
	"queen/stages/record"
)

// SinkBinding is the name of a sink and the lake that belongs to that name.
type SinkBinding struct{ Name, Endpoint, Lake string }

// Rebind gives a registered sink another name, endpoint or lake. The command does nothing unless the
// sink is still bound as From says.
type Rebind struct {
	Tenant   record.TenantID
	From, To SinkBinding
	// Move allows another endpoint or lake even if the sink has committed a window.
	Move bool
}

// Append appends the encoded body.
func (c Rebind) Append(dst []byte) []byte {
	dst = append(dst, c.Tenant[:]...)
	for _, b := range []SinkBinding{c.From, c.To} {
		dst = wire.AppendString(wire.AppendString(wire.AppendString(dst, b.Name), b.Endpoint), b.Lake)
	}
	return wire.AppendBool(dst, c.Move)
}

// DecodeRebind decodes a body.
func DecodeRebind(body []byte) (Rebind, error) {
	r := wire.NewReader(body)
	c := Rebind{Tenant: r.ID()}
	for _, b := range []*SinkBinding{&c.From, &c.To} {
		*b = SinkBinding{Name: r.String(), Endpoint: r.String(), Lake: r.String()}
	}
	c.Move = r.Bool()
	return c, endBody(r, KindRebind)
}

// Rewind pauses a sink's queue, and moves its commit pointer back to the oldest record in the log.
type Rewind struct {
	Tenant      record.TenantID
	Sink, Queue string
	// Moving means that the sink is about to move to another lake, so that late requests to the
	// current lake do no harm.
	Moving bool
}

// Append appends the encoded body.
func (c Rewind) Append(dst []byte) []byte {
	dst = wire.AppendString(wire.AppendString(append(dst, c.Tenant[:]...), c.Sink), c.Queue)
	return wire.AppendBool(dst, c.Moving)
}

// DecodeRewind decodes a body.
func DecodeRewind(body []byte) (Rewind, error) {
	r := wire.NewReader(body)
	c := Rewind{Tenant: r.ID(), Sink: r.String(), Queue: r.String(), Moving: r.Bool()}
	return c, endBody(r, KindRewind)
}

// Exclude turns a queue that Sink has paused into one that is excluded from all sinks.
type Exclude struct {
	Tenant      record.TenantID
	Sink, Queue string
	// Abandon allows the command although a sink owes records of the queue.
	Abandon bool
}

// Append appends the encoded body.
func (c Exclude) Append(dst []byte) []byte {
	dst = wire.AppendString(wire.AppendString(append(dst, c.Tenant[:]...), c.Sink), c.Queue)
	return wire.AppendBool(dst, c.Abandon)
}

// DecodeExclude decodes a body.
func DecodeExclude(body []byte) (Exclude, error) {
	r := wire.NewReader(body)
	c := Exclude{Tenant: r.ID(), Sink: r.String(), Queue: r.String(), Abandon: r.Bool()}
	return c, endBody(r, KindExclude)
}
