package service

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/segment"
	"queen/broker/segment/encryption"
	"queen/broker/state"
	"queen/broker/state/producer"
	"queen/stages/record"
)

// pushEncryptor encrypts the payloads of a push that go to queues with encryptionEnabled. The
// zero value encrypts nothing, so other pushes cost nothing extra.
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

// addIfKept marks a queue that does not exist, if the push will create it with encryptionEnabled.
func (e *pushEncryptor) addIfKept(rd *state.Reader, tenant record.TenantID, p *Push, i int) error {
	kept, err := rd.Protections(tenant, p.Queues[i])
	if kept&command.ProtectEncrypted != 0 {
		e.addQueue(i, len(p.Queues), &state.QueueConfig{Name: p.Queues[i]})
	}
	return err
}

// prepareEncryption rejects a push unless this node can encrypt the payloads of each marked queue.
// A queue that already has encrypted payloads is bound to their key.
//
// The first encrypted payload binds the queue for good, so until then a majority of the voters has to
// have this node's key.
func (s *Service) prepareEncryption(ctx context.Context, e *pushEncryptor, p *Push) error {
	for _, meta := range e.queues {
		if s.opts.Key == nil || (meta.Key != 0 && meta.Key != s.opts.Key.Fingerprint()) {
			return s.keyError(meta)
		}
	}

	if len(e.queues) == 0 {
		return nil
	}
	if i := slices.IndexFunc(e.queues, func(q *state.QueueConfig) bool { return q.Key == 0 }); i >= 0 {
		if err := s.checkKey(ctx, e.queues[i].Name); err != nil {
			return err
		}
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

// keyError returns the error for a push to an encrypted queue whose key this node does not have.
// meta.ID is 0 if the push would create the queue.
func (s *Service) keyError(meta *state.QueueConfig) error {
	has := "has no key"
	if s.opts.Key != nil {
		has = "has key " + s.opts.Key.String()
	}

	problem := "has encryptionEnabled"
	advice := "start every node with the same QUEEN_ENCRYPTION_KEY"
	verb := "configure"
	switch {
	case meta.ID == 0:
		problem = "keeps encryptionEnabled from the deleted queue with this name"
		verb = "create"
	case meta.Key != 0:
		problem = "is encrypted with key " + meta.Key.String()
		advice = "set QUEEN_ENCRYPTION_KEY to the queue's key"
	}
	return Errorf(protocol.CodeEncryption, "queue %q %s, but this node %s: %s, "+
		"or set encryptionEnabled=false with `queen queue %s` to store payloads unencrypted",
		meta.Name, problem, has, advice, verb)
}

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
