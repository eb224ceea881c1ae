package e2e

import (
	"syscall"
	"testing"
	"time"

	"queen/broker/protocol"
	"queen/test/harness"
)

func TestFillSaysWhatItMeansForReadersAndForExpiry(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	l.start()
	l.expect(0, addAmount+" --no-fill")
	l.expect(0, "queue configure orders sinkTableDays=30")
	for _, command := range []string{fillOrders, "queue columns add orders city:string"} {
		l.expect(64, command, "materialized views and incremental copies of the table need a full refresh",
			"up to 30 days longer", "queen lake gc --delete")
	}
}

func TestRepeatedFillSendsItsRequestWithoutAQuestion(t *testing.T) {
	t.Parallel()
	l := newFillLake(t)
	b := l.start()
	l.expect(0, addAmount)
	l.denyFilledFiles()
	first := l.launch(fillOrders + " --yes")
	expectLine(t, first, "the last attempt failed")
	first.Signal(syscall.SIGINT)
	l.expectExit(first, 1, "the fill goes on")

	// Only a request ends the delay after the failure.
	front := harness.StartProxy(t, b.URL)
	requested := make(chan struct{}, 1)
	front.Hold(func(r harness.Request) <-chan struct{} {
		if r.Method == "POST" && r.Key == protocol.FillPath {
			requested <- struct{}{}
		}
		return nil
	})
	l.proxy.SetFault(nil)
	l.brokers = front.URL
	l.expect(0, fillOrders, "filled 3 files")
	select {
	case <-requested:
	case <-time.After(time.Second):
		t.Error("the command has sent no request")
	}
}
