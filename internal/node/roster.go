package node

import (
	"context"
	"errors"
	"fmt"

	"queen/internal/base/logline"
	"queen/internal/roster"
	"queen/internal/sinkstate"
)

// openRoster prepares the roster of the default tenant's lake, if this node's settings name one.
func (n *Node) openRoster() error {
	cfg := n.opts.Config.Sink
	if cfg == nil || !cfg.HasQueues() {
		return nil
	}
	client, err := n.newBucketClient(roster.MaxRequests)
	if err != nil {
		return fmt.Errorf("open the bucket for the roster: %w", err)
	}
	log := logline.Named(n.opts.Log, "roster")
	n.roster = roster.New(roster.Options{Broker: n.broker, Sink: cfg, Client: client, Log: log})
	return nil
}

// loadRoster continues the queues of a lost cluster, if the lake contains its roster.
func (n *Node) loadRoster(ctx context.Context) error {
	if n.roster == nil {
		return nil
	}
	err := n.roster.Load(ctx)
	if errors.Is(err, roster.ErrOtherLake) {
		// An earlier start may have registered a mistyped bucket or endpoint, which only a running sink corrects.
		n.sink.start()
	}
	return err
}

// identifyOriginal returns a sinkstate.Refusal if the original seems to be running. A node without a sink cannot
// read the roster, so it leaves the confirmation to a node that can, if there is one.
func (n *Node) identifyOriginal(ctx context.Context) error {
	if n.roster != nil {
		return n.roster.Identify(ctx)
	}
	if !n.broker.State().Recovery().Unconfirmed() {
		return nil
	}
	if readers := n.monitor.Snapshot().RosterReaders; len(readers) > 0 {
		return sinkstate.Refusef("nothing was changed, because this node has no sink, and cannot check whether the "+
			"original still runs: send the command to node %d with --broker", readers[0])
	}
	return nil
}

// describeRosterWait implements api.Options.Waiting.
func (n *Node) describeRosterWait() string {
	if n.roster == nil {
		return ""
	}
	if w := n.roster.Waiting(); w.Reason != "" {
		return w.Reason + " " + roster.WaitAdvice
	}
	return ""
}

// keepRoster keeps the roster up to date until the node stops.
func (n *Node) keepRoster() {
	if n.roster != nil {
		ctx, cancel := n.untilStopping()
		defer cancel()
		n.roster.Run(ctx)
	}
}
