package api

import (
	"fmt"
	"time"

	"queen/broker/encryption"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/internal/record"
)

// sealing decides which payloads of a push are sealed: those of queues with encryptionEnabled, if
// this node has the key. The zero value seals nothing, so a push without such a queue costs nothing
// extra.
type sealing struct {
	on    bool
	queue []bool // by index of pushRequest.queues
	rows  []*state.QueueRow
	key   *encryption.Key
	ivs   []byte // for all items
	text  []byte
	work  encryption.Work
}

// want marks a queue whose payloads must be sealed.
func (g *sealing) want(i, queues int, row *state.QueueRow) {
	if g.queue == nil {
		g.queue = make([]bool, queues)
	}
	g.queue[i] = true
	g.rows = append(g.rows, row)
}

// prepareSealing decides whether payloads are sealed. A queue that was ever sealed accepts neither
// plain text nor payloads sealed with another key: those could never be opened again. For any other
// queue, a node without a key stores plain text and logs a warning (wire contract 7.4).
func (s *server) prepareSealing(g *sealing, p *pushRequest) error {
	for _, row := range g.rows {
		if row.Key == 0 || row.Key == s.o.Key.Fingerprint() {
			continue
		}
		has := "has none"
		if s.o.Key != nil {
			has = "has another, " + s.o.Key.String()
		}
		return refuse(codeEncryption,
			fmt.Sprintf(
				"the payloads of queue %q are sealed with the encryption key %s and this node %s: give it that key in "+
					"QUEEN_ENCRYPTION_KEY, or configure encryptionEnabled=false to store payloads as they are",
				row.Name,
				row.Key, has))
	}
	if len(g.rows) == 0 {
		return nil
	}
	if s.o.Key == nil {
		s.sayPlain(g.rows[0].Name)
		g.queue = nil
		return nil
	}
	g.on = true
	g.key = s.o.Key
	g.ivs = make([]byte, len(p.items)*encryption.IVBytes)
	return s.ids.random(g.ivs)
}

// plainEvery is how often a node without a key warns that it stores plain text.
const plainEvery = time.Minute

// sayPlain warns that payloads are stored unencrypted although the queue wants encryption.
func (s *server) sayPlain(queue string) {
	now := s.o.Now().UnixNano()
	if last := s.saidPlain.Load(); last != 0 && now-last < int64(plainEvery) ||
		!s.saidPlain.CompareAndSwap(s.saidPlain.Load(), now) {
		return
	}
	s.o.Log.Warn().Str("queue", queue).Msg(plainText)
}

// plainText is the warning of a node without a key about a queue with encryptionEnabled.
const plainText = "encryptionEnabled is on and this node has no QUEEN_ENCRYPTION_KEY: payloads are stored unencrypted"

// flag returns the frame flag for appends to a queue of the push.
func (g *sealing) flag(queue int) uint32 {
	if g.queue == nil || !g.queue[queue] {
		return 0
	}
	return record.FlagEncrypted
}

// sizes returns the size of each group's record block.
func (g *sealing) sizes(p *pushRequest) []int {
	sizes := make([]int, len(p.groups))
	for i, group := range p.groups {
		if g.flag(group.queue) == 0 {
			sizes[i] = group.size
		}
	}
	if g.on {
		for i := range p.items {
			if it := &p.items[i]; g.flag(p.groups[it.group].queue) != 0 {
				sizes[it.group] += recordSize(it, encryption.SealedLen(int(it.payload.size)))
			}
		}
	}
	return sizes
}

// seal replaces the payload of item i with its envelope, if its queue seals. The result is valid
// until the next call.
func (g *sealing) seal(m *segment.Message, queue, i int) {
	if g.flag(queue) == 0 {
		return
	}
	iv := [encryption.IVBytes]byte(g.ivs[i*encryption.IVBytes:])
	g.text = g.key.Seal(g.text[:0], m.Payload, iv, &g.work)
	m.Payload = g.text
}
