package resume

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/stages/record"
)

// The comparison as a whole is tested in package sink, which can restore a broker.

func TestScanOfAnEndlessObjectEndsWithTheTimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cancel := NewComparer(t.Context(), nil)
		defer cancel()
		line := `{"partition":"p","offset":0,"transactionId":"t","ts":"2026-10-03T06:00:00.000000Z","payload":"`
		err := c.limitReadback(func(ctx context.Context) error {
			object := io.MultiReader(strings.NewReader(line), slowZeros{})
			return scanJSONL(ctx, object, "none", func(string, record.Micros, int64) {})
		})
		if err != errReadbackTimeout {
			t.Error(err)
		}
	})
}

// slowZeros is an endless stream that takes a second for each read.
type slowZeros struct{}

func (slowZeros) Read(p []byte) (int, error) {
	time.Sleep(time.Second)
	clear(p)
	return len(p), nil
}
