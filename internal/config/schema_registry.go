package config

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"queen/internal/base/secret"
	"queen/internal/sinkstate"
)

// SchemaRegistry holds the settings with which the Kafka listener decodes values (docs/kafka.md).
type SchemaRegistry struct {
	URL      string        // QUEEN_KAFKA_SCHEMA_REGISTRY_URL; empty = no value is decoded
	User     string        // QUEEN_KAFKA_SCHEMA_REGISTRY_USER
	Password secret.String // QUEEN_KAFKA_SCHEMA_REGISTRY_PASSWORD
	Topics   []string      // QUEEN_KAFKA_DECODE_TOPICS, as selectors (sinkstate.Selects)
}

// Selects reports whether the values of a topic are decoded.
func (r SchemaRegistry) Selects(topic string) bool {
	return sinkstate.HowSelected(r.Topics, topic) != sinkstate.NotSelected
}

const (
	registryURL      = "QUEEN_KAFKA_SCHEMA_REGISTRY_URL"
	registryUser     = "QUEEN_KAFKA_SCHEMA_REGISTRY_USER"
	registryPassword = "QUEEN_KAFKA_SCHEMA_REGISTRY_PASSWORD"
	decodeTopics     = "QUEEN_KAFKA_DECODE_TOPICS"
)

func schemaRegistrySettings() []Setting {
	return []Setting{
		{
			Env: registryURL, Scope: Broker, Shared: true,
			Purpose: "the address of a schema registry with Confluent's API, such as http://registry:8081; " +
				"values with a schema id are then decoded to JSON for queries (see `queen docs kafka`)",
			parse:     parseRegistryURL,
			effective: func(c *Config) any { return &c.SchemaRegistry.URL },
		},
		{
			Env: registryUser, Scope: Broker,
			Purpose: "the user name or API key for the schema registry",
			field:   func(c *Config) any { return &c.SchemaRegistry.User },
		},
		{
			Env: registryPassword, Scope: Broker, FromFile: true,
			Purpose: "the password or API secret for the schema registry",
			field:   func(c *Config) any { return &c.SchemaRegistry.Password },
		},
		{
			Env: decodeTopics, Scope: Broker, Shared: true,
			Purpose: "the list of topics whose values are decoded with the schema registry, such as " +
				"`orders,shop.*`, or `*` for all topics; the list may have exclusions such as `!shop.debug`",
			parse:     parseDecodeTopics,
			effective: func(c *Config) any { return &c.SchemaRegistry.Topics },
		},
	}
}

func parseRegistryURL(s *Setting, c *Config, _ environment, v string) error {
	if v == "" {
		return nil
	}

	u, err := url.Parse(v)
	var flaw string
	switch {
	case strings.Contains(v, "@"):
		flaw = "carries credentials: they go into " + registryUser + " and " + registryPassword
	case strings.Contains(v, ","):
		flaw = "has several addresses: name one, such as that of a load balancer"
	case err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "":
		flaw = "is not an address that starts with http:// or https://"
	case strings.ContainsAny(v, "?#"):
		flaw = "carries a query: only a host, a port and a path belong here"
	default:
		c.SchemaRegistry.URL = strings.TrimRight(u.String(), "/")
		return nil
	}
	return fmt.Errorf("%s=%s %s. %s", s.Env, oneLine(hidePassword(v)), flaw, s.explain())
}

func parseDecodeTopics(s *Setting, c *Config, _ environment, v string) error {
	entries := splitList(v)
	err := sinkstate.CheckNoRegexp(entries)
	var names, patterns []string
	if err == nil {
		names, patterns, err = sinkstate.ParseSelectors(entries)
	}
	if err != nil {
		return fmt.Errorf("%s=%s %w", s.Env, oneLine(v), err)
	}
	c.SchemaRegistry.Topics = slices.Concat(names, patterns)
	return nil
}

// checkSchemaRegistry validates the settings of the schema registry together.
func (l *loader) checkSchemaRegistry() {
	r := l.c.SchemaRegistry
	hasPassword := r.Password.Reveal() != ""
	switch {
	case r.URL != "" && len(r.Topics) == 0:
		l.rule(errors.New(registryURL+" is set but "+decodeTopics+" is not: set it to the topics whose values "+
			"have a schema id, or to `*`"), registryURL, decodeTopics)
	case r.URL == "" && len(r.Topics) > 0:
		l.rule(errors.New(decodeTopics+" is set but "+registryURL+" is not: set it to the address of the schema "+
			"registry"), decodeTopics, registryURL)
	case strings.Contains(r.User, ":"): // Confluent's clients take KEY:SECRET as one setting
		l.rule(errors.New(registryUser+" has a colon: move what follows it to "+registryPassword), registryUser)
	case r.URL != "" && (r.User != "") != hasPassword:
		l.rule(errors.New("only one of "+registryUser+" and "+registryPassword+" is set: set both, or neither"),
			registryUser, registryPassword)
	}
}
