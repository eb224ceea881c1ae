package seal

import (
	"iter"

	"queen/stages"
)

// Opening wraps a reader of bodies, so that it sees payloads as the producer sent them. A payload that this key cannot open is passed on as it is stored, and
// marked (stages.Record.Sealed). Use one per goroutine, as for a call of stages.Log.Bodies.
func Opening(k *Key, into func(i int, body stages.Body) error) func(i int, body stages.Body) error {
	o := &opened{key: k}
	o.records, o.each = o.all, o.one
	return func(i int, body stages.Body) error {
		if body.Header().Flags&stages.FlagSealed == 0 {
			return into(i, body)
		}
		o.Body = body
		return into(i, o)
	}
}

// opened is the body of an append with sealed payloads. It is reused for all appends of a call.
type opened struct {
	stages.Body
	key  *Key
	work Work

	records iter.Seq2[stages.Record, error]
	each    func(stages.Record, error) bool // the method one, bound once: a closure would be allocated for each append
	yield   func(stages.Record, error) bool
}

var _ stages.Body = (*opened)(nil)

// Records yields the records with opened payloads. A payload is valid until the next record is read.
func (o *opened) Records() iter.Seq2[stages.Record, error] { return o.records }

func (o *opened) all(yield func(stages.Record, error) bool) {
	o.yield = yield
	o.Body.Records()(o.each)
	o.yield = nil
}

func (o *opened) one(rec stages.Record, err error) bool {
	if err == nil {
		plain, ok := o.key.Open(rec.Payload, &o.work)
		if rec.Sealed = !ok; ok {
			rec.Payload = plain
		}
	}
	return o.yield(rec, err)
}
