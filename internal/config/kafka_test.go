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
