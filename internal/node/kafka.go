package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"queen/broker/command"
	"queen/broker/kafka"
	"queen/broker/kafka/schemaregistry"
	"queen/broker/service"
	"queen/broker/state"
	"queen/broker/state/kv"
	"queen/internal/base/logline"
	"queen/internal/config"
	"queen/internal/proxy"
	"queen/stages/record"
)

// serveKafka starts to serve the Kafka port. verify is nil unless JWT authentication is on.
func (n *Node) serveKafka(svc *service.Service, verify func(token string) (service.Principal, error)) {
	p := n.kafka
	server := kafka.NewServer(kafka.Options{
		Service:    svc,
		Ready:      n.ready,
		MaxBody:    int(n.opts.Config.MaxBody),
		Login:      n.newKafkaLogin(verify),
		Failures:   n.newAuthGuard("kafka", p.listener.limit),
		Schemas:    n.schemas,
		Cluster:    n.kafkaCluster,
		Track:      trackKafkaConn,
		LeaderTerm: n.broker.Node().LeaderTerm,
		Now:        n.opts.Now,
		Log:        logline.Named(n.opts.Log, "kafka"),

		PartialFetch: n.monitor.NotePartialFetch,
		RefusedFetch: n.monitor.NoteRefusedFetch,
		Refused:      n.newRefusalCounter(),
	})
	p.server = server
	p.listener.evictsNewFirst = true
	if p.tls != nil {
		p.tls = p.tls.Clone()
		p.tls.NextProtos = nil
	}
	server.Start(p.secured())
}

// newRefusalCounter returns kafka.Options.Refused, and registers its metric.
func (n *Node) newRefusalCounter() func(code string) {
	refused := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "queen_kafka_produce_refused_total",
		Help: "Batches of Kafka producers that this node has refused, by Kafka's error code. Each retry counts. " +
			"CONNECTION_CLOSED counts whole requests that were malformed, too large, or over a rate or memory limit.",
	}, []string{"code"})
	for _, code := range kafka.RefusalCodes() {
		refused.WithLabelValues(code) // Prometheus sees no increase in the first sample of a series
	}
	n.portMetrics.MustRegister(refused)
	return func(code string) { refused.WithLabelValues(code).Inc() }
}

func newSchemaRegistry(c config.SchemaRegistry, now func() time.Time) (*schemaregistry.Registry, error) {
	return schemaregistry.New(schemaregistry.Options{
		URL: c.URL, User: c.User, Password: c.Password, Selects: c.Selects, Now: now,
	})
}

// openSchemaRegistry sets n.schemas if the settings name a registry, and registers its metrics.
func (n *Node) openSchemaRegistry() (err error) {
	c := n.opts.Config.SchemaRegistry
	if c.URL == "" {
		return nil
	}
	if n.schemas, err = newSchemaRegistry(c, n.opts.Now); err != nil {
		return err
	}

	n.portMetrics.MustRegister(
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "queen_kafka_values_decoded_total",
			Help: "Kafka values with a schema id that this node has stored with a decoded value.",
		}, func() float64 { return float64(n.schemas.Counts().Decoded) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "queen_kafka_values_undecoded_total",
			Help: "Kafka values with a schema id that this node has stored without a decoded value.",
		}, func() float64 { return float64(n.schemas.Counts().Undecoded) }))
	return nil
}

// newKafkaLogin returns kafka.Options.Login. With the proxy, tenants can reach the Kafka port, so a
// password is required even if JWT authentication is off.
func (n *Node) newKafkaLogin(verify func(string) (service.Principal, error)) func(string) (*kafka.Session, error) {
	if verify == nil && n.controlPlane == nil {
		return nil
	}

	withKey := func(string) (*kafka.Session, error) { return nil, proxy.ErrNoKey }
	if n.controlPlane != nil {
		withKey = proxy.NewLogin(n.controlPlane, n.kafka.listener.limit*3/4)
	}

	return func(password string) (*kafka.Session, error) {
		session, err := withKey(password)
		if verify == nil || !errors.Is(err, proxy.ErrNoKey) {
			return session, err
		}

		principal, err := verify(password)
		if errors.Is(err, service.ErrNoKeys) {
			return nil, fmt.Errorf("%w: %w", kafka.ErrBusy, err)
		}
		if err != nil {
			return nil, err
		}

		renew := func() (_ service.Principal, err error) {
			if !n.opts.Now().Before(principal.VerifyAt) {
				principal, err = verify(password)
			}
			return principal, err
		}
		return &kafka.Session{Principal: principal, Operator: true, Renew: renew}, nil
	}
}

// kafkaConn implements kafka.Tracker.
type kafkaConn struct{ *clientConn }

func trackKafkaConn(socket net.Conn, closed func()) kafka.Tracker {
	c := clientConnOf(socket)
	c.onClose.Store(&closed)
	return kafkaConn{clientConn: c}
}

func (c kafkaConn) Waiting() { c.setPhase(phaseWaiting) }

func (c kafkaConn) Receiving() {
	c.setPhase(phaseReceiving)
	c.renewReadDeadline()
}

func (c kafkaConn) Handling() {
	c.setPhase(phaseHandling)
	_ = c.SetReadDeadline(time.Time{}) // if this fails, so does the next read
}

func (c kafkaConn) Idle() (keep bool) {
	c.setPhase(phaseIdle)
	return !c.listener.waiting.Load()
}

// kafkaNamespace is the KV namespace of record.ProxyTenant in which each member of a cluster
// stores the address of its Kafka listener, under its node ID.
const kafkaNamespace = "kafka"

// kafkaAddress returns the address that Kafka clients are given for this node, or "" if the
// listener is off. client is the connection of the client that asks, and may be nil in a cluster.
func (n *Node) kafkaAddress(client net.Conn) string {
	c := n.opts.Config
	switch {
	case c.Kafka == nil:
		return ""
	case c.Kafka.Advertised != "":
		return c.Kafka.Advertised
	}

	var host string
	if c.Cluster != nil {
		host, _, _ = net.SplitHostPort(c.Cluster.Self.HTTP) // validated with the settings
	} else {
		host = client.LocalAddr().(*net.TCPAddr).IP.String()
		secure, ok := client.(*tls.Conn)
		if ok { // the certificate is for the name that the client has used
			host = cmp.Or(secure.ConnectionState().ServerName, host)
		}
	}
	return net.JoinHostPort(host, strconv.Itoa(n.kafka.addr().Port))
}

// storedKafkaAddress returns the address that a member has stored, or "".
func storedKafkaAddress(r *state.Reader, member string) (address string, err error) {
	entry, found, err := r.Document(record.ProxyTenant, kafkaNamespace, member)
	if found {
		err = json.Unmarshal(entry.Value, &address)
	}
	return address, err
}

// announceKafka tells the other members the address of this node's Kafka listener, or that the
// listener is now off. It proposes nothing if they already know.
func (n *Node) announceKafka(ctx context.Context) error {
	if n.opts.Config.Cluster == nil {
		return nil
	}

	op := kv.Op{Kind: kv.Delete, NS: kafkaNamespace, Key: strconv.Itoa(n.opts.Config.NodeID)}
	var stored string
	err := n.broker.State().Read(func(r *state.Reader) (err error) {
		stored, err = storedKafkaAddress(r, op.Key)
		return err
	})
	address := n.kafkaAddress(nil)
	if err != nil || address == stored {
		return err
	}

	if address != "" {
		op.Kind = kv.Put
		op.Forever = true
		if op.Value, err = json.Marshal(address); err != nil {
			return err
		}
	}

	batch := command.KV{Tenant: record.ProxyTenant, Ops: []kv.Op{op}}
	_, err = n.broker.Propose(ctx, command.KindKV, batch.Append(nil))
	return err
}

// kafkaCluster implements kafka.Options.Cluster. Clients are sent to the raft leader, which saves
// forwarding their records. If the leader has no Kafka listener, this node takes its place.
func (n *Node) kafkaCluster(client net.Conn) (cluster kafka.Cluster, err error) {
	self := kafkaNode(n.opts.Config.NodeID, n.kafkaAddress(client))
	leader := n.broker.Status().Leader
	cluster.Nodes = []kafka.Node{self}
	cluster.Self = self.ID
	if leader != "" {
		cluster.Leader = self
	}

	members := n.broker.Node().Members()
	err = n.broker.State().Read(func(r *state.Reader) error {
		cluster.ID = uuid.UUID(r.ClusterID()).String()
		for _, server := range members {
			member := string(server.ID)
			id, idErr := strconv.Atoi(member)
			address, err := storedKafkaAddress(r, member)
			if err := cmp.Or(idErr, err); err != nil {
				return err
			}

			cluster.Members = append(cluster.Members, int32(id))
			if address == "" || int32(id) == self.ID {
				continue
			}
			cluster.Nodes = append(cluster.Nodes, kafkaNode(id, address))
			if member == leader {
				cluster.Leader = kafkaNode(id, address)
			}
		}
		return nil
	})

	if strconv.Itoa(int(cluster.Leader.ID)) == leader {
		cluster.Coordinator = cluster.Leader
	}
	slices.SortFunc(cluster.Nodes, func(a, b kafka.Node) int { return cmp.Compare(a.ID, b.ID) })
	return cluster, err
}

// kafkaNode splits a result of kafkaAddress, which is always valid.
func kafkaNode(id int, address string) kafka.Node {
	host, port, _ := net.SplitHostPort(address)
	number, _ := strconv.Atoi(port)
	return kafka.Node{ID: int32(id), Host: host, Port: int32(number)}
}

// logKafka logs where the Kafka listener listens, and how it is protected.
func (n *Node) logKafka() {
	if n.kafka == nil {
		return
	}
	log := logline.Named(n.opts.Log, "queen")
	sasl := n.opts.Config.Security.JWT.Enabled || n.controlPlane != nil
	log.Info().Stringer("listen", n.kafka.addr()).Bool("sasl", sasl).Bool("tls", n.kafka.tls != nil).
		Msg("the Kafka listener is on")
	if !sasl && !n.kafka.isLoopback() {
		log.Warn().Stringer("listen", n.kafka.addr()).
			Msg("the Kafka port is reachable from other machines without authentication: " +
				"set JWT_ENABLED=true, or QUEEN_KAFKA_BIND_ADDR=127.0.0.1 to accept local clients only")
	}
}

// KafkaAddr returns the address of the Kafka listener, which must be on.
func (n *Node) KafkaAddr() net.Addr { return n.kafka.addr() }
