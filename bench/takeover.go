package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/internal/cli/bench"
)

const (
	clusterNodes  = 3
	clusterQueues = 12
	leaseTTL      = 10 * time.Second
)

// takeover measures how long the queues of a killed node go without a commit.
func (b *suite) takeover(ctx context.Context, bin bench.Build) ([]row, error) {
	follower, err := b.killNode(ctx, bin, false)
	if err != nil {
		return nil, err
	}
	leader, err := b.killNode(ctx, bin, true)
	if err != nil {
		return nil, err
	}
	limit := leaseTTL.Seconds() + 2
	return []row{
		row{Name: "takeover from a follower", Value: follower.Seconds(), Unit: "s"}.atMost(1, limit, "TTL + 2 s"),
		row{Name: "takeover from the leader", Value: leader.Seconds(), Unit: "s"}.compare(limit, "TTL + 2 s"),
	}, nil
}

// killNode kills a node of a new cluster at the worst moment: right after it has renewed its
// leases. It returns the time until the other nodes have committed the next window of every queue.
func (b *suite) killNode(ctx context.Context, bin bench.Build, leader bool) (time.Duration, error) {
	sink := b.NewSink(b.Destination(false), "*")
	nodes, err := b.startCluster(ctx, bin, sink)
	for _, p := range nodes {
		defer p.Kill()
	}
	if err != nil {
		return 0, err
	}
	pushToEach := func(p *bench.Process) error {
		s := bench.Shape{Queues: clusterQueues, Partitions: 1, PerAppend: 1}
		return bench.NewProducer(p.URL, "shared", s, bench.Events{}).Push(ctx, 0, clusterQueues)
	}
	if err := pushToEach(nodes[0]); err != nil {
		return 0, err
	}
	err = nodes[0].Wait(ctx, "the queues are shared evenly", func() (bool, error) {
		for _, p := range nodes {
			if owned, err := ownedQueues(ctx, 1, p); len(owned) != clusterQueues/clusterNodes {
				return false, err
			}
		}
		return true, nil
	})
	if err != nil {
		return 0, err
	}

	i := slices.IndexFunc(nodes, func(p *bench.Process) bool { return isLeader(ctx, p) == leader })
	if i < 0 {
		return 0, errors.New("the cluster has no leader")
	}
	victim := nodes[i]
	others := slices.Concat(nodes[:i], nodes[i+1:])
	if err := waitRenewal(ctx, victim, sink["QUEEN_S3_SINK"]); err != nil {
		return 0, err
	}
	if err := pushToEach(others[0]); err != nil {
		return 0, err
	}
	killed := time.Now()
	victim.Kill()
	err = others[0].Wait(ctx, "the queues have moved", func() (bool, error) {
		owned, err := ownedQueues(ctx, 2, others...)
		return len(owned) == clusterQueues, err
	})
	return time.Since(killed), err
}

// startCluster starts a cluster. Even on an error it returns the nodes that have started, so that
// the caller can kill them.
func (b *suite) startCluster(ctx context.Context, bin bench.Build, sink bench.Settings) ([]*bench.Process, error) {
	addresses, err := freeAddresses(2 * clusterNodes)
	if err != nil {
		return nil, err
	}
	var peers []string
	for i := range clusterNodes {
		peers = append(peers, fmt.Sprintf("%d=%s/%s", i+1, addresses[2*i], addresses[2*i+1]))
	}
	var nodes []*bench.Process
	for i := range clusterNodes {
		dir, err := os.MkdirTemp(b.Work, "node-")
		if err != nil {
			return nodes, err
		}
		_, port, _ := net.SplitHostPort(addresses[2*i+1])
		p, err := bench.Launch(bin, dir, sink.With(bench.Settings{
			"PORT":                   port,
			"QUEEN_RAFT_LISTEN":      addresses[2*i],
			"QUEEN_RAFT_NODE_ID":     strconv.Itoa(i + 1),
			"QUEEN_RAFT_PEERS":       strings.Join(peers, ","),
			"QUEEN_RAFT_TOKEN":       "the-raft-token-of-the-benchmark",
			"QUEEN_S3_LEASE_TTL_MS":  fmt.Sprint(leaseTTL.Milliseconds()),
			"QUEEN_S3_MAX_WINDOW_MS": "100",
		}))
		if err != nil {
			return nodes, err
		}
		nodes = append(nodes, p)
	}
	for _, p := range nodes {
		if err := p.WaitHealthy(ctx); err != nil {
			return nodes, err
		}
	}
	return nodes, nil
}

// ownedQueues returns the queues that the nodes own, if those queues have committed window k.
func ownedQueues(ctx context.Context, k int, nodes ...*bench.Process) ([]string, error) {
	var names []string
	for _, p := range nodes {
		sinks, err := p.Sinks(ctx)
		if err != nil {
			return nil, err
		}
		for _, sink := range sinks {
			for _, q := range sink.Queues {
				if q.OwnedHere && q.K >= k {
					names = append(names, q.Name)
				}
			}
		}
	}
	return names, nil
}

// waitRenewal waits until a node renews its sink leases. Watching one lease is enough, because a
// node renews all its leases together.
func waitRenewal(ctx context.Context, p *bench.Process, sink string) error {
	owned, err := ownedQueues(ctx, 1, p)
	if len(owned) == 0 {
		return errors.Join(err, errors.New("the node owns no queue"))
	}
	var first uint64
	return p.Wait(ctx, "it renews its leases", func() (bool, error) {
		var lease struct{ Version uint64 }
		err := p.Get(ctx, "/api/v1/kv/queen-s3/s3:"+sink+":"+owned[0]+":lease", &lease)
		if first == 0 {
			first = lease.Version
		}
		return lease.Version != first, err
	})
}
