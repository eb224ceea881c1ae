package sink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/stages/record"
	"queen/upload"
)

// aboveFloat53 is an integer that float64 cannot represent: read as a float64, it turns into its
// neighbour.
const aboveFloat53 = 1<<53 + 1

// The sink rounds no integer. Window numbers and offsets above 2^53 stay exact in the status, the
// log lines, the manifest and the object. So do numbers in payloads.
func TestNoIntegerIsRounded(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.broker.kv.Put(committedKey,
			fmt.Sprintf(`{"k":%d,"tEnd":"1999-12-31T23:00:00.000000Z","manifest":"m","records":1,"bytes":1,"committedAtMs":1}`, aboveFloat53-1), 0)
		w.broker.push("orders", "p", 1) // creates the partition
		w.broker.setNextOffset("orders", "p", aboveFloat53)
		w.broker.push("orders", "p", 2)
		w.broker.trim("orders")
		w.broker.push("orders", "p", 1)

		l := w.start(func(c *config.Sink) { c.Compression = "none" })
		w.waitFor(time.Minute, "the window", func() bool { return w.logged(`"window committed"`) == 1 })
		if text := statusText(t, l.s); !strings.Contains(text, fmt.Sprintf(`"k": %d,`, aboveFloat53)) {
			t.Errorf("status rounds k: %s", text)
		}
		for _, want := range []string{
			fmt.Sprintf(`"k":%d,"records":1`, aboveFloat53), fmt.Sprintf(`"from":%d,"to":%d`,
				aboveFloat53, aboveFloat53+1),
		} {
			if w.logged(want) != 1 {
				t.Errorf("the log does not say %s:\n%s", want, w.logs.String())
			}
		}

		manifest, _ := w.s3.Object(upload.ManifestKey("queen", record.DefaultTenant, "orders", aboveFloat53))
		for _, want := range []string{
			fmt.Sprintf(`"k":%d,`, aboveFloat53), fmt.Sprintf(`{"partition":"p","from":%d,"to":%d}`,
				aboveFloat53, aboveFloat53+1),
		} {
			if !strings.Contains(string(manifest), want) {
				t.Errorf("the manifest rounds: want %s in %s", want, manifest)
			}
		}

		lines := ""
		for _, key := range w.s3.Keys() {
			if strings.Contains(key, fmt.Sprintf("/w-%d-", aboveFloat53)) {
				data, _ := w.s3.Object(key)
				lines += string(data)
			}
		}
		if !strings.Contains(lines, fmt.Sprintf(`"offset":%d,`, aboveFloat53+2)) ||
			!strings.Contains(lines, fmt.Sprintf(`"n":%d.50`, aboveFloat53+2)) {
			t.Errorf("the object rounds an offset or a payload: %s", lines)
		}
		l.stop()
	})
}

// setNextOffset sets the offset of the next record of a partition.
func (m *fakeBroker) setNextOffset(queue, partition string, offset int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	q := m.queue(queue)
	q.next[q.parts[partition]] = offset
}
