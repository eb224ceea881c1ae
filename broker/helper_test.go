package broker

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"
	"go.uber.org/goleak"

	"queen/broker/command"
	"queen/broker/segment"
	"queen/broker/state"
	"queen/stages/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// diskOptions returns the options of a node on disk in dir. A fatal error fails the test.
func diskOptions(t testing.TB, dir string) Options {
	return Options{
		Dir:    dir,
		NodeID: 1,
		Now:    time.Now,
		Log:    zerolog.Nop(),
		Fatal:  func(err error) { t.Error("fatal:", err) },
	}
}

func startBroker(t testing.TB, opts Options) *Broker {
	t.Helper()
	b, err := New(opts)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := b.Open(ctx); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	})
	return b
}

// testMessage returns record n of a test. Its content depends only on n and size.
func testMessage(n uint64, size int) segment.Message {
	var m segment.Message
	binary.BigEndian.PutUint64(m.ID[8:], n)
	m.TxID = fmt.Appendf(nil, "tx-%d", n)
	sum := sha256.Sum256(m.ID[:])
	m.Payload = fmt.Appendf(make([]byte, 0, size+128), `{"n":%d,"sum":"%x","pad":"`, n, sum)
	digits := strconv.FormatUint(n, 10)
	m.Payload = append(m.Payload, strings.Repeat("0", max(0, size-len(digits)))...) // fmt pads slowly
	m.Payload = append(m.Payload, digits+`"}`...)
	return m
}

// pushBody returns a push of count test records into one partition. Their numbers start at first.
func pushBody(queue, partition string, first uint64, count, size int) []byte {
	var block []byte
	for i := range count {
		block = segment.AppendMessage(block, testMessage(first+uint64(i), size))
	}
	p := command.Push{
		Queues:  []command.PushQueue{{Name: queue}},
		Appends: []command.PushAppend{{Partition: partition, Count: count, Block: block}},
	}
	p.Tenant = record.DefaultTenant
	return p.Append(nil)
}

func push(
	ctx context.Context, b *Broker, queue, partition string, first uint64, count, size int,
) (*state.PushResult, error) {
	response, err := b.Propose(ctx, command.KindPush, pushBody(queue, partition, first, count, size))
	if err != nil {
		return nil, err
	}
	r, ok := response.(*state.PushResult)
	if !ok {
		return nil, fmt.Errorf("unexpected push result of type %T", response)
	}
	return r, nil
}

func mustPush(t testing.TB, b *Broker, queue, partition string, first uint64, count int) *state.PushResult {
	t.Helper()
	r, err := push(t.Context(), b, queue, partition, first, count, 10)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// firstError keeps the first error that it gets.
type firstError struct {
	mu  sync.Mutex
	err error
}

func (f *firstError) set(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
	}
}

func (f *firstError) get() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// lockedBuffer is a log buffer that is safe for concurrent use.
type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *lockedBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}
