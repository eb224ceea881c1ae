package push

import (
	"bytes"
	"encoding/json"
	"testing"

	"queen/internal/base/jsonlines"
)

// FuzzRecord checks that encoding/json finds the same partition, ID and payload bytes in every accepted line.
func FuzzRecord(f *testing.F) {
	for _, input := range []string{
		`{"partition":"p","offset":7,"transactionId":"t","ts":"2026-01-12T10:00:00Z","payload":{"a": 1.50}}`,
		`[{"payload": null ,"ts":"","transactionId":"\ud83d\ude00","offset":0,"p\u0061rtition":"a\/b"}]`,
		`{"partition":"p","offset":7,"transactionId":"t","ts":"","payload":1,"payload":2}`,
	} {
		f.Add([]byte(input))
	}

	f.Fuzz(func(t *testing.T, input []byte) {
		options := jsonlines.Options{MaxLine: 1 << 10, Wrapped: true}
		_ = options.Scan(bytes.NewReader(input), func(l jsonlines.Line) error { // most inputs are rejected
			got, err := parseRecord(l.Value)
			if err != nil {
				return err
			}

			var want struct {
				Partition, TransactionID string
				Payload                  json.RawMessage
			}
			err = json.Unmarshal(l.Value.Text, &want)
			if err != nil || got.Partition != want.Partition || got.TxID != want.TransactionID ||
				!bytes.Equal(got.Payload, want.Payload) {
				t.Errorf("%q: got %q, want %q, %v", l.Value.Text, got, want, err)
			}
			return nil
		})
	})
}
