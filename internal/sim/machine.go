package sim

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/service"
	"queen/internal/testutil/crashdisk"
	"queen/internal/testutil/crashwal"
)

// machine is the part of a node that outlives its process: disks and a clock.
type machine struct {
	sim  *simulation
	id   int
	disk *crashdisk.FS
	wal  *crashwal.FS
	hook *diskHook // receives the events of wal
	log  *journal  // shared by all processes that run on this machine

	// lifecycle serializes starts and stops. It is a semaphore because simulated time does not
	// advance while a goroutine waits for a mutex.
	lifecycle *semaphore.Weighted
	settings  settings // of the next process; only the operator writes it, holding lifecycle

	mu          sync.Mutex
	clockOffset time.Duration // how far the machine's wall clock is from the true time
	proc        *process      // nil while the machine is off
}

// diskHook forwards disk events to the process that is using the disk.
type diskHook struct{ atomic.Pointer[process] }

func (h *diskHook) event(crashwal.Event) {
	if proc := h.Load(); proc != nil {
		proc.onDiskEvent()
	}
}

// withLifecycleLock runs do while nothing else starts or stops the machine.
func (m *machine) withLifecycleLock(do func()) {
	m.lockLifecycle()
	defer m.lifecycle.Release(1)
	do()
}

func (m *machine) lockLifecycle() {
	_ = m.lifecycle.Acquire(context.Background(), 1) // fails only if the context ends
}

func (m *machine) now() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Now().Add(m.clockOffset)
}

func (m *machine) running() *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.proc
}

// start starts a process on the machine's disks, unless the operator has forgotten the machine.
func (m *machine) start() {
	if m.settings.absent {
		return
	}
	proc := &process{
		machine:   m,
		settings:  m.settings,
		wal:       m.wal,
		serving:   make(chan struct{}),
		asking:    semaphore.NewWeighted(1),
		sinkEnded: make(chan struct{}),
		crashed:   make(chan struct{}),
		conns:     map[net.Conn]bool{},
	}
	m.hook.Store(proc)
	m.log.printf("process starts")
	b, err := broker.New(proc.options())
	if err == nil {
		err = b.Open(m.sim.t.Context())
	}
	if err != nil {
		m.sim.fail("node %d failed to start: %v", m.id, err)
		return
	}
	proc.broker = b
	svc, err := service.New(service.Options{
		Broker:  b,
		MaxBody: 1 << 20,
		Now:     m.now,
		Rand:    randomReader{},
		Log:     proc.logger(),
		Ready:   b.Ready(),
	})
	if err == nil {
		proc.handler, err = api.New(api.Options{Service: svc, Broker: b, Members: b.Node()})
	}
	if err != nil {
		m.sim.fail("node %d: %v", m.id, err)
	}
	proc.newSinkAndConsole()
	ctx, cancel := context.WithCancel(context.Background())
	proc.ctx = ctx
	proc.cancel = cancel
	m.mu.Lock()
	m.proc = proc
	m.mu.Unlock()
	proc.done.Go(func() { proc.runSink(ctx) })
	proc.done.Go(func() { proc.console.Run(ctx.Done()) })
}

// crash cuts the power at a random disk operation. The given percentage of unsynced data survives.
func (m *machine) crash(g generator, percent int) {
	proc := m.running()
	if proc == nil {
		return
	}
	proc.unsyncedPercent = percent
	proc.crashRand = g.split()
	proc.eventsUntilCrash.Store(int64(1 + g.IntN(60)))
	select {
	case <-proc.crashed:
	case <-time.After(2 * time.Second): // the disks are idle
		proc.cutPower()
		<-proc.crashed
	}
	m.detach(proc)
	proc.ready.Store(false)
	proc.cancel()
	proc.done.Wait()
	_ = proc.broker.Close() // writes only to the discarded disks
	m.sim.count(fmt.Sprintf("power loss, %d %% of unsynced data kept", percent))
}

func (m *machine) detach(proc *process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.proc == proc {
		m.proc = nil
	}
}

// stop terminates the process as SIGTERM would.
func (m *machine) stop(drain bool) {
	proc := m.running()
	if proc == nil {
		return
	}
	m.log.printf("process stops")
	m.detach(proc)
	proc.shutdown(drain)
	m.sim.count("stop")
}

// restartForSnapshot restarts the node after it has received a raft snapshot.
func (m *machine) restartForSnapshot(proc *process) {
	m.mu.Lock()
	current := m.proc == proc
	if current {
		m.proc = nil
	}
	m.mu.Unlock()
	if !current {
		return // the process has already stopped or lost power
	}
	proc.shutdown(false)
	m.start()
}

// setClockOffset sets how far a node's wall clock is from the true time.
func (m *machine) setClockOffset(offset time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.clockOffset != offset {
		m.clockOffset = offset
		m.sim.count("clock step")
	}
}
