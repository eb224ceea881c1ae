package raftnode

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"queen/internal/base/retry"
)

// raft keeps a leader for as long as its heartbeats pass. They are small, and only the leader opens
// their connections. So raft notices neither a link that drops large packets, as one with a wrong MTU
// does, nor a leader to which nobody can connect.
//
// Each node therefore sends two probes to every other member. The small probe fetches the member's
// linkReport, and the large probe is echoed. Each probe keeps a connection of its own, so it does not
// wait behind entries or forwarded commands, and never touches a disk. The large probe fills just one
// packet. So it adds little load to a slow link, and passes there about as often as the small probe.
const (
	// HTTP paths of the probes.
	linksPath = "/links"
	echoPath  = "/echo"

	// A probe has failed unless it passes within its interval.
	smallProbeInterval = time.Second
	largeProbeInterval = 4 * time.Second

	// The limits of the size of a large probe, in bytes.
	ethernetMTU = 1500
	jumboMTU    = 9216

	// A link is broken once this many probes in a row have failed.
	maxSmallFailures = 7
	maxLargeFailures = 2
)

// link is what the probes have found out about the connection to one member.
type link struct {
	report        *linkReport // nil unless the last small probe has passed
	echoed        bool        // the last large probe has passed
	smallFailures int
	largeFailures int  // while the small probes passed
	mtu           int  // of this node's interface to the member; 0 if it is unknown
	asking        bool // the request of a small probe is still on its way
}

func (l link) dropsLargePackets() bool { return l.largeFailures >= maxLargeFailures }

// linkReport tells other members about a node's links. It has to fit into a small packet.
type linkReport struct {
	Working []string // the members that have passed the last probe of both sizes
	Broken  []string // the members that have failed a probe several times in a row
	CanVote bool
	// CanLead means that this node could win an election with the voters to which its links work, and
	// whose links to this node work too.
	CanLead bool
}

// linkTable has a node's links, by member.
type linkTable struct {
	mu   sync.Mutex
	byID map[string]link
}

func (t *linkTable) get(id string) link {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[id]
}

func (t *linkTable) all() map[string]link {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.byID)
}

func (t *linkTable) update(id string, change func(*link)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID == nil {
		t.byID = map[string]link{}
	}
	l := t.byID[id]
	change(&l)
	t.byID[id] = l
}

// keepOnly forgets the nodes that are no longer members.
func (t *linkTable) keepOnly(ids []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.byID, func(id string, _ link) bool { return !slices.Contains(ids, id) })
}

// droppingLargePackets returns the members with which only small packets can be exchanged, sorted.
func (t *linkTable) droppingLargePackets() (ids []string) {
	for id, l := range t.all() {
		if l.dropsLargePackets() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// probeLinks probes all other members once per interval, until ctx ends. It calls afterRound after each round.
func (n *Node) probeLinks(
	ctx context.Context, interval time.Duration, probe func(context.Context, *http.Client, string), afterRound func(),
) {
	// With this buffer, the large probe is a single write, and so fills a packet.
	client := &http.Client{Transport: &http.Transport{
		DialContext:        n.dialProbe,
		WriteBufferSize:    2 * jumboMTU,
		IdleConnTimeout:    idleTimeout,
		DisableCompression: true,
	}}
	defer client.CloseIdleConnections()

	for range retry.Ticks(ctx, interval) {
		ids, _ := n.OtherMembers()
		n.links.keepOnly(ids)
		roundCtx, cancel := context.WithTimeout(ctx, interval)
		var probes sync.WaitGroup
		for _, id := range ids {
			probes.Go(func() { probe(roundCtx, client, id) })
		}
		probes.Wait()
		cancel()

		if ctx.Err() == nil {
			afterRound()
		}
	}
}

func (n *Node) probeSmall(ctx context.Context, client *http.Client, id string) {
	report := n.askLinks(ctx, client, id)
	n.links.update(id, func(l *link) {
		if report != nil {
			l.report = report
			l.smallFailures = 0
			return
		}
		l.report = nil
		l.smallFailures++
		if l.smallFailures >= maxSmallFailures { // the size no longer matters
			l.largeFailures = 0
		}
	})
}

// askLinks returns a member's report, or nil if it has not arrived when ctx ends. A late request goes on
// for as long as raft's would, because canceling it would close its connection. If large packets are lost,
// the TLS handshake of a new connection fails, while the heartbeats still pass on the old ones.
func (n *Node) askLinks(ctx context.Context, client *http.Client, id string) *linkReport {
	if n.links.get(id).asking {
		return nil
	}

	n.links.update(id, func(l *link) { l.asking = true })
	result := make(chan *linkReport, 1)
	n.wg.Go(func() {
		ctx, cancel := context.WithTimeout(n.lifetime, rpcTimeout)
		defer cancel()
		var report *linkReport
		if text, err := get(ctx, client, id, linksPath); err != nil || json.Unmarshal(text, &report) != nil {
			report = nil
		}
		n.links.update(id, func(l *link) { l.asking = false })
		result <- report
	})

	select {
	case report := <-result:
		return report
	case <-ctx.Done():
		return nil
	}
}

// dialProbe opens the connection of a probe, and notes how large a packet on that connection can be.
func (n *Node) dialProbe(ctx context.Context, network, address string) (net.Conn, error) {
	// net/http lets a dial outlive its request.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.lifetime, cancel)()
	conn, err := n.dialMember(ctx, network, address)
	if err == nil {
		id, _, _ := strings.Cut(strings.TrimPrefix(address, hostPrefix), ":")
		mtu := interfaceMTU(conn.LocalAddr())
		n.links.update(id, func(l *link) { l.mtu = mtu })
	}
	return conn, err
}

// interfaceMTU returns the MTU of the network interface that has a local address, or 0 if it is unknown.
func interfaceMTU(local net.Addr) int {
	tcp, ok := local.(*net.TCPAddr)
	if !ok {
		return 0
	}

	interfaces, _ := net.Interfaces()
	for _, i := range interfaces {
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if network, ok := a.(*net.IPNet); ok && network.IP.Equal(tcp.IP) {
				return i.MTU
			}
		}
	}
	return 0
}

func (n *Node) probeLarge(ctx context.Context, client *http.Client, id string) {
	before := n.links.get(id)
	err := echo(ctx, client, id, min(max(before.mtu, ethernetMTU), jumboMTU))
	timedOut := err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded)
	n.links.update(id, func(l *link) {
		l.echoed = err == nil
		if err == nil {
			l.largeFailures = 0
		} else if timedOut && before.report != nil && l.report != nil {
			l.largeFailures++
		}
	})

	switch drops := n.links.get(id).dropsLargePackets(); {
	case drops && !before.dropsLargePackets():
		n.opts.Log.Error().Str("node", id).
			Msg("large packets are lost between this node and another, while small ones pass: check the MTU of both")
	case err == nil && before.dropsLargePackets():
		n.opts.Log.Info().Str("node", id).Msg("large packets pass again")
	}
}

// echo sends size bytes to a member, and reads as many.
func echo(ctx context.Context, client *http.Client, id string, size int) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+hostPrefix+id+echoPath,
		bytes.NewReader(make([]byte, size)))
	if err != nil {
		return err
	}

	resp, err := client.Do(r)
	if err != nil {
		return err
	}
	defer drain(resp.Body)

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("node %s: %s", id, resp.Status)
	}
	_, err = io.CopyN(io.Discard, resp.Body, int64(size))
	return err
}

func handleEcho(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, jumboMTU))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	// Without the header, the body is a single write.
	if http.NewResponseController(w).Flush() == nil {
		_, _ = w.Write(body) // the caller may be gone
	}
}

func (f *forwarder) handleLinks(w http.ResponseWriter, _ *http.Request) {
	n := f.node
	report := linkReport{CanVote: n.canJoinQuorum()}

	voters, quorum := n.otherVoters()
	votes := 1
	for id, l := range n.links.all() {
		switch {
		case l.report != nil && l.echoed:
			report.Working = append(report.Working, id)
			if l.report.CanVote && slices.Contains(l.report.Working, n.opts.NodeID) && slices.Contains(voters, id) {
				votes++
			}
		case l.smallFailures >= maxSmallFailures || l.dropsLargePackets():
			report.Broken = append(report.Broken, id)
		}
	}

	report.CanLead = report.CanVote && !n.opts.Suspended && votes >= quorum
	_ = json.NewEncoder(w).Encode(report) // the caller may be gone
}
