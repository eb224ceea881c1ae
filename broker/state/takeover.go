package state

import (
	"errors"
	"strings"

	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// Takeover returns the entry of a sink, or the zero value if the sink has none for this lake. Apply never reads
// these entries.
func (r *Reader) Takeover(tenant record.TenantID, sink string, lake sinkapi.Location) (t sinkstate.Takeover, _ error) {
	err := r.sinkReader(tenant).getJSON(sinkstate.TakeoverKey(sink), &t)
	if t.Location != lake {
		return sinkstate.Takeover{}, err
	}
	return t, err
}

// Takeovers returns the entries of a tenant's registered sinks, by the name of the sink.
func (s *State) Takeovers(tenant record.TenantID) (map[string]sinkstate.Takeover, error) {
	takeovers := map[string]sinkstate.Takeover{}
	err := s.Read(func(r *Reader) error {
		registered, err := r.Registrations(tenant)
		for _, sink := range registered {
			t, err := r.Takeover(tenant, sink.Name, sink.Location())
			if err != nil {
				return err
			}
			if t.Lake != "" {
				takeovers[sink.Name] = t
			}
		}
		return err
	})
	return takeovers, err
}

// HasBegun reports whether a sink has the intent or the commit pointer of any queue. It costs as much as
// HasCommitted.
func (r *Reader) HasBegun(tenant record.TenantID, sink string) (bool, error) {
	found := errors.New("found")
	err := r.sinkReader(tenant).scanEntries(sinkEntryPrefix(sink), func(e kv.Entry) error {
		if strings.HasSuffix(e.Key, ":intent") || strings.HasSuffix(e.Key, ":committed") {
			return found
		}
		return nil
	})
	if errors.Is(err, found) {
		return true, nil
	}
	return false, err
}
