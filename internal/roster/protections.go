package roster

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/base/jsonstream"
	"queen/internal/base/retry"
	"queen/stages/record"
)

// After the loss of all disks, running clients create their queues again with the default options.
// An encrypted queue would then be stored in plain text, and an excluded one would reach the
// bucket. So from cluster version 10, the roster has the protections of every name, and a new
// cluster loads them before any queue.
//
// A cluster below version 10 cannot store protections, so it does not finish the load of a roster
// that has some: it neither replaces that roster, nor lets its sink begin.

var errOldVersion = errors.New("has protections, which need cluster version 10")

// protections is encoded as {"<SHA-256 in hex>":["encrypted","sinkDisabled"]}, in the order of the
// hashes.
type protections map[command.NameHash]command.Protections

type protectionName struct {
	protection command.Protections
	name       string
}

func protectionNames() []protectionName {
	return []protectionName{
		{protection: command.ProtectEncrypted, name: "encrypted"},
		{protection: command.ProtectSinkDisabled, name: "sinkDisabled"},
		{protection: command.ProtectByNameOnly, name: "byNameOnly"},
	}
}

// sorted returns the names in the order of their hashes.
func (p protections) sorted() []command.ProtectedName {
	byHash := func(a, b command.NameHash) int { return bytes.Compare(a[:], b[:]) }
	names := make([]command.ProtectedName, 0, len(p))
	for _, hash := range slices.SortedFunc(maps.Keys(p), byHash) {
		names = append(names, command.ProtectedName{Hash: hash, Protections: p[hash]})
	}
	return names
}

// MarshalJSON implements json.Marshaler.
func (p protections) MarshalJSON() ([]byte, error) {
	text := []byte("{")
	for _, name := range p.sorted() {
		text = append(appendProtected(text, name.Hash, name.Protections), ',')
	}
	return append(bytes.TrimSuffix(text, []byte(",")), '}'), nil
}

// appendProtected appends the field of one name.
func appendProtected(dst []byte, hash command.NameHash, set command.Protections) []byte {
	dst = append(hex.AppendEncode(append(dst, '"'), hash[:]), `":[`...)
	for _, known := range protectionNames() {
		if set&known.protection != 0 {
			dst = append(append(append(dst, '"'), known.name...), `",`...)
		}
	}
	return append(bytes.TrimSuffix(dst, []byte(",")), ']')
}

// parse refuses a protection that it does not know, because a load must not drop one.
func (p *protections) parse(in *jsonstream.Reader) error {
	*p = protections{}
	known := protectionNames()
	return in.Object(func(key string) error {
		decoded, err := hex.DecodeString(key)
		if err != nil || len(decoded) != len(command.NameHash{}) {
			return fmt.Errorf("%.80q is not a SHA-256", key)
		}
		hash := command.NameHash(decoded)

		return in.List(func(int) error {
			var name string
			if err := in.Decode(&name); err != nil {
				return err
			}
			i := slices.IndexFunc(known, func(n protectionName) bool { return n.name == name })
			if i < 0 {
				return fmt.Errorf("the protection %.80q is unknown to this version of Queen", name)
			}

			(*p)[hash] |= known[i].protection
			if len(*p) > maxProtected {
				return errTooMany
			}
			return nil
		})
	})
}

// decidesProtection reports whether a queue has a protection, or an option that ends one. Watching
// these queues is much cheaper than reading the protections of all deleted names each second.
func decidesProtection(q *state.QueueConfig) bool {
	return q.ByNameOnly || q.IsSet(command.OptEncryptionEnabled) || q.IsSet(command.OptSinkEnabled)
}

// listProtected returns the protected names for a roster. Those of existing queues come first,
// because they are the most likely to have clients.
func (k *Keeper) listProtected() ([]command.ProtectedName, error) {
	if k.state.ClusterVersion() < command.Version10 {
		return nil, nil
	}
	deleted, err := k.state.Protections(record.DefaultTenant)
	if err != nil {
		return nil, err
	}

	var queues []*state.QueueConfig
	err = k.state.Read(func(rd *state.Reader) error {
		queues = rd.Queues(record.DefaultTenant)
		return nil
	})
	existing := protections{}
	for _, q := range queues {
		hash := command.HashName(q.Name)
		if deleted[hash] != 0 {
			existing[hash] = deleted[hash]
			delete(deleted, hash)
		}
	}
	return append(existing.sorted(), protections(deleted).sorted()...), err
}

// loadProtections adds the protections of another cluster's roster, if they are due.
func (k *Keeper) loadProtections(ctx context.Context, v view, stored *roster) error {
	if isDue, err := k.needsProtections(v, stored); !isDue || err != nil {
		return err
	}
	if err := k.awaitVersion10(ctx); err != nil {
		return err
	}

	for names := range slices.Chunk(stored.Protections.sorted(), command.MaxProtectedNames) {
		c := command.Protect{Cluster: stored.Cluster, Names: names}
		if _, err := k.submit(ctx, command.KindProtect, c.Append(nil)); err != nil {
			return fmt.Errorf("load the protections of %s: %w", k.key(), err)
		}
	}

	if !k.hasLooked.Load() { // later loads repeat the first
		k.opts.Log.Info().Str("key", k.key()).Int("names", len(stored.Protections)).
			Int("did_not_fit", stored.OmittedProtections).Msg("loaded the protections of queue names from the roster")
	}
	return nil
}

// needsProtections reports whether this cluster follows the one that has written a roster with
// protections.
func (k *Keeper) needsProtections(v view, stored *roster) (bool, error) {
	hasWritten := stored.Cluster == v.self || slices.Contains(v.recovery.Lineage, v.self)
	switch {
	case len(stored.Protections) == 0 || hasWritten:
		return false, nil
	case v.knows(stored.Cluster):
		return true, nil
	case len(stored.Queues) > 0:
		return false, nil
	}

	// The last history has ended. Such a roster makes no cluster unconfirmed, but its protections still count.
	hasMirrored, err := k.state.HasMirrored()
	return !hasMirrored, err
}

// awaitVersion10 gives the cluster version time to rise, as it does a second after an older backup
// is restored.
func (k *Keeper) awaitVersion10(ctx context.Context) error {
	waiting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for k.state.ClusterVersion() < command.Version10 {
		if retry.Sleep(waiting, startTimeout/50) != nil {
			return fmt.Errorf("%s %w, but the cluster is at version %d, so its sink does not begin: run this release "+
				"on every node, without QUEEN_RAFT_CLUSTER_VERSION_MS=0",
				k.key(), errOldVersion, k.state.ClusterVersion())
		}
	}
	return nil
}
