package proxy

import (
	"errors"
	"fmt"

	"queen/broker/kafka"
	"queen/broker/service"
	"queen/internal/controlplane"
)

// ErrNoKey means that a password is not a valid API key.
var ErrNoKey = errors.New("the password is not a valid API key")

// NewLogin returns a function that admits Kafka connections with an API key, by the rules of the
// proxy port. The tenants share maxConns connections, and one tenant gets at most half.
func NewLogin(store *controlplane.Store, maxConns int) func(apiKey string) (*kafka.Session, error) {
	conns := newRequestLimiter(maxConns)
	return func(apiKey string) (*kafka.Session, error) {
		caller, err := checkKey(store, apiKey)
		if err != nil {
			return nil, err
		}

		cluster := caller.Cluster
		if !conns.tryAcquire(cluster) {
			return nil, fmt.Errorf("%w: cluster %s has too many connections", kafka.ErrBusy, cluster)
		}

		var checked uint64 // the revision at the last renewal, as in newRecheck
		renew := func() (service.Principal, error) {
			revision, err := store.Revision()
			if err == nil && revision != checked {
				checked = revision
				caller, err = checkKey(store, apiKey)
			}
			if err != nil {
				return service.Principal{}, err
			}
			return caller.Principal, nil
		}

		return &kafka.Session{Principal: caller.Principal, Renew: renew, End: func() { conns.release(cluster) }}, nil
	}
}

func checkKey(store *controlplane.Store, apiKey string) (*controlplane.Caller, error) {
	caller, err := store.Authenticate(apiKey)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", kafka.ErrBusy, err)
	case caller == nil:
		return nil, ErrNoKey
	}
	return caller, authorize(caller, nil)
}
