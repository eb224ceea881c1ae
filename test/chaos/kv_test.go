package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// The load on the KV store, whose entries this file calls documents. Each key is used only for
// kvKeyLifetime. Histories are checked per key, and the check slows down quickly as a key collects
// writes with an unknown outcome.
const (
	kvClients     = 4
	kvKeys        = 3
	kvKeyLifetime = 8 * time.Second
	kvEvery       = 60 * time.Millisecond
	kvNamespace   = "chaos"
	kvNoExpect    = -1
)

// kvIn is a read or a write of one document. A write applies only if the document has the version
// expect. An expect of 0 requires that the document does not exist, and kvNoExpect accepts any
// version.
type kvIn struct {
	key    string
	write  bool
	expect int64
	value  string // unique to each write
}

// kvOut is the response to a kvIn. If unknown is set, the write may or may not have happened.
type kvOut struct {
	unknown bool
	applied bool   // for a write
	value   string // the document's value, also after a rejected write; "" means no document
	version int64
}

// kvState is a document. After a write with unknown outcome its version is kvUnknown until somebody
// reads it.
type kvState struct {
	value        string
	version      int64
	versionFloor int64 // while version is kvUnknown, the real version is above versionFloor
}

const kvUnknown = -1

// kvModel specifies linearizability: each operation takes effect at one moment between its call and
// its response. An operation with an unknown outcome takes effect at any moment after its call, or
// never.
func kvModel() porcupine.Model {
	return porcupine.Model{
		Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
			byKey := map[string][]porcupine.Operation{}
			for _, op := range history {
				key := op.Input.(kvIn).key
				byKey[key] = append(byKey[key], op)
			}
			var out [][]porcupine.Operation
			for _, ops := range byKey {
				out = append(out, ops)
			}
			return out
		},
		Init: func() any { return kvState{} },
		Step: func(state, input, output any) (bool, any) {
			next, ok := kvStep(state.(kvState), input.(kvIn), output.(kvOut))
			return ok, next
		},
		DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v -> %+v", input, output) },
	}
}

func kvStep(s kvState, in kvIn, out kvOut) (kvState, bool) {
	switch {
	case in.write && out.unknown:
		if in.expect == kvNoExpect || in.expect == s.version {
			s.versionFloor = max(s.versionFloor, s.version)
			s.value, s.version = in.value, kvUnknown
		}
		return s, true
	case in.write && out.applied:
		if (in.expect != kvNoExpect && in.expect != s.version) || out.version <= max(s.versionFloor, s.version) {
			return s, false
		}
		return kvState{in.value, out.version, 0}, true
	}

	if out.value != s.value {
		return s, false
	}
	if s.version == kvUnknown {
		if out.version <= s.versionFloor {
			return s, false
		}
		s.version, s.versionFloor = out.version, 0 // the response has revealed the version
	}

	// This is a read or a rejected write. A write may be rejected only for a version mismatch.
	lost := !in.write || (in.expect != kvNoExpect && in.expect != s.version)
	return s, lost && out.version == s.version
}

// kvHistory records all operations of the clients and their responses.
type kvHistory struct {
	start time.Time
	mu    sync.Mutex
	ops   []porcupine.Operation
}

func (h *kvHistory) add(client int, in kvIn, call int64, out kvOut) {
	returned := time.Since(h.start).Nanoseconds()
	if out.unknown {
		returned = math.MaxInt64
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, porcupine.Operation{ClientId: client, Input: in, Call: call, Output: out, Return: returned})
}

// kvClient reads and writes documents on any node, one operation after another.
type kvClient struct {
	id    int
	nodes []*node
	http  *http.Client
	r     *rand.Rand
	h     *kvHistory
	stats *loadStats
	seen  map[string]int64 // the version that this client saw last
	n     int
}

func (c *kvClient) run(ctx context.Context) {
	tick := time.NewTicker(kvEvery)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		c.n++
		in := kvIn{key: fmt.Sprintf("k%d-%d", c.r.IntN(kvKeys), int(time.Since(c.h.start)/kvKeyLifetime))}
		if version, known := c.seen[in.key]; known && c.r.IntN(10) < 6 {
			in.write, in.expect, in.value = true, version, fmt.Sprintf("%d-%d", c.id, c.n)
			if c.r.IntN(6) == 0 {
				in.expect = kvNoExpect
			}
		}
		c.execute(in)
	}
}

// execute runs one operation and adds the outcome to the history. It leaves out an operation that
// was refused or never sent, because that operation did not happen. It also leaves out a read that
// got no response.
func (c *kvClient) execute(in kvIn) {
	op := map[string]any{"op": "get", "ns": kvNamespace, "key": in.key}
	if in.write {
		op["op"], op["value"], op["forever"] = "put", in.value, true
		if in.expect != kvNoExpect {
			op["expect"] = in.expect
		}
	}
	body, err := json.Marshal([]any{op})
	if err != nil {
		panic(err)
	}

	call := time.Since(c.h.start).Nanoseconds()
	out, err := c.send(body)
	switch {
	case err == nil:
		c.seen[in.key] = out.version
		c.h.add(c.id, in, call, out)
	case errors.Is(err, errNotSent):
		c.stats.rejected.Add(1)
	default:
		c.stats.unknown.Add(1)
		if in.write {
			c.h.add(c.id, in, call, kvOut{unknown: true})
		}
	}
}

func (c *kvClient) send(body []byte) (kvOut, error) {
	status, text, err := post(c.http, c.nodes[c.r.IntN(len(c.nodes))].url+"/api/v1/kv", body)
	if err != nil {
		return kvOut{}, err
	}

	if status != http.StatusOK {
		var e struct{ Error, Reason string }
		if json.Unmarshal(text, &e) != nil {
			e.Error = string(text)
		}
		c.stats.note(fmt.Sprintf("kv %d %s %s", status, e.Error, e.Reason))
		err := fmt.Errorf("kv: %d %s", status, text)
		if e.Reason == "kv_no_leader" || status == http.StatusInsufficientStorage { // both promise "not stored"
			return kvOut{}, fmt.Errorf("%w: %w", errNotSent, err)
		}
		return kvOut{}, err
	}

	var response struct {
		Results []struct {
			Applied, Found bool
			Value          *string
			Version        int64
		}
	}
	if err := json.Unmarshal(text, &response); err != nil || len(response.Results) != 1 {
		c.stats.note("kv 200 that can't be read")
		return kvOut{}, fmt.Errorf("unexpected kv response: %s", text)
	}

	r := response.Results[0]
	out := kvOut{applied: r.Applied, version: r.Version}
	if r.Value != nil {
		out.value = *r.Value
	}
	return out, nil
}
