package encryption

import (
	"iter"

	"queen/stages/record"
)

// DecryptBodies wraps a body callback so that the callback sees payloads as the producer sent them.
// If k cannot decrypt a payload, the callback gets the stored bytes, and record.Record.Encrypted is
// set. The wrapper is not safe for concurrent use: create a new wrapper for each call of
// sinkapi.Log.Bodies.
func DecryptBodies(k *Key, fn func(i int, body record.Body) error) func(i int, body record.Body) error {
	d := &decryptedBody{key: k}
	d.records = d.iterate
	d.visit = d.decryptRecord
	return func(i int, body record.Body) error {
		if body.Header().Flags&record.FlagEncrypted == 0 {
			return fn(i, body)
		}
		d.Body = body
		return fn(i, d)
	}
}

// decryptedBody is the body of an append with encrypted payloads. Each wrapper from DecryptBodies
// reuses one decryptedBody for all appends.
type decryptedBody struct {
	record.Body
	key     *Key
	scratch Scratch

	records iter.Seq2[record.Record, error]
	visit   func(record.Record, error) bool // decryptRecord, bound once to avoid an allocation per append
	yield   func(record.Record, error) bool
}

var _ record.Body = (*decryptedBody)(nil)

// Records yields the records with decrypted payloads. A payload is valid until the next record is
// read.
func (d *decryptedBody) Records() iter.Seq2[record.Record, error] { return d.records }

func (d *decryptedBody) iterate(yield func(record.Record, error) bool) {
	d.yield = yield
	d.Body.Records()(d.visit)
	d.yield = nil
}

func (d *decryptedBody) decryptRecord(rec record.Record, err error) bool {
	if err == nil {
		plain, ok := d.key.Decrypt(rec.Payload, &d.scratch)
		rec.Encrypted = !ok
		if ok {
			rec.Payload = plain
		}
	}
	return d.yield(rec, err)
}
