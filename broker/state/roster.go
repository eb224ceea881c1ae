package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"queen/broker/command"
	"queen/broker/state/kv"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// The roster in a lake names the cluster that has written it, and the clusters that this one has replaced
// (package internal/roster). This file stores what a cluster concludes from those names.

// MaxLineage is how many names of clusters a Recovery stores. The oldest are dropped first.
const MaxLineage = 256

// RosterName returns the name of this cluster in a roster. It changes with each recovery. It also changes when
// the cluster learns that it was replaced, so that an operator can let it take over again.
func (r *Reader) RosterName() string { return r.s.rosterName() }

func (s *State) rosterName() string {
	return fmt.Sprintf("%x-%x-%d", s.meta.clusterID, s.meta.recoveryID, s.Recovery().Replacements)
}

// IsTakingOver reports whether the cluster may be the successor of another one, and has written no roster yet.
func (r *Reader) IsTakingOver() bool { return r.s.isTakingOver() }

func (s *State) isTakingOver() bool {
	r := s.Recovery()
	return len(r.Lineage) > 0 && !slices.Contains(r.Lineage, s.rosterName())
}

// HasMirrored reports whether any sink has committed a window since the cluster was formed or last became
// unconfirmed.
func (s *State) HasMirrored() (bool, error) {
	var tenants []record.TenantID
	err := s.ScanRegisteredTenants(func(tenant record.TenantID) { tenants = append(tenants, tenant) })

	found := errors.New("found")
	for i := 0; i < len(tenants) && err == nil; i++ {
		err = s.ScanDocuments(tenants[i], SinkNamespace, sinkPrefix, func(_ *Reader, e kv.Entry) error {
			if _, _, isPointer := parsePointerKey(e.Key); !isPointer || e.Updated <= s.Recovery().At {
				return nil
			}
			p, _ := sinkapi.ParsePointerWithoutColumns(e.Value)
			if p.Resumed() {
				return nil
			}
			return found
		})
	}
	if errors.Is(err, found) {
		return true, nil
	}
	return false, err
}

// rosterEffect adds clusters to the lineage. Another cluster's roster also makes this one unconfirmed.
// RosterSought only records when the cluster began.
type rosterEffect struct{ command.Roster }

func (c rosterEffect) apply(tx *transaction) (any, error) {
	r := tx.s.Recovery()
	if c.Event == command.RosterSought {
		r.Began = cmp.Or(r.Began, tx.now())
		return nil, tx.setRecovery(r)
	}

	// Every node may propose the command, and a late one must not undo a confirmation.
	isKnown := slices.Contains(r.Lineage, c.Clusters[len(c.Clusters)-1])
	if c.Self != tx.s.rosterName() || (isKnown && c.Event != command.RosterReplaced) {
		return nil, nil
	}

	isRepeated := func(name string) bool { return slices.Contains(c.Clusters, name) }
	r.Lineage = append(slices.DeleteFunc(slices.Clone(r.Lineage), isRepeated), c.Clusters...)
	r.Lineage = r.Lineage[max(len(r.Lineage)-MaxLineage, 0):]
	if c.Event == command.RosterWritten {
		return nil, tx.setRecovery(r)
	}

	if slices.Contains(r.Lineage, c.Self) {
		r.Replacements++
	}
	r.Inherited = r.Inherited.union(Outputs{Lakes: []string{c.Lake}})
	if !r.Unconfirmed() {
		r.At = tx.now()
		r.Answer = ""
		r.Cause = CauseRoster
	}
	if c.Event == command.RosterReplaced {
		r.Cause = CauseReplaced
	}

	// The sinks notice within a second. Until then, the fence keeps them from beginning another window.
	registered, err := tx.sinkReader(record.DefaultTenant).readRegistrations()
	for _, sink := range registered.sinks {
		err = errors.Join(err, tx.writeEntries(record.DefaultTenant, putSinkEntry(FenceKey(sink.Name), []byte("{}"))))
		if sink.Glue != "" && sink.Lake == c.Lake {
			r.Inherited = r.Inherited.union(Outputs{Glue: []string{sink.Glue}})
		}
	}
	return nil, errors.Join(err, tx.setRecovery(r))
}
