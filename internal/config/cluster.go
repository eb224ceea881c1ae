package config

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"queen/internal/base/secret"
)

// defaultRaftPort is used if no setting specifies the raft port.
const defaultRaftPort = "7400"

// ensureCluster returns c.Cluster, allocating it if necessary.
func (c *Config) ensureCluster() *Cluster {
	if c.Cluster == nil {
		c.Cluster = &Cluster{}
	}
	return c.Cluster
}

func parsePeers(_ *Setting, c *Config, _ environment, v string) error {
	cluster := c.ensureCluster()
	for _, item := range strings.Split(v, ",") {
		item = strings.TrimSpace(item)
		if item == "" {
			continue
		}

		p, err := parsePeer(item)
		if err != nil {
			return fmt.Errorf("QUEEN_RAFT_PEERS: %w", err)
		}
		for _, other := range cluster.Peers {
			switch {
			case other.ID == p.ID:
				return fmt.Errorf("QUEEN_RAFT_PEERS names node %d twice", p.ID)
			case other.Raft == p.Raft:
				return fmt.Errorf("QUEEN_RAFT_PEERS gives nodes %d and %d the same raft address %s",
					other.ID, p.ID, p.Raft)
			}
		}

		cluster.Peers = append(cluster.Peers, p)
		if p.ID == c.NodeID {
			cluster.Self = p
		}
	}

	if len(cluster.Peers) == 0 { // without peers, each node would bootstrap its own cluster
		return fmt.Errorf("QUEEN_RAFT_PEERS=%s names no node", oneLine(v))
	}
	return nil
}

func parsePeer(text string) (p Peer, err error) {
	id, rest, ok := strings.Cut(text, "=")
	raft, http, ok2 := strings.Cut(rest, "/")
	if !ok || !ok2 {
		return p, fmt.Errorf("%q is not id=host:raftport/host:httpport", text)
	}
	if p.ID, err = strconv.Atoi(strings.TrimSpace(id)); err != nil || p.ID < 1 {
		return p, fmt.Errorf("%q: %q is not a valid node ID: use a positive integer", text, id)
	}

	raft = strings.TrimSpace(raft)
	http = strings.TrimSpace(http)
	if !isHostPort(raft) {
		return p, fmt.Errorf("%q: the raft address %q is not host:port", text, raft)
	}
	if !isHostPort(http) {
		return p, fmt.Errorf("%q: the HTTP address %q is not host:port", text, http)
	}

	p.Raft = raft
	p.HTTP = http
	return p, nil
}

func isHostPort(v string) bool {
	host, port, err := net.SplitHostPort(v)
	n, err2 := strconv.ParseUint(port, 10, 16)
	return err == nil && err2 == nil && host != "" && !strings.Contains(host, " ") && n > 0
}

// isListenAddress is like isHostPort, but allows an empty host and port 0.
func isListenAddress(v string) bool {
	_, port, err := net.SplitHostPort(v)
	_, err2 := strconv.ParseUint(port, 10, 16)
	return err == nil && err2 == nil
}

func parseJoin(s *Setting, c *Config, _ environment, v string) error {
	join, err := s.parseBool(v)
	if join {
		c.ensureCluster().Join = true
	}
	return err
}

// parseForceRecover takes a node ID and not a boolean, so that only one node recovers even if all
// of them share their settings.
func parseForceRecover(_ *Setting, c *Config, _ environment, v string) (err error) {
	if c.ForceRecover, err = strconv.Atoi(v); err != nil || c.ForceRecover < 1 {
		return fmt.Errorf("QUEEN_RAFT_FORCE_RECOVER=%s is not a node ID: set it to the QUEEN_RAFT_NODE_ID of the "+
			"surviving node, or unset it", oneLine(v))
	}
	return nil
}

// parseConfirmedDate parses the confirmation of a large clock jump. The setting is a date and not a
// boolean, so that it cannot confirm a later jump if it stays in the environment.
func parseConfirmedDate(_ *Setting, c *Config, _ environment, v string) (err error) {
	if c.ConfirmedDate, err = time.Parse(time.DateOnly, v); err != nil {
		return fmt.Errorf("QUEEN_CONFIRM_CLOCK_DATE=%s is not a date: set it to today's date in UTC, as YYYY-MM-DD, "+
			"or unset it", oneLine(v))
	}
	return nil
}

func parseListen(s *Setting, c *Config, _ environment, v string) error {
	cluster := c.ensureCluster()
	if !isListenAddress(v) {
		return fmt.Errorf("%s=%s is not host:port, such as 0.0.0.0:7400. %s", s.Env, oneLine(v), s.explain())
	}
	cluster.Listen = v
	return nil
}

func parseToken(_ *Setting, c *Config, _ environment, v string) error {
	c.ensureCluster().Token = secret.String(v)
	return nil
}

// validate returns an error if some of the three files are set and others are not.
func (t TLS) validate() error {
	var missing []string
	for _, f := range []struct{ env, file string }{
		{env: "QUEEN_RAFT_TLS_CERT", file: t.Cert},
		{env: "QUEEN_RAFT_TLS_KEY", file: t.Key},
		{env: "QUEEN_RAFT_TLS_CA", file: t.CA},
	} {
		if f.file == "" {
			missing = append(missing, f.env)
		}
	}

	if n := len(missing); n == 0 || n == 3 {
		return nil
	}
	return fmt.Errorf("QUEEN_RAFT_TLS_CERT, QUEEN_RAFT_TLS_KEY and QUEEN_RAFT_TLS_CA must be set together; missing: %s",
		strings.Join(missing, ", "))
}

// checkCluster validates the cluster settings together and fills in derived defaults.
func (l *loader) checkCluster() {
	cluster := l.c.Cluster
	if cluster == nil {
		return
	}

	l.rule(cluster.TLS.validate(), "QUEEN_RAFT_TLS_CERT", "QUEEN_RAFT_TLS_KEY", "QUEEN_RAFT_TLS_CA")
	// A token or a certificate by itself does not enable cluster mode.
	if l.env["QUEEN_RAFT_PEERS"] == "" && l.env["QUEEN_RAFT_LISTEN"] == "" && !cluster.Join {
		l.c.Cluster = nil
		return
	}

	if len(cluster.Peers) > 0 && cluster.Self.ID == 0 && !cluster.Join {
		l.rule(fmt.Errorf("QUEEN_RAFT_PEERS does not name this node, which is node %d (QUEEN_RAFT_NODE_ID)",
			l.c.NodeID), "QUEEN_RAFT_PEERS", "QUEEN_RAFT_NODE_ID", "QUEEN_RAFT_JOIN")
	}
	if cluster.Token == "" {
		l.reject("QUEEN_RAFT_TOKEN", settingNamed("QUEEN_RAFT_TOKEN").missing())
	}

	if cluster.Listen == "" {
		port := defaultRaftPort
		if _, selfPort, err := net.SplitHostPort(cluster.Self.Raft); err == nil {
			port = selfPort
		}
		cluster.Listen = net.JoinHostPort("0.0.0.0", port)
	}
}
