package config

import (
	"fmt"
	"net"
	"strconv"
	"strings"
)

// Kafka holds the settings of the Kafka listener (docs/kafka.md).
type Kafka struct {
	Port       int    // QUEEN_KAFKA_PORT; 0 = the system picks a free one
	Bind       string // QUEEN_KAFKA_BIND_ADDR; empty = Config.Bind
	Advertised string // QUEEN_KAFKA_ADVERTISED_ADDR, as host:port; may be empty
}

func kafkaSettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_KAFKA_PORT", Scope: Broker, Kind: Number, DefaultDoc: "off", Max: 65535, Unit: 1,
			Purpose: "the port for Kafka clients; 9092 is usual, and 0 lets the system pick a free one " +
				"(see `queen docs kafka`)",
			parse: parseKafkaPort,
		},
		{
			Env: "QUEEN_KAFKA_BIND_ADDR", Scope: Broker, DefaultDoc: "the address of the HTTP API",
			Purpose: "the address that the Kafka listener listens on",
			parse:   parseKafkaBind,
		},
		{
			Env: "QUEEN_KAFKA_ADVERTISED_ADDR", Scope: Broker,
			DefaultDoc: "the address that the client connected to; in a cluster, the host of the node's HTTP address",
			Purpose:    "the host:port at which Kafka clients reach this node",
			parse:      parseKafkaAdvertised,
		},
	}
}

func parseKafkaPort(s *Setting, c *Config, _ environment, v string) error {
	if v == "" || isKubernetesVar(s.Env, v) { // Kubernetes sets the variable for a Service named queen-kafka
		return nil
	}
	c.Kafka = &Kafka{}
	return s.store(&c.Kafka.Port, v)
}

func parseKafkaBind(s *Setting, c *Config, _ environment, v string) error {
	if c.Kafka == nil {
		return nil
	}
	return s.storeBind(&c.Kafka.Bind, v)
}

func parseKafkaAdvertised(s *Setting, c *Config, _ environment, v string) error {
	if c.Kafka == nil || v == "" {
		return nil
	}
	host, port, err := net.SplitHostPort(v)
	number, portErr := strconv.ParseUint(port, 10, 16)
	ip := net.ParseIP(host)
	isHost := host != "" && !ip.IsUnspecified() && (ip != nil || strings.Trim(host, nameChars) == "")
	if err != nil || portErr != nil || number == 0 || !isHost {
		return fmt.Errorf("%s=%s is not an address that a client can connect to, such as queen-1:9092. %s",
			s.Env, oneLine(hidePassword(v)), s.explain())
	}
	c.Kafka.Advertised = v
	return nil
}
