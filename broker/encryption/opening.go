package encryption

import (
	"iter"

	"queen/internal/record"
)

// Opening wraps a reader of bodies, so that it sees payloads as the producer sent them. A payload
// that this key cannot open is passed on as it is stored, and marked (record.Record.Encrypted). Use
// one per goroutine, as for a call of sinkapi.Log.Bodies.
func Opening(k *Key, into func(i int, body record.Body) error) func(i int, body record.Body) error {
	o := &opened{key: k}
	o.records = o.all
	o.each = o.one
	return func(i int, body record.Body) error {
		if body.Header().Flags&record.FlagEncrypted == 0 {
			return into(i, body)
		}
		o.Body = body
		return into(i, o)
	}
}

// opened is the body of an append with sealed payloads. It is reused for all appends of a call.
type opened struct {
	record.Body
	key  *Key
	work Work

	records iter.Seq2[record.Record, error]
	each    func(record.Record, error) bool // the method one, bound once: a closure would be allocated for each append
	yield   func(record.Record, error) bool
}

var _ record.Body = (*opened)(nil)

// Records yields the records with opened payloads. A payload is valid until the next record is
// read.
func (o *opened) Records() iter.Seq2[record.Record, error] { return o.records }

func (o *opened) all(yield func(record.Record, error) bool) {
	o.yield = yield
	o.Body.Records()(o.each)
	o.yield = nil
}

func (o *opened) one(rec record.Record, err error) bool {
	if err == nil {
		plain, ok := o.key.Open(rec.Payload, &o.work)
		if rec.Encrypted = !ok; ok {
			rec.Payload = plain
		}
	}
	return o.yield(rec, err)
}
