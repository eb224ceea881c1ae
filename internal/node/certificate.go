package node

import (
	"fmt"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"queen/internal/base/logline"
	"queen/internal/base/tlsfiles"
	"queen/internal/config"
)

// openClientTLS loads the certificate of the client, proxy and Kafka ports. It returns nil if TLS is off.
func openClientTLS(c config.Config, now func() time.Time, log zerolog.Logger) (*tlsfiles.Reloader, error) {
	if c.Security.TLSCert == "" {
		return nil, nil
	}
	r, err := tlsfiles.Open(tlsfiles.Options{Cert: c.Security.TLSCert, Key: c.Security.TLSKey, Now: now, Log: log})
	if err != nil {
		return nil, fmt.Errorf("load QUEEN_TLS_CERT and QUEEN_TLS_KEY: %w", err)
	}
	return r, nil
}

// openRaftTLS is openClientTLS for the connections between nodes.
func openRaftTLS(c config.Config, now func() time.Time, log zerolog.Logger) (*tlsfiles.Reloader, error) {
	if c.Cluster == nil || c.Cluster.TLS.Cert == "" {
		return nil, nil
	}
	files := c.Cluster.TLS
	host, _, _ := net.SplitHostPort(c.Cluster.Self.Raft) // "" if QUEEN_RAFT_PEERS does not list this node
	r, err := tlsfiles.Open(tlsfiles.Options{
		Cert: files.Cert, Key: files.Key, CA: files.CA, Host: host, Now: now, Log: log,
	})
	if err != nil {
		return nil, fmt.Errorf("load raft TLS files (QUEEN_RAFT_TLS_*): %w", err)
	}
	return r, nil
}

// openCertificates loads the certificates of all ports, and keeps them current until the node stops.
func (n *Node) openCertificates() error {
	log := logline.Named(n.opts.Log, "tls")
	client, err := openClientTLS(n.opts.Config, n.opts.Now, log)
	if err != nil {
		return err
	}
	if client != nil {
		n.watchCertificate("client", client)
		n.tls = client.Server()
		n.tls.NextProtos = []string{"http/1.1"}
	}

	raft, err := openRaftTLS(n.opts.Config, n.opts.Now, log)
	if raft != nil {
		n.watchCertificate("raft", raft)
		n.raftTLS = raft.Mutual
	}
	return err
}

// watchCertificate reloads the files of a port, and reports them in the status and the metrics.
func (n *Node) watchCertificate(port string, r *tlsfiles.Reloader) {
	n.certificates = append(n.certificates, r)
	n.serving.Go(func() { r.Run(n.stopping) })

	register := func(name, help string, value func() float64) {
		opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"port": port}}
		n.portMetrics.MustRegister(prometheus.NewGaugeFunc(opts, value))
	}

	register("queen_tls_expiry_timestamp_seconds",
		"Unix time at which the port's certificate expires; for raft, the one on the path to its CA that has to be "+
			"renewed first. The port is raft, or client, which includes the proxy and Kafka ports.",
		func() float64 { return float64(r.Status().NotAfter.Unix()) })
	register("queen_tls_expiring",
		"1 if the port's certificate has expired or expires within two weeks. "+
			"For a lifetime of up to a week, only its last quarter counts.",
		func() float64 { return gaugeOf(r.Status().Expiring) })
	register("queen_tls_not_yet_valid",
		"1 if the port's certificate is not valid yet on the node's clock.",
		func() float64 { return gaugeOf(r.Status().NotYetValid) })
	register("queen_tls_reload_failing",
		"1 if the port's TLS files are unusable, so that the previous ones stay in use until a restart.",
		func() float64 { return gaugeOf(r.Status().ReloadError != "") })
}

func gaugeOf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
