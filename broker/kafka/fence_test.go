package kafka

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/kv"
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
	// A first commit reads the fence, writes the fence, and then writes the offset.
	for steps := range 3 {
		for _, change := range []string{"election", "rebalance"} {
			t.Run(fmt.Sprintf("%s after %d steps", change, steps), func(t *testing.T) {
				store := &memoryStore{entries: map[string][]byte{}, version: 1, steps: steps}
				term := uint64(1)
				generation := 1
				co := &coordinator{leaderTerm: func() uint64 { return term }, now: time.Now}
				commit := func(offset string) error {
					joined := generation
					w := offsetWriter{coordinator: co, store: store, key: groupKey{name: "g"}}
					w.allowed = func(*group, time.Time) error {
						if generation != joined {
							return kerr.IllegalGeneration
						}
						return nil
					}
					return w.write([]kv.Op{{Kind: kv.Put, Key: "offset", Value: []byte(offset), Forever: true}})
				}
				store.delay = func() {
					if change == "election" {
						term++
					} else {
						generation++
						expectError(t, deleteFence(store, "g"), nil)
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
