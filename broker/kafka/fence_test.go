package kafka

import (
	"fmt"
	"testing"
	"time"

	"queen/broker/state/kv"
)

// memoryStore runs the real KV operations on a map.
type memoryStore struct {
	kv.Tx   // Scan is not needed
	entries map[string][]byte
	version uint64
	// delay runs once, after steps calls. It stands for what happens while a coordinator is paused.
	delay func()
	steps int
}

func (s *memoryStore) Get(key []byte) ([]byte, error) { return s.entries[string(key)], nil }
func (s *memoryStore) Delete(key []byte) error        { return s.Set(key, nil) }
func (s *memoryStore) NextVersion() uint64            { return s.version }
func (s *memoryStore) SetNextVersion(version uint64)  { s.version = version }

func (s *memoryStore) Set(key, value []byte) error {
	s.entries[string(key)] = value
	return nil
}

func (s *memoryStore) LocalEntry(key string) (kv.Entry, error) {
	out, err := s.ChangeEntries(kv.Op{Kind: kv.Get, Key: key})
	return out.Results[0].Entry, err
}

func (s *memoryStore) ChangeEntries(ops ...kv.Op) (*kv.Outcome, error) {
	s.steps--
	if s.steps == -1 {
		s.delay()
	}
	out, err := kv.Apply(s, [16]byte{}, 1, 1, ops)
	return &out, err
}

func TestLateCommitCannotMoveAnOffsetBack(t *testing.T) {
	// A first commit reads the fence, writes it, reads it again, and then writes the offset.
	for steps := range 4 {
		for _, change := range []string{"election", "rebalance"} {
			t.Run(fmt.Sprintf("%s after %d steps", change, steps), func(t *testing.T) {
				store := &memoryStore{entries: map[string][]byte{}, version: 1, steps: steps}
				term := uint64(1)
				g := newStableGroup(t)
				co := &coordinator{leaderTerm: func() uint64 { return term }, now: time.Now}
				h := groupHandle{coordinator: co, store: store, name: "g"}

				generation := int32(-1) // not a member, so only the term stops the late commit
				if change == "rebalance" {
					generation = 1
					co.term = term
					co.groups = map[string]*group{"g": &g.group}
				}

				commit := func(offset string) error {
					joined := generation
					put := kv.Op{Kind: kv.Put, Key: "offset", Value: []byte(offset), Forever: true}
					return h.write([]kv.Op{put}, func(g *group, now time.Time) error {
						return g.mayCommit(now, identity{id: "a"}, joined)
					})
				}

				store.delay = func() {
					if change == "election" {
						term++
					} else {
						generation++
						g.sendJoin(identity{id: "a"})
						g.sendJoin(identity{id: "b"})
						g.sendSync("a", nil)
					}
					expectError(t, commit("9"), nil)
				}

				err := commit("5")
				stored, _ := store.LocalEntry("offset")
				if err == nil || string(stored.Value) != "9" {
					t.Errorf("the late commit got %v, and the stored offset is %s", err, stored.Value)
				}
			})
		}
	}
}
