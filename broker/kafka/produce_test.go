package kafka

import (
	"fmt"
	"strings"
	"testing"

	"queen/broker/kafka/envelope"
	"queen/broker/service"
)

// BenchmarkAddRecord converts values on both sides of the sizes at which the conversion changes its
// method. The bytes per second should not depend on the size.
func BenchmarkAddRecord(b *testing.B) {
	for _, kind := range []struct{ name, unit string }{
		{name: "json", unit: `{"sku":"A-1042","name":"blue widget","quantity":3,"price":19.99},`},
		{name: "text", unit: "level=info msg=\"the order was shipped\" order=1042\n"},
		{name: "binary", unit: "\x00\x01\xfe binary"},
	} {
		for _, size := range []int{3800, 4400, 44_000} {
			b.Run(fmt.Sprint(kind.name, "/", size), func(b *testing.B) {
				m := &envelope.Message{Value: []byte("[" + strings.Repeat(kind.unit, size/len(kind.unit)) + "1]")}
				p := &produceRequest{request: &request{call: new(service.Call)}, data: make([]byte, 0, 8*size)}
				var converted batch
				converted.header.ProducerID = -1

				b.SetBytes(int64(len(m.Value)))
				for b.Loop() {
					p.data = p.data[:0]
					converted.records.Records = converted.records.Records[:0]
					if err := p.addRecord(&converted, 0, m); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
