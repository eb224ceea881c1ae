package chaos

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"queen/test/harness"
)

// sickNodeFaults returns the faults that stay on one node until the other two have proven that they
// can work around it (goal_test.go). Each fault is injected on the leader, and on a follower.
func sickNodeFaults() []fault {
	leader := func(c *cluster, _ *rand.Rand) (*node, error) { return c.leader() }
	all := []fault{
		{kind: "slow disk, on the leader", inject: withDefaultLease(leaveInPlace(leader, slowDownDisk))},
		{kind: "slow disk, on a follower", inject: leaveInPlace((*cluster).follower, slowDownDisk)},
	}

	for _, f := range []struct {
		kind   string
		inject func(*sickNode, *rand.Rand) error
	}{
		{"hung disk", hangDisk},
		{"no connections in", refuseConnections(true)},
		{"no connections out", refuseConnections(false)},
		{"large packets dropped", dropLargePackets},
		{"replaced disk", replaceDisk},
		{"flipped bit in a segment", damageSegment},
		{"flipped bit in the state", damageState},
	} {
		all = append(all,
			fault{kind: f.kind + ", on the leader", inject: leaveInPlace(leader, f.inject)},
			fault{kind: f.kind + ", on a follower", inject: leaveInPlace((*cluster).follower, f.inject)})
	}
	return all
}

type injector = func(context.Context, *cluster, *rand.Rand) error

// withDefaultLease injects a fault while the sink leases have their default TTL of 30 s. On a leader
// whose fsync takes 2 s, every write takes longer than leaseTTL, so no node could keep such a lease.
func withDefaultLease(inject injector) injector {
	return func(ctx context.Context, c *cluster, r *rand.Rand) error {
		if err := c.restartWithLease(30 * time.Second); err != nil {
			return err
		}
		return errors.Join(inject(ctx, c, r), c.restartWithLease(leaseTTL))
	}
}

// restartWithLease restarts one node after another with another TTL of the sink leases.
func (c *cluster) restartWithLease(ttl time.Duration) error {
	for _, n := range c.nodes {
		n.env = append(n.env, fmt.Sprint("QUEEN_S3_LEASE_TTL_MS=", ttl.Milliseconds())) // the last value wins
		if err := n.stop(); err != nil {
			return err
		}
		n.start()
		if err := c.waitHealthy(); err != nil {
			return err
		}
	}
	return nil
}

func leaveInPlace(pick nodePicker, inject func(*sickNode, *rand.Rand) error) injector {
	return func(_ context.Context, c *cluster, r *rand.Rand) error {
		n, err := pick(c, r)
		if err != nil {
			return err
		}
		s := watchSickNode(c, n)
		err = inject(s, r)
		if err == nil {
			err = c.waitHealthy() // the node's return must not stop the pushes either
		}
		return errors.Join(err, s.stop())
	}
}

// hangDisk makes every fsync hang. The node must exit. A supervisor then starts it again on the
// same disk, where it hangs during its startup.
func hangDisk(s *sickNode, _ *rand.Rand) error {
	const hang = "delay_enter=600s"
	s.expectedExit = "hung disk"
	t := s.c.trace(s.node, hang)
	err := s.checkGoal("disk_stalled", "node_failed", "node_down")
	// Like a real disk, strace keeps the process from ending while a thread hangs.
	err = errors.Join(err, poll(goalLimit, func() error {
		if !s.exited() && s.process().Count("forcing exit") == 0 {
			return fmt.Errorf("node %d does not exit", s.id)
		}
		return nil
	}))
	t.p.Kill()
	s.kill()
	s.start()
	t = s.c.trace(s.node, hang)
	defer t.p.Kill()
	return errors.Join(err, s.checkGoal("disk_stalled", "node_behind", "node_down"))
}

// slowDownDisk checks the goal first, and then lets the operators work on the slow disk too. Each configure,
// delete or remirror holds back its tenant's other commands for one commit (see fairQueue in broker/raftnode).
// On a slow leader, writes of the sink then time out and are repeated, so lakeLimit does not cover that part.
func slowDownDisk(s *sickNode, _ *rand.Rand) error {
	s.c.operators.Lock()
	if leader, _ := s.c.leader(); leader == s.node {
		s.busyQueues = queues() // the Kafka producer gives a request only a second (kafkaClient)
	}
	t := s.c.trace(s.node, "delay_enter=2s")
	err := s.checkGoal("disk_slow")
	s.c.operators.Unlock()

	<-time.After(minSickTime)
	return errors.Join(err, t.detach())
}

// refuseConnections blocks the connections to a node's raft port, or those that the node opens to the
// others. Connections in the other direction still work, which they don't if all packets of one
// direction are dropped.
func refuseConnections(inbound bool) func(*sickNode, *rand.Rand) error {
	return func(s *sickNode, _ *rand.Rand) error {
		var errs []error
		for _, other := range s.c.others(s.node) {
			if inbound {
				errs = append(errs, s.c.net.blockRaftPort(other.id, s.id))
			} else {
				errs = append(errs, s.c.net.blockRaftPort(s.id, other.id))
			}
		}
		return errors.Join(append(errs, s.checkGoal("node_down", "node_behind"), s.c.net.heal())...)
	}
}

// dropLargePackets drops the large packets to a node, from it, or both. Heartbeats still pass. The node
// must fail its health check, so that a load balancer takes it out.
func dropLargePackets(s *sickNode, r *rand.Rand) error {
	s.busyQueues = queues() // the Kafka producer may keep sending to this node
	directions := [][]bool{{true}, {false}, {true, false}}[r.IntN(3)]
	s.t.Logf("  node %d: dropping large packets, inbound: %v", s.id, directions)
	var errs []error
	for _, inbound := range directions {
		errs = append(errs, s.c.net.dropLargePackets(s.id, inbound))
	}
	errs = append(errs, s.checkGoal("large_packets_lost"), poll(goalLimit, func() error {
		h, err := s.health(s.c.clients.quick)
		if err == nil && h.ok {
			err = fmt.Errorf("node %d passes its health check", s.id)
		}
		return err
	}))
	return errors.Join(append(errs, s.c.net.heal())...)
}

func replaceDisk(s *sickNode, _ *rand.Rand) error {
	s.kill()
	return errors.Join(s.checkGoal("node_down"), s.startOnNewDisk())
}

// startOnNewDisk follows the runbook "Replace a lost disk".
func (n *node) startOnNewDisk() error {
	n.kill()
	err := harness.EmptyDir(n.dir)
	n.start()
	return err
}

// trimmedDir has the segments of the only queue with retention. TestChaos creates that queue first, so its ID is 1.
const trimmedDir = "0000000000000001"

// lastingDirs matches the segments of the queues that TestChaos creates next. They are never deleted.
func lastingDirs() string { return fmt.Sprintf("000000000000000[2-%x]", 1+len(mirroredQueues())) }

// damageSegment flips a bit in the queue with retention, and one in another queue. The node must repair the files
// by itself. That is usually too quick for the status to show.
func damageSegment(s *sickNode, r *rand.Rand) error {
	for _, dir := range []string{trimmedDir, lastingDirs()} {
		var path string
		var offset int64
		var was byte
		err := poll(goalLimit, func() (err error) { // the first fault of a run may come before the first push
			path, offset, was, err = flipAnyBit(filepath.Join(s.dir, "segments", dir, "*.seg"), r)
			return err
		})
		if err != nil {
			return err
		}
		if err := poll(goalLimit, func() error { return checkRepaired(path, offset, was) }); err != nil {
			return err
		}
	}
	return s.checkProgress()
}

// checkRepaired checks that a byte of a segment has its old value. The queue with retention removes its records
// within seconds. No node checks the bodies of removed records, so there only the headers must be repaired.
func checkRepaired(path string, offset int64, was byte) error {
	trimmed := filepath.Base(filepath.Dir(path)) == trimmedDir
	data, err := os.ReadFile(path)
	switch {
	case trimmed && errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case offset < int64(len(data)) && (data[offset] == was || (trimmed && isInBody(data[:offset]))):
		return nil
	}
	return fmt.Errorf("byte %d of %s is not repaired", offset, path)
}

// isInBody reports whether the byte that follows the given beginning of a segment is in the body of a frame.
// See docs/internals/formats.md, section 4.
func isInBody(before []byte) bool {
	const segmentHeaderLen, frameHeaderLen, bodyLenOffset, blockLen = 32, 64, 52, 256 << 10
	for frame := segmentHeaderLen; frame+frameHeaderLen <= len(before); {
		bodyLen := int(binary.BigEndian.Uint32(before[frame+bodyLenOffset:]))
		body := frame + frameHeaderLen + 4*((bodyLen+blockLen-1)/blockLen) // each block has a checksum
		if frame = body + bodyLen; len(before) < frame {
			return len(before) >= body
		}
	}
	return false
}

// damageState flips a bit in a table of pebble. The node cannot repair that, so the status must ask
// for a new disk. The node may exit, because apply never skips what it cannot read.
func damageState(s *sickNode, r *rand.Rand) error {
	s.expectedExit = "damaged state"
	var path string
	// A compaction may delete the table without reading the damaged block, also after the status has reported
	// the damage. The state is then intact again, and the status rightly says so.
	s.renewFault = func() error {
		_, err := os.Stat(path)
		if !errors.Is(err, fs.ErrNotExist) || s.exited() {
			return nil
		}
		if path != "" {
			s.t.Logf("  node %d: a compaction has deleted %s", s.id, filepath.Base(path))
		}
		path, _, _, err = flipAnyBit(filepath.Join(s.dir, "state", "*.sst"), r)
		return err
	}
	err := poll(2*goalLimit, func() error { return s.checkStatus("disk_damaged", "node_failed", "node_down") })
	if err != nil {
		err = fmt.Errorf("after a flipped bit in %s: %w", path, err)
	}
	return errors.Join(err, s.checkGoal("disk_damaged", "node_failed", "node_down"), s.startOnNewDisk())
}

// flipAnyBit flips a bit at a random offset, in a random file that matches the pattern.
func flipAnyBit(pattern string, r *rand.Rand) (path string, offset int64, was byte, err error) {
	paths, err := filepath.Glob(pattern)
	if err != nil {
		return "", 0, 0, err
	}
	for _, i := range r.Perm(len(paths)) {
		if info, err := os.Stat(paths[i]); err == nil && info.Size() > 0 {
			offset = r.Int64N(info.Size())
			was, err = harness.FlipBit(paths[i], offset)
			return paths[i], offset, was, err
		}
	}
	return "", 0, 0, fmt.Errorf("no file matches %s", pattern)
}
