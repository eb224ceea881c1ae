package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestKafkaSettings(t *testing.T) {
	for env, want := range map[string]*Kafka{
		"":                                     nil,
		"QUEEN_KAFKA_BIND_ADDR=::":             nil,
		"QUEEN_KAFKA_PORT=tcp://10.0.0.2:9092": nil, // set by Kubernetes
		"QUEEN_KAFKA_PORT=0":                   {},

		"QUEEN_KAFKA_PORT=9092 QUEEN_KAFKA_BIND_ADDR=::":              {Port: 9092, Bind: "::"},
		"QUEEN_KAFKA_PORT=9092 QUEEN_KAFKA_ADVERTISED_ADDR=queen-1:9": {Port: 9092, Advertised: "queen-1:9"},
		"QUEEN_KAFKA_PORT=9092 QUEEN_KAFKA_ADVERTISED_ADDR=[::1]:9":   {Port: 9092, Advertised: "[::1]:9"},
	} {
		c, err := FromEnv(strings.Fields(env))
		if err != nil || !cmp.Equal(c.Kafka, want) {
			t.Errorf("%s: got %+v, %v", env, c.Kafka, err)
		}
	}
}

func TestInvalidKafkaSettingsAreRejected(t *testing.T) {
	for name, values := range map[string][]string{
		"QUEEN_KAFKA_PORT": {"-1", "65536", "on"},
		"QUEEN_KAFKA_ADVERTISED_ADDR": {
			"queen-1", ":9092", "queen-1:0", "queen-1:65536", "0.0.0.0:9092", "[::]:9092", "PLAINTEXT://queen-1:9092",
			"a:9092,b:9092",
		},
	} {
		for _, value := range values {
			_, err := FromEnv([]string{name + "=" + value, "QUEEN_KAFKA_PORT=9092"})
			if !strings.Contains(fmt.Sprint(err), name) {
				t.Errorf("%s=%s: got %v", name, value, err)
			}
		}
	}
}

func TestSchemaRegistrySettings(t *testing.T) {
	const url, topics = "QUEEN_KAFKA_SCHEMA_REGISTRY_URL=", "QUEEN_KAFKA_DECODE_TOPICS="
	c, err := FromEnv([]string{"QUEEN_KAFKA_PORT=9092", url + "HTTPS://r/v6/", topics + "a, shop.*, !shop.debug"})
	r := c.SchemaRegistry
	if err != nil || r.URL != "https://r/v6" || !r.Selects("a") || !r.Selects("shop.x") || r.Selects("shop.debug") {
		t.Errorf("got %+v, %v", r, err)
	}

	for want, env := range map[string][]string{
		"carries credentials":        {url + "http://ada:hunter2@r", topics + "*"},
		"starts with http://":        {url + "registry:8081", topics + "*"},
		"several addresses":          {url + "http://a,http://b", topics + "*"},
		"DECODE_TOPICS is not":       {url + "http://r"},
		"SCHEMA_REGISTRY_URL is not": {topics + "*"},
		"only wildcard":              {url + "http://r", topics + "(a|b)*"},
		"set both":                   {url + "http://r", topics + "*", "QUEEN_KAFKA_SCHEMA_REGISTRY_PASSWORD=hunter2"},
	} {
		_, err := FromEnv(env)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: got %v, want %q", env, err, want)
		}
	}
}
