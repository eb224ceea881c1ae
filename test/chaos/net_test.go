package chaos

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Addresses in the test's private network. Node i has the address nodeAddr(i), on a link of its
// own. The store and the clients use the address hub.
const (
	hub       = "10.77.0.254"
	httpPort  = 6632
	raftPort  = 7400
	kafkaPort = 9092
)

func nodeAddr(i int) string { return fmt.Sprintf("10.77.%d.1", i) }

// network connects the nodes through a router. The router is the network namespace of this process.
// To partition two nodes, the router silently drops the packets from one node to the other. Traffic
// with clients and the store is not affected.
type network struct {
	rules   []string // the routing rules that drop packets
	limited []string // the interfaces that drop large packets, as arguments of tc with %s for the verb
}

func newNetwork(t testing.TB, nodes int) *network {
	t.Helper()
	lines := []string{"link set lo up", "addr add " + hub + "/32 dev lo"}
	for i := 1; i <= nodes; i++ {
		n := fmt.Sprintf("n%d", i)
		gate := fmt.Sprintf("10.77.%d.254", i)
		lines = append(lines, "netns add "+n, fmt.Sprintf("link add v%d type veth peer name eth0 netns %s", i, n),
			fmt.Sprintf("addr add %s/24 dev v%d", gate, i), fmt.Sprintf("link set v%d up",
				i), "-n "+n+" addr add "+nodeAddr(i)+"/24 dev eth0",
			"-n "+n+" link set lo up", "-n "+n+" link set eth0 up", "-n "+n+" route add default via "+gate)
	}

	for _, l := range lines {
		if err := ip(l); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o644); err != nil {
		t.Fatal(err)
	}
	return &network{}
}

func ip(line string) error { return runTool("ip", line) }

func runTool(tool, line string) error {
	if out, err := exec.Command(tool, strings.Fields(line)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", tool, line, err, out)
	}
	return nil
}

// block drops packets from node from to node to.
func (n *network) block(from, to int) error { return n.drop(from, to, "") }

// blockRaftPort drops only the packets of the connections that node from opens to node to.
func (n *network) blockRaftPort(from, to int) error {
	return n.drop(from, to, fmt.Sprint("ipproto tcp dport ", raftPort))
}

func (n *network) drop(from, to int, selector string) error {
	rule := fmt.Sprintf("priority 100 from %s to %s %s blackhole", nodeAddr(from), nodeAddr(to), selector)
	if err := ip("rule add " + rule); err != nil {
		return err
	}
	n.rules = append(n.rules, rule)
	return nil
}

// dropLargePackets makes a node's link silently drop the packets above 1,200 bytes in one direction, as a
// wrong MTU does. That includes the traffic with clients and the store.
func (n *network) dropLargePackets(node int, inbound bool) error {
	command := fmt.Sprintf("-n n%d qdisc %%s dev eth0 root", node)
	if inbound {
		command = fmt.Sprintf("qdisc %%s dev v%d root", node)
	}
	// A token bucket filter drops every packet that is larger than its bucket.
	if err := runTool("tc", fmt.Sprintf(command, "add")+" tbf burst 1200 rate 100mbit limit 1mb"); err != nil {
		return err
	}
	n.limited = append(n.limited, command)
	return nil
}

// heal removes all blocks.
func (n *network) heal() (err error) {
	for _, rule := range n.rules {
		err = errors.Join(err, ip("rule del "+rule))
	}
	for _, command := range n.limited {
		err = errors.Join(err, runTool("tc", fmt.Sprintf(command, "del")))
	}
	n.rules = nil
	n.limited = nil
	return err
}
