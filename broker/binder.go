package broker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// announcementPrefix begins the KV key of an announcement. The escaped name of the node follows.
const announcementPrefix = "settings:"

// announcement is the KV entry in which a running node says which sink its settings describe. The
// entry expires when the node stops. Announcements only decide when a binding changes; the fence
// keeps a node that was wrongly taken for stopped from doing harm.
type announcement struct {
	Instance string `json:"instance"`
	Name     string `json:"name"`
	sinkapi.Location
}

// binder implements sinkstate.Binder.
type binder struct {
	broker *Broker
	tenant record.TenantID

	recheckedAt atomic.Int64 // the log clock at the last recheckEndpoint
}

// Binder returns the Binder for the sinks of one tenant. The broker must be open.
func (b *Broker) Binder(tenant record.TenantID) sinkstate.Binder {
	return &binder{broker: b, tenant: tenant}
}

// KV implements sinkstate.Binder.
func (b *binder) KV(binding sinkstate.Binding) sinkapi.KV {
	fence := kv.Op{
		Kind:     kv.Check,
		NS:       sinkNamespace,
		Key:      state.FenceKey(binding.Name),
		Expect:   &binding.Fence,
		Required: true,
	}
	return &replicatedKV{propose: b.broker.Propose, tenant: b.tenant, fence: &fence}
}

// isDefault reports whether the sinks come from the nodes' environment, and not from the control
// plane. The control plane registers its sinks itself, and their settings cannot differ by mistake.
func (b *binder) isDefault() bool { return b.tenant == record.DefaultTenant }

// Bind implements sinkstate.Binder.
func (b *binder) Bind(ctx context.Context, req sinkstate.BindRequest) (sinkstate.Binding, error) {
	if err := b.checkRecovery(req.Spec); err != nil {
		return sinkstate.Binding{}, err
	}
	if err := b.announce(ctx, req); err != nil {
		return sinkstate.Binding{}, fmt.Errorf("announce the settings of the sink: %w", err)
	}

	spec := req.Spec
	for ctx.Err() == nil {
		var registered sinkstate.Registrations
		binding := sinkstate.Binding{Name: spec.Name, Location: spec.Location()}
		err := b.broker.state.Read(func(r *state.Reader) error {
			fence, _, err := r.Document(b.tenant, sinkNamespace, state.FenceKey(spec.Name))
			if err == nil {
				binding.Fence = fence.Version
				registered, err = r.Registrations(b.tenant)
			}
			return cmp.Or(err, b.checkRecovery(spec)) // before announce, the state may have been older
		})

		switch r, found := registered.Match(spec); {
		case err != nil:
		case b.isDefault() && !registered.Covers(spec):
			// An operator has unregistered the sink through a node that does not run it. Or the sink
			// is about to start in a copy, which has just removed all registrations.
			if err = b.broker.RegisterSink(ctx, record.DefaultTenant, spec); err == nil && !req.Starting {
				b.broker.opts.Log.Warn().Str("sink", spec.Name).
					Msg("registered the sink again, because this node still runs it: change its settings first")
			}
		case !found: // the control plane has deleted the sink, which may still finish its windows
			return binding, nil
		case r.Accepts(spec.Name, spec.Location()):
			binding.Location = r.Location()
			binding.OtherEndpoints = len(r.Endpoints) > 0
			binding.Wait = r.Wait
			return binding, b.update(ctx, r, req)
		default:
			err = b.resolve(ctx, r, req)
			if refusal, ok := errors.AsType[sinkstate.Refusal](err); ok {
				err = &sinkstate.MismatchError{Registered: r, Configured: spec, Remedy: string(refusal)}
			}
		}
		if err != nil {
			return sinkstate.Binding{}, err
		}
	}
	return sinkstate.Binding{}, context.Cause(ctx)
}

// checkRecovery fails if a restore or a forced recovery keeps a sink from running. A sink writes
// nothing to its bucket or to Glue before it has a binding.
func (b *binder) checkRecovery(spec sinkapi.SinkSpec) error {
	recovery := b.broker.state.Recovery()
	return cmp.Or(recovery.CheckConfirmed(), recovery.CheckRegistration(spec))
}

// update keeps the registration of a node's sink current.
func (b *binder) update(ctx context.Context, r sinkstate.Registration, req sinkstate.BindRequest) error {
	// The node registered its settings when it started, but they may have taken effect only now.
	otherTables := r.TableInterval != req.Spec.TableInterval || r.SnapshotAge != req.Spec.SnapshotAge
	otherTimes := r.Wait != req.Spec.Wait || (req.Spec.Iceberg && otherTables)
	if req.Starting && b.isDefault() && otherTimes {
		return b.broker.RegisterSink(ctx, record.DefaultTenant, req.Spec)
	}

	if len(r.Endpoints) < 2 {
		return nil
	}

	// An endpoint may be a copy of the bucket, which falls behind as soon as nobody writes to it. So
	// a node that returns to an unused endpoint has to check it again.
	nodes, err := b.broker.announcements(b.tenant, r)
	used := slices.DeleteFunc(slices.Clone(r.Endpoints), func(endpoint string) bool {
		return !slices.ContainsFunc(nodes, func(a announcement) bool { return a.Endpoint == endpoint })
	})

	switch {
	case err != nil || len(used) == 0:
		return err
	case len(used) == len(r.Endpoints):
		return b.recheckEndpoint(ctx, r, req)
	}
	return b.setEndpoints(ctx, r, used)
}

// endpointRecheckInterval is much less than any allowed lag.
const endpointRecheckInterval = 5 * time.Second

// recheckEndpoint withdraws a node's endpoint if it no longer serves the newest manifest. A fresh copy
// of the bucket passes the first check, but then gets only the windows of the nodes that use it.
func (b *binder) recheckEndpoint(ctx context.Context, r sinkstate.Registration, req sinkstate.BindRequest) error {
	now := b.broker.state.Now()
	if now.Sub(record.Micros(b.recheckedAt.Load())) < endpointRecheckInterval {
		return nil
	}
	b.recheckedAt.Store(int64(now))

	queue, pointer, err := b.newestManifest(r)
	if _, recent := pointer.Recent.First(now); err != nil || !recent { // a lifecycle rule may remove old windows
		return err
	}

	checkCtx, cancel := context.WithTimeout(ctx, req.TTL/3) // the announcement must not expire meanwhile
	defer cancel()
	if served, err := req.Serves(checkCtx, queue, pointer); served || err != nil {
		return nil //nolint:nilerr // The sink's probes report a bucket that fails.
	}

	isOwn := func(endpoint string) bool { return endpoint == req.Spec.Endpoint }
	return b.setEndpoints(ctx, r, slices.DeleteFunc(slices.Clone(r.Endpoints), isOwn))
}

// newestManifest returns the newest commit pointer whose manifest is in the registered lake. K is 0 if
// there is none.
func (b *binder) newestManifest(r sinkstate.Registration) (queue string, p sinkapi.Pointer, err error) {
	return b.broker.newestCommit(b.tenant, r.Name, func(p sinkapi.Pointer) bool {
		return !p.Rewound() && p.Series.Location == r.Location()
	})
}

func (b *binder) setEndpoints(ctx context.Context, r sinkstate.Registration, endpoints []string) error {
	set := func(rs sinkstate.Registrations, _ record.Micros) sinkstate.Registrations {
		return rs.SetEndpoints(r, endpoints)
	}
	return b.broker.changeRegistrations(ctx, b.tenant, set)
}

// announce writes the node's announcement if that has changed, or if a third of its TTL has passed.
func (b *binder) announce(ctx context.Context, req sinkstate.BindRequest) error {
	key := announcementPrefix + record.EscapeName(req.Instance)
	own := announcement{Instance: req.Instance, Name: req.Spec.Name, Location: req.Spec.Location()}
	value, err := sinkapi.MarshalEntry(own)
	if err != nil {
		return err
	}
	stored, err := (&localKV{state: b.broker.state, tenant: b.tenant}).Entries(ctx, []string{key})
	if err != nil || (len(stored) == 1 && slices.Equal(stored[0].Value, value) && stored[0].TTL > req.TTL*2/3) {
		return err
	}
	store := replicatedKV{propose: b.broker.Propose, tenant: b.tenant}
	_, _, err = store.Batch(ctx, []sinkapi.Op{{Kind: sinkapi.OpPut, Key: key, Value: value, TTL: req.TTL}})
	return err
}

// resolve changes a registration so that it accepts a node's settings, or returns a sinkstate.Refusal.
func (b *binder) resolve(ctx context.Context, r sinkstate.Registration, req sinkstate.BindRequest) error {
	spec := req.Spec
	var committed bool
	err := b.broker.state.Read(func(rd *state.Reader) (err error) {
		committed, err = rd.HasCommitted(b.tenant, r.Name)
		return err
	})
	if err != nil {
		return err
	}

	if committed && spec.Name != r.Name {
		return r.RefuseName()
	}

	var reason string
	if committed && spec.Lake == r.Lake {
		if reason, err = b.addEndpoint(ctx, r, req); reason == "" {
			return err
		}
	}

	if committed && spec.Location() == r.Location() {
		return sinkstate.Refusal(reason) + refuseReturn(r)
	}
	if committed && b.isDefault() {
		return sinkstate.Refusef("%scorrect QUEEN_S3_ENDPOINT, QUEEN_S3_BUCKET and QUEEN_S3_PREFIX, and restart "+
			"this node; or, to change the lake, give every node the new settings and run `queen sink move %s`",
			reason, r.Name)
	}

	target, err := b.broker.agreedSettings(b.tenant, r)
	if err != nil {
		return err
	}
	if target.Name != spec.Name || target.Lake != spec.Lake { // this node's own announcement has expired
		return sinkstate.Refusal("the other nodes have other settings: give every node the same settings")
	}
	return b.broker.rebind(ctx, b.tenant, r, spec.Name, spec.Location(), !b.isDefault())
}

// refuseReturn refuses a move to the endpoint at which a lake began, after the lake has continued at
// another endpoint. The commit pointers could not tell the two stores apart.
func refuseReturn(r sinkstate.Registration) sinkstate.Refusal {
	return sinkstate.Refusef("the lake began as %s, but has later windows only at %s: "+
		"use that endpoint, copy the windows back, or use a new prefix",
		r.Location().Describe(), strings.Join(r.KnownEndpoints(), " or "))
}

// addEndpoint registers a node's endpoint as another way to reach the lake, if the endpoint serves the
// newest committed manifest. Otherwise it returns the reason, as the beginning of a remedy.
func (b *binder) addEndpoint(ctx context.Context, r sinkstate.Registration, req sinkstate.BindRequest) (string, error) {
	queue, pointer, err := b.newestManifest(r)
	if err != nil {
		return "", err
	}
	if pointer.K == 0 {
		return "the lake has no manifest yet that would show that both endpoints are one store; ", nil
	}

	switch served, err := req.Serves(ctx, queue, pointer); {
	case err != nil:
		return "", sinkstate.Refusef("check the endpoint and the credentials, because this node cannot read "+
			"the newest manifest: %v", err)
	case !served:
		return fmt.Sprintf("this node's endpoint does not serve the newest manifest, %s; ", pointer.Manifest), nil
	}
	return "", b.setEndpoints(ctx, r, append(slices.Clip(r.KnownEndpoints()), req.Spec.Endpoint))
}

// announcements returns the announcements that have the name or the lake of a registration.
func (b *Broker) announcements(tenant record.TenantID, r sinkstate.Registration) (nodes []announcement, err error) {
	err = b.state.ScanDocuments(tenant, sinkNamespace, announcementPrefix, func(_ *state.Reader, e kv.Entry) error {
		var a announcement
		if json.Unmarshal(e.Value, &a) == nil && (a.Name == r.Name || a.Lake == r.Lake) {
			nodes = append(nodes, a)
		}
		return nil
	})
	return nodes, err
}

// agreedSettings returns the name and the lake that the running nodes have instead of those of a
// registration. It returns a sinkstate.Refusal if the nodes differ, or if a node still mirrors to the
// registered lake. Nodes that run another sink, or none, do not count.
func (b *Broker) agreedSettings(tenant record.TenantID, r sinkstate.Registration) (announcement, error) {
	nodes, err := b.announcements(tenant, r)
	if err != nil {
		return announcement{}, err
	}
	if len(nodes) == 0 {
		return announcement{}, sinkstate.Refusef("no node runs sink %q: start the nodes with the new settings", r.Name)
	}

	var described []string
	agreed := true
	for _, a := range nodes {
		described = append(described, fmt.Sprintf("%s has sink %q with %s", a.Instance, a.Name, a.Describe()))
		agreed = agreed && a.Name == nodes[0].Name && a.Lake == nodes[0].Lake && !r.Accepts(a.Name, a.Location)
	}

	if !agreed {
		return announcement{}, sinkstate.Refusef("the lake and the name change only when all running nodes have "+
			"the new settings (%s): restart each node that has the wrong settings", strings.Join(described, "; "))
	}
	return nodes[0], nil
}

// rebind binds a sink to another name or lake. Unless move is set, the sink must have no commit.
func (b *Broker) rebind(
	ctx context.Context, tenant record.TenantID, r sinkstate.Registration, name string, to sinkapi.Location, move bool,
) error {
	c := command.Rebind{
		Tenant: tenant,
		From:   command.SinkBinding{Name: r.Name, Endpoint: r.Endpoint, Lake: r.Lake},
		To:     command.SinkBinding{Name: name, Endpoint: to.Endpoint, Lake: to.Lake},
		Move:   move,
	}
	if err := refusalOf(b.Propose(ctx, command.KindRebind, c.Append(nil))); err != nil {
		return err
	}
	b.opts.Log.Warn().Stringer("tenant", tenant).Str("sink", name).Str("lake", to.Describe()).
		Str("previous_sink", r.Name).Str("previous_lake", r.Location().Describe()).
		Msg("the sink has a new lake or name")
	return nil
}

// refusalOf returns the error of a command whose result is nil or a sinkstate.Refusal.
func refusalOf(result any, err error) error {
	refusal, _ := result.(error)
	return cmp.Or(err, refusal)
}

// newestCommit returns the commit pointer that a sink has written last, out of those that keep
// accepts. K is 0 if there is none.
func (b *Broker) newestCommit(
	tenant record.TenantID, sink string, keep func(sinkapi.Pointer) bool,
) (queue string, newest sinkapi.Pointer, err error) {
	var version uint64
	err = b.state.ScanPointers(tenant, sink, func(name string, p sinkapi.Pointer, v uint64) error {
		if v > version && keep(p) {
			queue = name
			newest = p
			version = v
		}
		return nil
	})
	return queue, newest, err
}
