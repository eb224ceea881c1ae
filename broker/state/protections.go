package state

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/broker/state/watch"
	"queen/internal/sinkstate"
	"queen/stages/record"
)

// Encryption, sinkEnabled=false and the rule for compacted topics say where a queue's records must not
// go. But a running client creates a deleted queue again, with the default options. So these
// protections belong to the name, and last until an administrator ends them:
//
//   - While a queue has the name, they are part of its configuration.
//   - Otherwise they are in a KV entry, which a delete or a roster has written. The next queue with the
//     name starts with them, and removes the entry.
//
// A new queue does not inherit the fingerprint of the encryption key, because a delete is the only way
// to change a queue's key.

// These prefixes begin the keys of the entries, in SinkNamespace, which clients cannot write. The hash
// of the name follows, because a name may be longer than a key.
const (
	protectionsPrefix = "protected:"
	// version9Prefix is for the entries of cluster version 9, which stand for encryption alone.
	version9Prefix = "encrypted:"
)

func protectionsKey(prefix string, name command.NameHash) string {
	return prefix + hex.EncodeToString(name[:])
}

// keptProtections is the entry of a name that no queue has.
type keptProtections struct {
	Protections command.Protections `json:"protections,omitempty"`
	Deleted     record.Micros       `json:"deleted"` // 0 unless a delete has written the entry
}

// Protections returns the protections of the queue.
func (q *QueueConfig) Protections() (p command.Protections) {
	if q.EncryptionEnabled() {
		p |= command.ProtectEncrypted
	}
	return p | sinkProtections(q.SinkOptions())
}

// sinkProtections returns the protections among the options for the sinks. Below cluster version 10, a
// delete keeps ByNameOnly only there.
func sinkProtections(o sinkstate.QueueOptions) (p command.Protections) {
	if o.IsDisabled() {
		p |= command.ProtectSinkDisabled
	}
	if o.ByNameOnly || o.NextByNameOnly {
		p |= command.ProtectByNameOnly
	}
	return p
}

// protect adds protections to a configuration that no queue uses yet.
func (q *QueueConfig) protect(p command.Protections) {
	if p&command.ProtectEncrypted != 0 {
		q.setOption(command.Option{Number: command.OptEncryptionEnabled, Type: command.TypeBool, Bool: true})
		// A history would cache the records on disk in plain text.
		q.setOption(command.Option{Number: command.OptSinkHistoryDays, Type: command.TypeDefault})
	}
	if p&command.ProtectSinkDisabled != 0 {
		q.setOption(command.Option{Number: command.OptSinkEnabled, Type: command.TypeBool})
	}
	q.ByNameOnly = q.ByNameOnly || p&command.ProtectByNameOnly != 0
}

// setOption replaces or adds an option, or removes it if its type is command.TypeDefault.
func (q *QueueConfig) setOption(o command.Option) {
	isReplaced := func(old command.Option) bool { return old.Number == o.Number }
	q.Options = slices.DeleteFunc(slices.Clone(q.Options), isReplaced)
	if o.Type != command.TypeDefault {
		q.Options = append(q.Options, o)
	}
	slices.SortFunc(q.Options, func(a, b command.Option) int { return cmp.Compare(a.Number, b.Number) })
}

// readKept returns what the entries of a name say. It is the zero value if the name has no entry.
func (r sinkReader) readKept(name command.NameHash) (kept keptProtections, _ error) {
	var version9 keptProtections
	err := errors.Join(
		r.getJSON(protectionsKey(protectionsPrefix, name), &kept),
		r.getJSON(protectionsKey(version9Prefix, name), &version9))
	if version9.Deleted != 0 {
		kept.Protections |= command.ProtectEncrypted
		kept.Deleted = max(kept.Deleted, version9.Deleted)
	}
	return kept, err
}

// protectionsOf returns the protections of the queue with a name, or those that the next one will get.
func (r sinkReader) protectionsOf(queue string) (command.Protections, error) {
	if q := r.s.findQueue(r.tenant, queue); q != nil {
		return q.config.Protections(), nil
	}
	kept, err := r.readKept(command.HashName(queue))
	options, optionsErr := r.readOptions(queue)
	return kept.Protections | sinkProtections(options), errors.Join(err, optionsErr)
}

// Protections returns the protections of the queue with a name. If there is no such queue, it returns
// those that the next one will get.
func (r *Reader) Protections(tenant record.TenantID, queue string) (command.Protections, error) {
	return r.sinkReader(tenant).protectionsOf(queue)
}

// Protections returns the protections of all names of a tenant that have any, with or without a queue.
// Commands are applied during the call, so the result may have a protection that has just ended. It has
// every protection that lasts throughout the call.
func (s *State) Protections(tenant record.TenantID) (map[command.NameHash]command.Protections, error) {
	all := map[command.NameHash]command.Protections{}
	add := func(queue string, p command.Protections) {
		if p != 0 {
			all[command.HashName(queue)] |= p
		}
	}
	addQueues := func() error {
		var queues []*QueueConfig
		err := s.Read(func(r *Reader) error {
			queues = r.Queues(tenant)
			return nil
		})
		for _, q := range queues {
			add(q.Name, q.Protections())
		}
		return err
	}
	addKept := func(prefix string, implied command.Protections) error {
		return s.ScanDocuments(tenant, SinkNamespace, prefix, func(_ *Reader, entry kv.Entry) error {
			var kept keptProtections
			name, err := hex.DecodeString(strings.TrimPrefix(entry.Key, prefix))
			if err == nil && len(name) == len(command.NameHash{}) && json.Unmarshal(entry.Value, &kept) == nil {
				all[command.NameHash(name)] |= kept.Protections | implied
			}
			return nil
		})
	}

	// A delete moves protections from a queue to an entry, and a creation moves them back. So the queues
	// are read both before and after the entries.
	return all, errors.Join(
		addQueues(),
		addKept(protectionsPrefix, 0),
		addKept(version9Prefix, command.ProtectEncrypted),
		s.ScanSinkOptions(tenant, func(queue string, o sinkstate.QueueOptions) { add(queue, sinkProtections(o)) }),
		addQueues())
}

// keepProtections writes the entry for a queue that is being deleted, if the queue has protections.
func (tx *transaction) keepProtections(config *QueueConfig) error {
	name := command.HashName(config.Name)
	kept := keptProtections{Deleted: tx.now()}
	switch version := tx.s.meta.clusterVersion; {
	case version >= command.Version10 && config.Protections() != 0:
		kept.Protections = config.Protections()
		return tx.putJSON(config.Tenant, protectionsKey(protectionsPrefix, name), kept)
	case version == command.Version9 && config.EncryptionEnabled():
		return tx.putJSON(config.Tenant, protectionsKey(version9Prefix, name), kept)
	}
	return nil
}

// dropKeptProtections deletes the entries for a queue that is being created.
func (tx *transaction) dropKeptProtections(config *QueueConfig) error {
	name := command.HashName(config.Name)
	for _, prefix := range []string{protectionsPrefix, version9Prefix} {
		key := protectionsKey(prefix, name)
		value, err := tx.sinkReader(config.Tenant).get(key)
		if value != nil {
			err = tx.writeEntries(config.Tenant, kv.Op{Kind: kv.Delete, NS: SinkNamespace, Key: key})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addProtections adds protections to names of a tenant, and creates no queue. It needs cluster version 10.
func (tx *transaction) addProtections(tenant record.TenantID, add map[command.NameHash]command.Protections) error {
	queues := map[command.NameHash]*queue{}
	if t := tx.s.tenants[tenant]; t != nil {
		for _, q := range t.queues {
			if name := command.HashName(q.config.Name); add[name] != 0 {
				queues[name] = q
			}
		}
	}

	byHash := func(a, b command.NameHash) int { return bytes.Compare(a[:], b[:]) }
	for _, name := range slices.SortedFunc(maps.Keys(add), byHash) {
		var err error
		if q := queues[name]; q != nil {
			err = tx.protectQueue(q, add[name])
		} else {
			err = tx.protectName(tenant, name, add[name])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// protectName adds protections to a name that no queue has.
func (tx *transaction) protectName(tenant record.TenantID, name command.NameHash, p command.Protections) error {
	kept, err := tx.sinkReader(tenant).readKept(name)
	if err != nil || kept.Protections|p == kept.Protections {
		return err
	}
	kept.Protections |= p
	return tx.putJSON(tenant, protectionsKey(protectionsPrefix, name), kept)
}

// protectQueue gives a queue the protections that it would have inherited, had they been known at its
// creation. So with sinkEnabled=false, it is excluded. An administrator's sinkEnabled=true stays.
func (tx *transaction) protectQueue(q *queue, p command.Protections) error {
	if q.config.Bool(command.OptSinkEnabled) {
		p &^= command.ProtectSinkDisabled
	}
	if q.config.Protections()|p == q.config.Protections() {
		return nil
	}

	if err := tx.replaceProtected(q, p); err != nil {
		return err
	}
	return tx.storeSinkOptions(q.config, nil)
}

// replaceProtected gives a queue a new configuration with more protections. The caller stores its options for
// the sinks.
func (tx *transaction) replaceProtected(q *queue, p command.Protections) error {
	config := new(*q.config)
	config.protect(p)
	config.Version++
	q.config = config
	tx.s.watches.NotifyAll(watch.Key{Tenant: config.Tenant})
	return tx.set(queueKey(tableQueue, config.ID), config.append(nil))
}
