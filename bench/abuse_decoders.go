package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/internal/cli/bench"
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
		produce("Avro, the largest copies", 1000, 1, count(1), count(12_000), end, end),
		produce("Avro, long decimals", 100, 2, count(1000), bytes.Repeat(decimal, 1000), end),
		produce("Protobuf, empty messages", 20, 3, end, bytes.Repeat([]byte{1<<3 | 2, 0}, 190_000)),
		produce("Protobuf, one key of a map", 20, 3, end, bytes.Repeat([]byte{2<<3 | 2, 0}, 190_000)),
		produce("JSON Schema", 8, 4, []byte("["+strings.Repeat("1,\n", 300_000)+"1]")),
		produce("a registry that hangs", maxPushRecords, 9),
	}
}

// abuseDecoders attacks the decoding of values with a schema id. Only the default tenant has that, so these
// cases get a broker without the proxy, on which the victim is the same tenant as the attacker.
func (b *suite) abuseDecoders(ctx context.Context, bin bench.Build, largestPushMs float64) ([]row, error) {
	registry := httptest.NewServer(http.HandlerFunc(serveSchemas))
	defer registry.Close()
	dir, err := os.MkdirTemp(b.Work, "decoders-")
	if err != nil {
		return nil, err
	}
	addresses, err := freeAddresses(1)
	if err != nil {
		return nil, err
	}
	a := &abuser{kafkaAddr: addresses[0]}
	env := bench.Settings{
		"QUEEN_BODY_MEMORY_MB":            abuseSettings["QUEEN_BODY_MEMORY_MB"],
		"QUEEN_KAFKA_SCHEMA_REGISTRY_URL": registry.URL,
		"QUEEN_KAFKA_DECODE_TOPICS":       "*",
	}
	_, env["QUEEN_KAFKA_PORT"], _ = strings.Cut(a.kafkaAddr, ":")
	if a.Process, err = bench.Start(ctx, bin, dir, env); err != nil {
		return nil, err
	}
	defer a.Kill()
	a.proxyURL = a.URL
	a.headers = []http.Header{{}, {}}
	conn := a.kafkaConn(0, abusePatience)
	defer conn.close()
	if err := conn.do(createRequest("topic.", 1)); err != nil {
		return nil, err
	}
	return b.attackAll(ctx, a, decoderCases(), largestPushMs)
}
