package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"queen/broker/protocol"
	"queen/broker/state/kv"
	"queen/internal/base/jsontext"
	"queen/stages/record"
)

// A permit of a lock or semaphore is a KV entry with the key <name>#<slot> and a TTL. The entry's
// version is the fencing token. So locks need no command of their own.
const (
	lockNamespace = "queen-locks"
	maxLockOps    = 64
	maxLockName   = 256 // bytes; also limits the name of an owner
	maxLockSlots  = 1024
	// maxLockAttempts is how often an operation starts over because another client was faster.
	maxLockAttempts = 8
)

// lockOp is one operation of POST /api/v1/locks.
type lockOp struct {
	kind, name, owner              string
	ttlSeconds, limit, slot, token int64
}

// permitValue is the value of a permit's KV entry.
type permitValue struct {
	Owner *protocol.Text `json:"owner"`
	Since string         `json:"since,omitempty"` // absent until the first renewal
}

// handleLocks serves POST /api/v1/locks. The operations are independent of each other.
func (s *server) handleLocks(w http.ResponseWriter, r *Request, _ []string) error {
	ops, err := s.parseLockOps(w, r)
	if err != nil {
		return asBadBody(err)
	}

	results := make([]protocol.LockResult, len(ops))
	for i, op := range ops {
		result := &results[i]
		*result = protocol.LockResult{Index: i, Op: op.kind, Name: protocol.Text(op.name)}
		switch op.kind {
		case "acquire":
			err = s.acquireLock(r, op, result)
			result.Acquired = new(result.Permit != nil)
		case "renew":
			err = s.renewLock(r, op, result)
			result.Renewed = new(result.Permit != nil)
		case "release":
			err = s.releaseLock(r, op, result)
		case "get":
			result.Holders, err = s.lockHolders(r, op.name)
			result.Held = new(len(result.Holders) > 0)
		}
		if err != nil {
			return err
		}
	}

	return WriteJSON(w, http.StatusOK, map[string]any{"results": results})
}

func (s *server) parseLockOps(w http.ResponseWriter, r *Request) (ops []lockOp, err error) {
	var list jsontext.Value
	c, err := s.decodeBody(w, r, field{name: "operations", to: &list})
	if err != nil {
		return nil, err
	}
	if list.Absent() {
		return nil, badBodyAt(0, "operations is missing")
	}

	err = decodeList(c, list, "operations", maxLockOps, func() error {
		op := lockOp{limit: 1}
		if err := decodeObject(c,
			field{name: "op", to: &op.kind},
			field{name: "name", to: &op.name},
			field{name: "owner", to: &op.owner},
			field{name: "ttlSeconds", to: &op.ttlSeconds},
			field{name: "limit", to: &op.limit},
			field{name: "slot", to: &op.slot},
			field{name: "token", to: &op.token}); err != nil {
			return err
		}

		if problem := op.problem(); problem != "" {
			return BadRequestf("operation %d: %s", len(ops), problem)
		}
		if slices.ContainsFunc(ops, func(other lockOp) bool { return other.name == op.name }) {
			return BadRequestf("lock %q is named twice in one call", op.name)
		}

		ops = append(ops, op)
		return nil
	})
	return ops, err
}

// problem returns what is wrong with the operation, or "".
func (op lockOp) problem() string {
	switch {
	case !slices.Contains([]string{"acquire", "renew", "release", "get"}, op.kind):
		return fmt.Sprintf("op is %.32q: use acquire, renew, release or get", op.kind)
	case op.name == "" || len(op.name) > maxLockName || strings.Contains(op.name, "#") ||
		strings.ContainsFunc(op.name, unicode.IsControl):
		return fmt.Sprintf("name must have 1 to %d bytes, without # and control characters", maxLockName)
	case len(op.owner) > maxLockName:
		return fmt.Sprintf("owner has %d bytes, at most %d are allowed", len(op.owner), maxLockName)
	case op.limit < 1 || op.limit > maxLockSlots || op.slot < 0 || op.slot >= maxLockSlots:
		return fmt.Sprintf("limit must be between 1 and %d, and slot below that", maxLockSlots)
	case (op.kind == "acquire" || op.kind == "renew") && (op.ttlSeconds < 1 || op.ttlSeconds > kv.MaxTTL):
		return fmt.Sprintf("ttlSeconds must be between 1 and %d", int64(kv.MaxTTL))
	case (op.kind == "renew" || op.kind == "release") && op.token < 1:
		return "token must be that of the permit"
	}
	return ""
}

func (op lockOp) kvOp(kind kv.Kind, slot int64) kv.Op {
	return kv.Op{Kind: kind, NS: lockNamespace, Key: op.name + "#" + strconv.FormatInt(slot, 10)}
}

func (op lockOp) owns(h protocol.LockHolder) bool {
	return h.Owner != nil && string(*h.Owner) == op.owner
}

func (op lockOp) permit(h protocol.LockHolder) *protocol.Permit {
	key := protocol.Text(op.kvOp(kv.Check, h.Slot).Key)
	guard := protocol.LockGuard{Op: "check", NS: lockNamespace, Key: key, Expect: h.Token, Required: true}
	return &protocol.Permit{Slot: h.Slot, Token: h.Token, Owner: h.Owner, Guard: guard}
}

// putPermit writes a permit if the slot's KV entry has the given version. It returns the holder of
// the slot after the attempt.
func (s *server) putPermit(
	r *Request, op lockOp, slot int64, version uint64, value permitValue,
) (applied bool, holders []protocol.LockHolder, err error) {
	put := op.kvOp(kv.Put, slot)
	put.Expect = &version
	put.TTL = record.Micros(op.ttlSeconds) * 1_000_000
	if put.Value, err = AppendJSON(nil, value); err != nil {
		return false, nil, err
	}
	out, err := s.runKV(r, []kv.Op{put, op.kvOp(kv.Get, slot)})
	if err != nil {
		return false, nil, err
	}
	return out.Results[0].Applied, appendHolder([]protocol.LockHolder{}, out.Results[1].Entry), nil
}

// appendHolder appends the holder of a KV entry, if the entry is a permit.
func appendHolder(holders []protocol.LockHolder, entry kv.Entry) []protocol.LockHolder {
	_, text, _ := strings.Cut(entry.Key, "#")
	slot, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return holders
	}

	var value permitValue
	if len(entry.Value) > 8*maxLockName || json.Unmarshal(entry.Value, &value) != nil {
		// Someone wrote this value through the KV routes, so it names no owner.
		value = permitValue{}
	}

	h := protocol.LockHolder{Slot: slot, Owner: value.Owner, Token: entry.Version, RenewedAt: entry.Updated.ISO()}
	h.Since = cmp.Or(value.Since, h.RenewedAt)
	if entry.Expires != kv.Never {
		h.ExpiresAt = optionalTime(entry.Expires)
	}
	return append(holders, h)
}

// lockHolders returns the holders of all slots of a lock, in slot order.
func (s *server) lockHolders(r *Request, name string) ([]protocol.LockHolder, error) {
	holders := []protocol.LockHolder{}
	op := kv.Op{Kind: kv.GetPrefix, NS: lockNamespace, Key: name + "#", Limit: kv.DefaultLimit}
	for more := true; more && len(holders) < maxLockSlots; op.Limit = kv.MaxLimit {
		out, err := s.runKV(r, []kv.Op{op})
		if err != nil {
			return nil, err
		}

		for _, entry := range out.Results[0].Entries {
			holders = appendHolder(holders, entry)
		}
		op.After = new(string)
		*op.After, more = out.Results[0].NextAfter()
	}

	slices.SortFunc(holders, func(a, b protocol.LockHolder) int { return int(a.Slot - b.Slot) })
	return holders, nil
}

// acquireLock takes the lowest free slot. An owner that already holds a slot gets the same permit
// again, so a call can be repeated.
func (s *server) acquireLock(r *Request, op lockOp, result *protocol.LockResult) (err error) {
	var holders []protocol.LockHolder
	for range maxLockAttempts {
		// A lock with one slot needs no read first, because a failed putPermit returns the holder.
		if op.limit > 1 {
			if holders, err = s.lockHolders(r, op.name); err != nil {
				return err
			}
		}

		if i := slices.IndexFunc(holders, op.owns); i >= 0 {
			result.Permit = op.permit(holders[i])
			result.Already = true
			return nil
		}

		slot := int64(0)
		for _, h := range holders {
			if h.Slot == slot {
				slot++
			}
		}
		if slot >= op.limit {
			result.Reason = "held"
			result.Holders = holders
			return nil
		}

		var applied bool
		applied, holders, err = s.putPermit(r, op, slot, 0, permitValue{Owner: optionalText([]byte(op.owner))})
		if err != nil {
			return err
		}
		if applied {
			result.Permit = op.permit(holders[0])
			return nil
		}
	}

	result.Reason = "contended"
	result.Holders = holders
	return nil
}

// renewLock gives a permit a new TTL and a new token. The permit's owner may send an outdated
// token, so a call can be repeated.
func (s *server) renewLock(r *Request, op lockOp, result *protocol.LockResult) error {
	out, err := s.runKV(r, []kv.Op{op.kvOp(kv.Get, op.slot)})
	if err != nil {
		return err
	}

	holders := appendHolder([]protocol.LockHolder{}, out.Results[0].Entry)
	for range maxLockAttempts {
		if len(holders) == 0 || (holders[0].Token != uint64(op.token) && !op.owns(holders[0])) {
			break
		}

		h := holders[0]
		var applied bool
		applied, holders, err = s.putPermit(r, op, op.slot, h.Token, permitValue{Owner: h.Owner, Since: h.Since})
		if err != nil {
			return err
		}
		if applied {
			result.Permit = op.permit(holders[0])
			return nil
		}
	}

	result.Reason = "lost"
	result.Holders = holders
	return nil
}

func (s *server) releaseLock(r *Request, op lockOp, result *protocol.LockResult) error {
	remove := op.kvOp(kv.Delete, op.slot)
	remove.Expect = new(uint64(op.token))
	out, err := s.runKV(r, []kv.Op{remove})
	if err != nil {
		return err
	}
	result.Released = &out.Results[0].Applied
	if !*result.Released {
		result.Reason = "lost"
	}
	return nil
}
