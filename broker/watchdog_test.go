package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/command"
	"queen/broker/state"
	"queen/stages/record"
)

func TestStalledEntryIsReportedWithCommandAndTenant(t *testing.T) {
	var log lockedBuffer
	opts := diskOptions(t, t.TempDir())
	opts.Log = zerolog.New(&log)
	b, err := New(opts)
	must(t, err)
	b.watchdog.timeout = 20 * time.Millisecond
	must(t, b.Open(t.Context()))
	defer b.Close()

	// A reader that keeps the state's lock stalls the next entry. That entry may be an idle
	// leader's tick instead of the push. In that case, try again.
	want := `"command":"push","tenant":"` + record.DefaultTenant.String() + `"`
	for n := uint64(0); !strings.Contains(log.String(), want); n++ {
		if n == 100 {
			t.Fatalf("the log does not name the push and its tenant:\n%s", &log)
		}

		pushed := make(chan error)
		must(t, b.state.Read(func(*state.Reader) error {
			go func() {
				_, err := push(t.Context(), b, "q", "p", n, 1, 10)
				pushed <- err
			}()
			for !b.Status().Stalled {
				time.Sleep(time.Millisecond)
			}
			return nil
		}))
		must(t, <-pushed)
	}

	must(t, b.Close())
	if b.Status().Stalled || !strings.Contains(log.String(), "stalled raft entry applied") {
		t.Errorf("the node has not recovered:\n%s", &log)
	}
}

func TestLeaderRejectsItsOwnInvalidCommand(t *testing.T) {
	b := startBroker(t, diskOptions(t, t.TempDir()))
	for _, kind := range []command.Kind{command.KindPush, command.KindKV, command.KindRetain, command.KindTick} {
		if _, err := b.Propose(t.Context(), kind, []byte("garbage")); err == nil {
			t.Errorf("an invalid %v was accepted", kind)
		}
	}
	// This push would fail if an invalid command had reached the log and stopped the node.
	mustPush(t, b, "q", "p", 0, 1)
}
