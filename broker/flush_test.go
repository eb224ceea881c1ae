package broker

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"queen/broker/command"
	"queen/broker/datadir"
	"queen/broker/segment"
	"queen/broker/state/consume"
	"queen/internal/testutil/rounds"
)

// The dead letters are deleted after the last push was flushed, so nothing else asks for a flush.
func TestIdleBrokerFreesTheSpaceOfDeletedDeadLetters(t *testing.T) {
	rounds.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		const size = 5 << 20
		opts := diskOptions(t, t.TempDir())
		f := &erasureFixture{T: t, b: startBroker(t, opts)}
		tableBytes := func(dir string) (n int64) {
			synctest.Wait()
			files, _ := filepath.Glob(filepath.Join(opts.Dir, dir, "*.sst"))
			for _, file := range files {
				info, err := os.Stat(file)
				must(t, err)
				n += info.Size()
			}
			return n
		}

		f.configure()
		pop := command.Pop{Queue: "q", Pop: consume.Pop{Group: "g", Batch: 1, Partitions: 1}}
		f.propose(command.KindPop, pop.Append(nil))
		message := testMessage(0, size)
		_, _ = rand.NewChaCha8([32]byte{}).Read(message.Payload) // does not compress
		f.propose(command.KindPush, command.Push{
			Queues:  []command.PushQueue{{Name: "q"}},
			Appends: []command.PushAppend{{Partition: "p", Count: 1, Block: segment.AppendMessage(nil, message)}},
		}.Append(nil))
		f.deadLetterNext(pop)
		time.Sleep(40 * time.Second)
		must(t, f.b.takeSnapshot())
		if n := tableBytes(datadir.StateDir); n < size {
			t.Fatalf("the dead letter takes only %d bytes", n)
		}

		f.configure(intOption(command.OptDeadLetterRetentionSeconds, 1))
		time.Sleep(time.Minute)
		if n := tableBytes(datadir.StateDir); n >= size {
			t.Fatalf("the state still has %d bytes", n)
		}

		time.Sleep(maxPinnedTicks * flushInterval)
		if n := tableBytes(datadir.SnapshotsDir + "/*/state"); n == 0 || n >= size {
			t.Errorf("the snapshot has %d bytes", n)
		}
	})
}

// At a tick, the flush loop flushes a large amount of data at once, and a small amount after six
// ticks. If files await deletion, it flushes any amount. It never flushes if there is no data.
func TestFlushDue(t *testing.T) {
	for _, c := range []struct {
		unflushed  int64
		ticks      int
		idle       bool
		reclaiming bool
		due        bool
	}{
		{unflushed: 0, ticks: 1},
		{unflushed: 0, ticks: 100},
		{unflushed: 0, ticks: 100, reclaiming: true},
		{unflushed: 1, ticks: 1},
		{unflushed: 1, ticks: maxFlushDelayTicks - 1},
		{unflushed: 1, ticks: idleFlushTicks - 1, idle: true},
		{unflushed: 1, ticks: idleFlushTicks, idle: true, due: true},
		{unflushed: 1, ticks: maxFlushDelayTicks, due: true},
		{unflushed: 1, ticks: maxFlushDelayTicks + 1, due: true},
		{unflushed: 1, ticks: 1, reclaiming: true, due: true},
		{unflushed: smallFlushBytes - 1, ticks: 1},
		{unflushed: smallFlushBytes, ticks: 1, due: true},
		{unflushed: flushBytes, ticks: 1, due: true},
	} {
		if got := flushDue(c.unflushed, c.ticks, c.reclaiming, !c.idle); got != c.due {
			t.Errorf("flushDue(%d, %d, %v) = %v", c.unflushed, c.ticks, c.reclaiming, got)
		}
	}
}
