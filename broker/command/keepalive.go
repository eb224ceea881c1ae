package command

import (
	"encoding/binary"

	"queen/broker/state/consume"
	"queen/broker/wire"
	"queen/stages/record"
)

// MaxKeepAliveQueues limits the queues of one keepalive command.
const MaxKeepAliveQueues = 1024

// KeepAlive says that a consumer polls a group, so that the group does not expire as idle.
type KeepAlive struct {
	Tenant record.TenantID
	Group  string
	Wait   record.Micros // how long the consumer waits for messages; at most consume.MaxWait
	Queues []record.QueueID
}

// Append appends the encoded body.
func (k KeepAlive) Append(dst []byte) []byte {
	dst = wire.AppendString(append(dst, k.Tenant[:]...), k.Group)
	dst = binary.AppendUvarint(dst, uint64(k.Wait))
	for _, id := range k.Queues {
		dst = binary.AppendUvarint(dst, uint64(id))
	}
	return dst
}

// DecodeKeepAlive decodes a body.
func DecodeKeepAlive(body []byte) (KeepAlive, error) {
	r := wire.NewReader(body)
	k := KeepAlive{Tenant: r.ID(), Group: r.String(), Wait: record.Micros(r.Bounded(0, int64(consume.MaxWait)))}
	for r.Len() > 0 && r.Err() == nil && len(k.Queues) < MaxKeepAliveQueues {
		k.Queues = append(k.Queues, record.QueueID(r.Uvarint()))
	}
	return k, endBody(r, KindKeepAlive)
}
