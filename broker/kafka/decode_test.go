package kafka

import (
	"bytes"
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/kafka/envelope"
	"queen/broker/service"
	"queen/stages/record"
)

// The small budget is enough to convert the value, but not to repair it.
func TestBatchIsSentAgainIfItsRepairLacksMemory(t *testing.T) {
	text := `{"pad":"` + strings.Repeat("x", 1<<20) + `","n":NaN}`
	for _, test := range []struct {
		name      string
		budget    int64
		acks      int16
		code      *kerr.Error
		isDecoded bool
	}{
		{name: "enough memory", budget: 64 << 20, acks: -1, isDecoded: true},
		{name: "no memory", budget: 8 << 20, acks: -1, code: retryLater},
		{name: "no memory, and no retry", budget: 8 << 20, acks: 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			svc, err := service.New(service.Options{
				Broker:     struct{ service.Broker }{}, // nothing is stored
				MaxBody:    4 << 20,
				BodyMemory: test.budget,
				Now:        time.Now,
				Rand:       rand.Reader,
			})
			if err != nil {
				t.Fatal(err)
			}
			begin := func() *service.Call {
				client := service.Client{Principal: service.Principal{Tenant: record.DefaultTenant}, Operator: true}
				call, err := svc.Begin(t.Context(), client, service.Request{Stateless: true})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(call.End)
				return call
			}
			if err := begin().Reserve(1 << 20); err != nil { // a request that is alone always fits
				t.Fatal(err)
			}

			b := new(batch)
			p := &produceRequest{request: &request{call: begin()}, acks: test.acks, batches: []*batch{b}}
			if err := p.addRecord(b, 0, &envelope.Message{Value: []byte(text)}); err != nil {
				t.Fatal(err)
			}
			b.records.Data = p.data
			c := &conn{server: NewServer(Options{Service: svc, Now: time.Now})}
			c.addDecodedValues(p)

			isDecoded := bytes.HasSuffix(b.records.Data, []byte(`"n":null}}`))
			if b.code != test.code || isDecoded != test.isDecoded || (b.decoding.unrepaired == nil) != isDecoded {
				t.Errorf("code %v, decoded %t, %v", b.code, isDecoded, b.decoding.unrepaired)
			}

			// Earlier builds, which repaired nothing, have stored this hash.
			if b.hash != xxhash.Sum64String(`,"text":"`+strings.ReplaceAll(text, `"`, `\"`)+`"}`) {
				t.Error("the hash is not that of the producer's record")
			}
		})
	}
}
