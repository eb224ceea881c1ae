package state

import (
	"encoding/hex"
	"slices"

	"queen/broker/command"
	"queen/stages/record"
)

// A protect command adds the protections in another cluster's roster. Every node proposes these
// commands while it starts, and again after the confirmation. An administrator may have ended a
// protection in between, and the repeated command must not bring it back. So a KV entry for each
// name records what was loaded.

func loadedProtectionsKey(name command.NameHash) string {
	return "continued-protections:" + hex.EncodeToString(name[:])
}

// loadedProtections says which protections of a name were loaded from the rosters of one cluster.
type loadedProtections struct {
	Cluster     string              `json:"cluster"`
	Protections command.Protections `json:"protections"`
}

type protectEffect struct{ command.Protect }

func (c protectEffect) apply(tx *transaction) (any, error) {
	if slices.Contains(tx.s.Recovery().Lineage, tx.s.rosterName()) { // this cluster has replaced that roster
		return nil, nil
	}

	add := map[command.NameHash]command.Protections{}
	for _, name := range c.Names {
		key := loadedProtectionsKey(name.Hash)
		var loaded loadedProtections
		if err := tx.sinkReader(record.DefaultTenant).getJSON(key, &loaded); err != nil {
			return nil, err
		}
		if loaded.Cluster != c.Cluster {
			loaded = loadedProtections{Cluster: c.Cluster}
		}

		missing := name.Protections &^ loaded.Protections
		if missing == 0 {
			continue
		}
		add[name.Hash] |= missing
		loaded.Protections |= missing
		if err := tx.putJSON(record.DefaultTenant, key, loaded); err != nil {
			return nil, err
		}
	}

	if len(add) == 0 {
		return nil, nil
	}
	if err := tx.pauseRestored(add); err != nil {
		return nil, err
	}
	return nil, tx.addProtections(record.DefaultTenant, add)
}

// pauseRestored repeats the sinkEnabled=false that the original has set after the backup. That is
// newer than a sinkEnabled=true in the backup. It pauses the queue as it did there, so the sink
// still owes the records.
func (tx *transaction) pauseRestored(add map[command.NameHash]command.Protections) error {
	t := tx.s.tenants[record.DefaultTenant]
	if t == nil {
		return nil
	}

	began := tx.s.Recovery().Began
	for _, q := range t.queues {
		if q.config.Created > began || add[command.HashName(q.config.Name)]&command.ProtectSinkDisabled == 0 {
			continue
		}
		o, err := tx.sinkReader(record.DefaultTenant).readOptions(q.config.Name)
		if err != nil {
			return err
		}
		if o.IsDisabled() || o.Since > began { // an administrator has decided since the restore
			continue
		}

		if err := tx.replaceProtected(q, command.ProtectSinkDisabled); err != nil {
			return err
		}
		if err := tx.storeSinkOptions(q.config, q); err != nil {
			return err
		}
	}
	return nil
}
