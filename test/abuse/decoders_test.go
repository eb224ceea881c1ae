package abuse

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/test/harness"
)

// serveSchemas is a schema registry. It never answers for an id that it lacks.
func serveSchemas(w http.ResponseWriter, r *http.Request) {
	schema, known := map[string][2]string{
		"1": {"AVRO", `{"type":"array","items":{"type":"array","items":"null"}}`},
		"2": {"AVRO", `{"type":"array","items":{"type":"bytes","logicalType":"decimal","precision":150,"scale":2}}`},
		"3": {"PROTOBUF", `syntax = "proto3"; message M { repeated M m = 1; map<int32, M> by_id = 2; }`},
		"4": {"JSON", "{}"},
	}[path.Base(r.URL.Path)]
	if !known {
		<-r.Context().Done()
		return
	}
	_ = json.NewEncoder(w).Encode(map[string]string{"schemaType": schema[0], "schema": schema[1]})
}

func decoderCases() []abuseCase {
	produce := func(note string, records int, id byte, body ...[]byte) abuseCase {
		value := append([]byte{0, 0, 0, 0, id}, bytes.Join(body, nil)...)
		return kafkaCase(note, 1, func(int) *kmsg.ProduceRequest {
			return produceRequest(1, kafkaBatch{records: records, value: value, codec: kgo.ZstdCompression()})
		})
	}
	count := func(n int64) []byte { return binary.AppendVarint(nil, n) }
	end := []byte{0}
	decimal := append(count(62), bytes.Repeat([]byte{0x7f}, 62)...)

	return []abuseCase{
		produce("Avro, endless nulls", maxPushRecords, 1, count(1), count(1<<60)),
		produce("Avro, the largest decoded values", 1000, 1, count(1), count(12_000), end, end),
		produce("Avro, long decimals", 100, 2, count(1000), bytes.Repeat(decimal, 1000), end),
		produce("Protobuf, empty messages", 20, 3, end, bytes.Repeat([]byte{1<<3 | 2, 0}, 190_000)),
		produce("Protobuf, one key of a map", 20, 3, end, bytes.Repeat([]byte{2<<3 | 2, 0}, 190_000)),
		produce("JSON Schema", 8, 4, []byte("["+strings.Repeat("1,\n", 300_000)+"1]")),
		produce("a registry that hangs", maxPushRecords, 9),
	}
}

// startDecoding starts a broker that decodes values with a schema id. Only the default tenant has
// that, so the victim is the same tenant as the attacker.
func startDecoding(t *testing.T) *abuser {
	registry := httptest.NewServer(http.HandlerFunc(serveSchemas))
	t.Cleanup(registry.Close)
	a := startBroker(t, harness.Env{"QUEEN_KAFKA_SCHEMA_REGISTRY_URL": registry.URL, "QUEEN_KAFKA_DECODE_TOPICS": "*"})

	conn := a.kafkaConn(0, abusePatience)
	defer conn.close()
	if err := conn.do(createRequest("topic.", 1)); err != nil {
		t.Fatal(err)
	}
	return a
}
