package command

import "queen/broker/wire"

// Confirm ends the state that KindUnconfirm has begun.
type Confirm struct {
	// Copy means that the original cluster may still run. Otherwise it is stopped for good.
	Copy bool
}

// Append appends the encoded body.
func (c Confirm) Append(dst []byte) []byte { return wire.AppendBool(dst, c.Copy) }

// DecodeConfirm decodes a body.
func DecodeConfirm(body []byte) (Confirm, error) {
	r := wire.NewReader(body)
	c := Confirm{Copy: r.Bool()}
	return c, endBody(r, KindConfirm)
}
