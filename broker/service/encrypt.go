package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state"
	"queen/broker/state/producer"
	"queen/stages/record"
)

// pushEncryptor encrypts the payloads of a push that go to queues with encryptionEnabled, if this
// node has the key. The zero value encrypts nothing, so other pushes cost nothing extra.
type pushEncryptor struct {
	enabled   bool
	encrypted []bool // encrypted[i] says whether Push.Queues[i] is encrypted
	queues    []*state.QueueConfig
	key       *encryption.Key
	ivs       []byte // one initialization vector for each item
	envelope  []byte
	work      encryption.Scratch
}

// addQueue marks a queue whose payloads must be encrypted.
func (e *pushEncryptor) addQueue(i, queues int, meta *state.QueueConfig) {
	if e.encrypted == nil {
		e.encrypted = make([]bool, queues)
	}
	e.encrypted[i] = true
	e.queues = append(e.queues, meta)
}

// prepareEncryption decides whether payloads are encrypted. A queue that already has encrypted
// payloads is bound to their key. If this node has no key or another key, the push is rejected.
//
// The first encrypted payload binds the queue for good, so until then a majority of the voters has to
// have this node's key. If neither has a key, the node stores plaintext and logs a warning.
func (s *Service) prepareEncryption(ctx context.Context, e *pushEncryptor, p *Push, tenant record.TenantID) error {
	for _, meta := range e.queues {
		if meta.Key == 0 || meta.Key == s.opts.Key.Fingerprint() {
			continue
		}
		has := "has no key"
		if s.opts.Key != nil {
			has = "has key " + s.opts.Key.String()
		}
		return Errorf(protocol.CodeEncryption,
			"queue %q is encrypted with key %s, but this node %s: set QUEEN_ENCRYPTION_KEY to the queue's key, "+
				"or set encryptionEnabled=false with `queen queue configure` to store payloads unencrypted",
			meta.Name, meta.Key, has)
	}

	if len(e.queues) == 0 {
		return nil
	}
	if i := slices.IndexFunc(e.queues, func(q *state.QueueConfig) bool { return q.Key == 0 }); i >= 0 {
		if err := s.checkKey(ctx, e.queues[i].Name); err != nil {
			return err
		}
	}
	if s.opts.Key == nil {
		s.warnPlaintext(tenant, e.queues[0].Name)
		e.encrypted = nil
		return nil
	}

	e.enabled = true
	e.key = s.opts.Key
	e.ivs = make([]byte, len(p.Items)*encryption.IVBytes)
	return s.ids.readRandom(e.ivs)
}

// checkKey rejects a push to an encrypted queue that has no key yet, unless a majority agrees with this node.
func (s *Service) checkKey(ctx context.Context, queue string) error {
	err := s.opts.Broker.CheckKey(ctx)
	keyErr, ok := errors.AsType[*raftnode.KeyError](err)
	if !ok {
		return err
	}
	code := protocol.CodeEncryption
	if keyErr.Temporary {
		code = protocol.CodeTimeout
	}
	return NewError(code, fmt.Sprintf("nothing was stored, because queue %q has encryptionEnabled, but %v", queue, err))
}

// plaintextWarningInterval is how often a node without a key warns that it stores plain text.
const plaintextWarningInterval = time.Minute

// warnPlaintext warns that payloads are stored unencrypted although the queue has
// encryptionEnabled.
func (s *Service) warnPlaintext(tenant record.TenantID, queue string) {
	now := s.opts.Now().UnixNano()
	last := s.lastPlaintextWarning.Load()
	if (last != 0 && now-last < int64(plaintextWarningInterval)) || !s.lastPlaintextWarning.CompareAndSwap(last, now) {
		return
	}
	log := withTenant(s.opts.Log.With(), tenant.String()).Logger()
	log.Warn().Str("queue", queue).Msg(plaintextWarning)
}

// plaintextWarning is logged when a node without a key stores payloads in a queue with
// encryptionEnabled.
const plaintextWarning = "encryptionEnabled is on and this node has no QUEEN_ENCRYPTION_KEY: " +
	"payloads are stored unencrypted"

// flag returns record.FlagEncrypted if the push's queue with this index is encrypted, and otherwise
// 0.
func (e *pushEncryptor) flag(queue int) uint32 {
	if e.encrypted == nil || !e.encrypted[queue] {
		return 0
	}
	return record.FlagEncrypted
}

// blockSizes returns, for each of p.Groups, the size in bytes of its records as they are stored,
// without their producer.
func (e *pushEncryptor) blockSizes(p *Push) []int {
	sizes := make([]int, len(p.Groups))
	for i, group := range p.Groups {
		if e.flag(group.Queue) == 0 {
			sizes[i] = group.Size
		}
	}

	if e.enabled {
		for i := range p.Items {
			it := &p.Items[i]
			if e.flag(p.Groups[it.Group].Queue) != 0 && !p.isOmitted(i) {
				sizes[it.Group] += recordSize(it, encryption.EnvelopeLen(int(it.Payload.Size)))
			}
		}
	}
	return sizes
}

// concealHashes returns the batches of a Kafka producer as they may be stored in a queue.
func (e *pushEncryptor) concealHashes(a *producer.Append, queue int) *producer.Append {
	if a == nil || e.flag(queue) == 0 {
		return a
	}
	concealed := *a
	concealed.Batches = slices.Clone(a.Batches)
	for i, b := range a.Batches {
		concealed.Batches[i].Hash = e.key.ConcealHash(b.Hash)
	}
	return &concealed
}

// encrypt replaces the payload of item i with an envelope, if the item's queue is encrypted. An
// envelope is a JSON object that holds the ciphertext. It is valid until the next call.
func (e *pushEncryptor) encrypt(m *segment.Message, queue, i int) {
	if e.flag(queue) == 0 {
		return
	}
	iv := [encryption.IVBytes]byte(e.ivs[i*encryption.IVBytes:])
	e.envelope = e.key.Encrypt(e.envelope[:0], m.Payload, iv, &e.work)
	m.Payload = e.envelope
}
