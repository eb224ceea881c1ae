package state

import (
	"encoding/binary"
	"errors"

	"queen/broker/state/producer"
	"queen/stages/record"
)

// Each idempotent Kafka producer has one pebble entry for each partition that it writes to, with its
// last batches (package producer). A producer gets a new ID whenever it starts, so these entries
// must expire. An index by time would double the writes of a batch. Instead, the key of an entry
// begins with the hour in which it was written, and a lookup tries the current and the previous
// hour. Older hours are deleted as a whole. So an idle producer is remembered for one to two hours.
//
// The hours are those of the TTL clock, so no producer expires while the cluster is down.

const (
	producerHour = record.Micros(3600_000_000)
	// MaxProducers limits the pairs of a producer and a partition that the state keeps for a tenant.
	MaxProducers = 1_000_000
	// producerBytes is about the size of an entry, for the tenant's quota.
	producerBytes = 128
)

// producerCounts has the number of producer entries of a queue.
type producerCounts struct {
	hour              uint64
	current, previous int64 // entries of that hour, and of the hour before it
}

func (c producerCounts) total() int64 { return c.current + c.previous }

// at returns what is left of the counts in a later hour.
func (c producerCounts) at(hour uint64) producerCounts {
	switch hour {
	case c.hour:
		return c
	case c.hour + 1:
		return producerCounts{hour: hour, previous: c.current}
	}
	return producerCounts{hour: hour}
}

func (s *State) producerHour() uint64 { return uint64(s.meta.ttlNow / producerHour) }

func producerHourKey(q *queue, hour uint64) []byte {
	return binary.BigEndian.AppendUint64(queueKey(tableProducer, q.config.ID), hour)
}

func producerKey(q *queue, hour uint64, p record.PartitionID, id producer.ID) []byte {
	key := binary.BigEndian.AppendUint64(producerHourKey(q, hour), uint64(p))
	key = binary.BigEndian.AppendUint64(key, uint64(id.Producer))
	return binary.BigEndian.AppendUint16(key, uint16(id.Epoch))
}

// admitBatches adds an append to the recent batches of its producer, unless the append is refused.
func (tx *transaction) admitBatches(q *queue, p *partition, a *producer.Append) (*Refusal, error) {
	if err := tx.expireProducers(q); err != nil {
		return nil, err
	}

	docs := tx.documents()
	counts := q.producers.at(tx.s.producerHour())
	key := producerKey(q, counts.hour, p.ID, a.ID)
	value, err := docs.Get(key)
	isCurrent := value != nil
	var oldKey []byte
	if err == nil && !isCurrent && counts.previous > 0 {
		oldKey = producerKey(q, counts.hour-1, p.ID, a.ID)
		value, err = docs.Get(oldKey)
	}

	var recent producer.Recent
	if err == nil && value != nil {
		recent, err = decodeRecent(value)
	}
	switch {
	case err != nil:
		return nil, err
	case !recent.Accepts(a):
		return &Refusal{Recent: recent}, nil
	case value == nil && tx.s.tenants[q.config.Tenant].producers >= tx.s.maxProducers:
		return &Refusal{TooManyProducers: true}, nil
	}

	if !isCurrent {
		counts.current++
		if value != nil {
			counts.previous--
			err = docs.Delete(oldKey)
		}
		err = errors.Join(err, tx.setProducerCounts(q, counts))
	}
	return nil, errors.Join(err, docs.Set(key, recent.With(a, p.Next).AppendTo([]byte{formatVersion})))
}

func decodeRecent(value []byte) (producer.Recent, error) {
	r := newValueReader(value)
	return producer.ReadRecent(r), r.End()
}

// hasExpiredProducers reports whether expireProducers would delete an entry.
func (s *State) hasExpiredProducers(q *queue) bool {
	return q.producers.at(s.producerHour()).total() < q.producers.total()
}

// expireProducers deletes the entries that were written before the previous hour.
func (tx *transaction) expireProducers(q *queue) error {
	if !tx.s.hasExpiredProducers(q) {
		return nil
	}
	counts := q.producers.at(tx.s.producerHour())
	return errors.Join(
		tx.consumers().DeleteRange(producerHourKey(q, 0), producerHourKey(q, counts.hour-1)),
		tx.setProducerCounts(q, counts))
}

// dropProducers deletes the entries of a queue that is being deleted.
func (tx *transaction) dropProducers(q *queue) error {
	if q.producers.total() == 0 {
		return nil
	}
	id := q.config.ID
	return errors.Join(
		tx.consumers().DeleteRange(queueKey(tableProducer, id), queueKey(tableProducer, id+1)),
		tx.setProducerCounts(q, producerCounts{}))
}

func (tx *transaction) setProducerCounts(q *queue, c producerCounts) error {
	tx.s.countProducers(q, c)
	key := queueKey(tableProducerCount, q.config.ID)
	if c.total() == 0 {
		return tx.batch.Delete(key, nil)
	}
	value := binary.AppendUvarint([]byte{formatVersion}, c.hour)
	value = binary.AppendUvarint(value, uint64(c.current))
	return tx.set(key, binary.AppendUvarint(value, uint64(c.previous)))
}

func (s *State) countProducers(q *queue, c producerCounts) {
	s.tenants[q.config.Tenant].producers += c.total() - q.producers.total()
	q.producers = c
}

func (s *State) loadProducerCounts(key, value []byte) error {
	q, err := s.queueForKey(key)
	if err != nil {
		return err
	}
	r := newValueReader(value)
	s.countProducers(q, producerCounts{hour: r.Uvarint(), current: int64(r.Uvarint()), previous: int64(r.Uvarint())})
	return r.End()
}
