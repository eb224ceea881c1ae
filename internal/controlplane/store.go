// Package controlplane manages tenants, their clusters, API keys and S3 sinks, and serves them
// under /api/cp (docs/tenants.md).
//
// Two words have a different meaning here than in the broker. A cluster is a set of queues and KV
// entries, not the raft cluster. A tenant is the owner of one or more clusters. What the broker
// calls a tenant is the data of one cluster, and is called a broker tenant here.
//
// All state is in the replicated KV, under record.ProxyTenant.
package controlplane

import (
	"context"
	"fmt"
	"time"

	"github.com/rs/zerolog"

	"queen/broker"
	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/segment/encryption"
	"queen/broker/service/quota"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/config"
	"queen/stages/record"
)

// Every change to the control plane rewrites this KV entry. The entry's version is the revision.
const (
	revisionNamespace = "px.meta"
	revisionKey       = "revision"
)

// Options configures a Store.
type Options struct {
	Broker *broker.Broker  // must be open
	Key    *encryption.Key // encrypts S3 secrets; if it is nil, no secret can be stored
	Sink   *config.Sink    // the node-wide sink settings; nil: this node runs no sinks
	// Quotas is the limiter of the broker's HTTP API, which knows the current rates.
	Quotas        *quota.Limiter
	DefaultQuotas quota.Limits
	// SingleTenant maps every cluster to the broker's default tenant.
	SingleTenant bool
	Log          zerolog.Logger
	// CheckEndpoint, if set, returns an error if sinks are not allowed to connect to the endpoint.
	CheckEndpoint func(ctx context.Context, endpoint string) error
	// Stop, if set, is closed when the node begins to stop. Requests then no longer wait for a sink.
	Stop <-chan struct{}
}

// Store reads and changes the control plane's state. It is safe for concurrent use.
//
//   - A transaction reads one view of the applied state, and writes one KV batch.
//   - Every batch advances the revision, and applies only if the revision has not changed since the
//     view. So transactions are serializable across nodes.
//   - Authenticate, HasCluster and Sinks read only this node's state, which may be behind the log.
type Store struct {
	opts      Options
	flushWait time.Duration // defaultFlushWait, except in tests
	// writer is held during an update, so that only updates on different nodes can conflict.
	writer chan struct{}
}

// NewStore returns a store. It does no I/O.
func NewStore(opts Options) *Store {
	return &Store{opts: opts, flushWait: defaultFlushWait, writer: make(chan struct{}, 1)}
}

// transaction is a view of the state, and the writes that were derived from that view. Reads do not
// see these writes. The state machine waits while a view is open, so the work in a transaction must
// be bounded.
type transaction struct {
	reader *state.Reader
	writes []kv.Op
}

// now returns the log clock as an ISO 8601 time.
func (tx *transaction) now() string { return tx.reader.SafeTime().ISO() }

// checkReady fails while the node replays its log, because the state may still contain API keys
// that have been revoked since.
func (s *Store) checkReady() error {
	select {
	case <-s.opts.Broker.Ready():
		return nil
	default:
		return raftnode.ErrNoLeader
	}
}

// view runs a read-only transaction on this node's applied state.
func (s *Store) view(fn func(*transaction) error) error {
	if err := s.checkReady(); err != nil {
		return err
	}
	return s.opts.Broker.State().Read(func(r *state.Reader) error { return fn(&transaction{reader: r}) })
}

// Revision returns a number that changes whenever this node applies a change to the control plane.
// The number is 0 only before the first change.
func (s *Store) Revision() (revision uint64, err error) {
	err = s.view(func(tx *transaction) error {
		entry, _, err := tx.reader.Document(record.ProxyTenant, revisionNamespace, revisionKey)
		revision = entry.Version
		return err
	})
	return revision, err
}

// update runs a transaction and commits its writes, unless fn fails. After a conflict it calls fn
// again.
func (s *Store) update(ctx context.Context, fn func(*transaction) error) error {
	select {
	case s.writer <- struct{}{}:
		defer func() { <-s.writer }()
	case <-ctx.Done():
		return ctx.Err()
	}

	for ctx.Err() == nil {
		var revision kv.Entry
		var writes []kv.Op
		err := s.view(func(tx *transaction) (err error) {
			if revision, _, err = tx.reader.Document(record.ProxyTenant, revisionNamespace, revisionKey); err != nil {
				return err
			}
			err = fn(tx)
			writes = tx.writes
			return err
		})
		if err != nil || len(writes) == 0 {
			return err
		}

		advance := putOp(revisionNamespace, revisionKey, []byte("{}"))
		advance.Expect = &revision.Version
		advance.Required = true
		if conflict, err := s.propose(ctx, append(writes, advance)); err != nil || !conflict {
			return err
		}
	}
	return ctx.Err()
}

// create is like update, for a transaction that adds tenants, clusters, keys or sinks. While the
// disk is full, the transaction may only change rows that exist, such as the credentials of a sink.
func (s *Store) create(ctx context.Context, fn func(*transaction) error) error {
	if !s.opts.Broker.Status().DiskFull {
		return s.update(ctx, fn)
	}

	return s.update(ctx, func(tx *transaction) error {
		if err := fn(tx); err != nil {
			return err
		}

		for _, op := range tx.writes {
			_, exists, err := tx.reader.Document(record.ProxyTenant, op.NS, op.Key)
			if err != nil {
				return err
			}
			if !exists && op.Kind.Stores() {
				return protocol.ProxyStorageFull.Errorf("disk full, nothing was stored: " +
					"`queen status` shows how to free space, then try again")
			}
		}
		return nil
	})
}

// barrier returns when this node has applied everything that was committed before the call.
func (s *Store) barrier(ctx context.Context) error {
	_, err := s.propose(ctx, []kv.Op{{Kind: kv.Get, NS: revisionNamespace, Key: revisionKey}})
	return err
}

// propose returns when this node has applied a batch.
func (s *Store) propose(ctx context.Context, ops []kv.Op) (conflict bool, err error) {
	if err := kv.Validate(ops); err != nil {
		return false, err
	}
	batch := command.KV{Tenant: record.ProxyTenant, Ops: ops}
	result, err := s.opts.Broker.Propose(ctx, command.KindKV, batch.Append(nil))
	if err != nil {
		return false, err
	}
	outcome, ok := result.(*kv.Outcome)
	if !ok {
		return false, fmt.Errorf("kv batch: unexpected result of type %T", result)
	}
	return outcome.Conflict != nil, nil
}

func putOp(ns, key string, value []byte) kv.Op {
	return kv.Op{Kind: kv.Put, NS: ns, Key: key, Value: value, Forever: true}
}

// brokerTenant returns the broker tenant that requests to a cluster use.
func (s *Store) brokerTenant(c *protocol.Cluster) record.TenantID {
	if s.opts.SingleTenant {
		return record.DefaultTenant
	}
	return c.BrokerTenant
}

// checkNotSystem fails with system_tenant unless a cluster has a broker tenant of its own.
func (s *Store) checkNotSystem(c *protocol.Cluster) error {
	if s.opts.SingleTenant {
		return protocol.ProxySystemTenant.Errorf(
			"QUEEN_PROXY_TENANT_HEADER is off, so all clusters share the default tenant")
	}
	if c.BrokerTenant == record.DefaultTenant {
		return protocol.ProxySystemTenant.Errorf("cluster %s is the broker's default tenant: "+
			"its sink is set with QUEEN_S3_* variables, and its data is never purged", c.Slug)
	}
	return nil
}
