package kafka

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A proxy forwards Kafka connections to nodes, and counts what producers send. With faults, it:
//   - names another node as the leader every 150 ms,
//   - holds every 7th produce request for 200 ms, so that later ones can overtake it,
//   - holds every 5th produce response for 20 ms,
//   - closes the connection instead of passing on every 23rd produce response.
type proxy struct {
	faults bool
	// edit, if set, may change or hold a response. If it returns nil, the connection is closed.
	edit func(node string, request kmsg.Request, frame []byte) []byte

	mu     sync.Mutex
	counts map[event]int
}

// An event is something that happened to a produce request for a topic.
type event struct {
	topic string
	kind  string // "request", "response", "node", "codec", or "first" of its connection
	value any    // the address of the node, or the name of the codec
}

var codecs = []string{"none", "gzip", "snappy", "lz4", "zstd"} // in the order of their numbers

const dropEvery = 23

func newProxy(faults bool) *proxy { return &proxy{faults: faults, counts: map[event]int{}} }

// add adds n to the count of an event, and returns the sum.
func (p *proxy) add(e event, n int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts[e] += n
	return p.counts[e]
}

func (p *proxy) count(e event) int { return p.add(e, 0) }

// listen returns an address that leads to node until the test ends.
func (p *proxy) listen(t *testing.T, node string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { p.serve(t, conn, node) })
		}
	})

	t.Cleanup(func() {
		listener.Close()
		wg.Wait()
	})
	return listener.Addr().String()
}

func (p *proxy) serve(t *testing.T, client net.Conn, node string) {
	defer client.Close()
	server, err := net.Dial("tcp", node)
	if err != nil {
		return
	}
	defer server.Close()
	defer context.AfterFunc(t.Context(), func() { server.Close() })()

	var requests sync.Map // by correlation ID
	var wg sync.WaitGroup
	wg.Go(func() {
		defer server.Close()
		var first sync.Once
		forward(server, client, func(frame []byte) []byte {
			id, request := parseRequest(t, frame)
			requests.Store(id, request)
			produce, ok := request.(*kmsg.ProduceRequest)
			if ok {
				first.Do(func() { p.add(event{topic: produce.Topics[0].Topic, kind: "first"}, 1) })
				p.beforeProduce(produce, node)
			}
			return frame
		})
	})

	forward(client, server, func(frame []byte) []byte {
		request, _ := requests.LoadAndDelete(int32(binary.BigEndian.Uint32(frame)))
		if p.edit != nil {
			return p.edit(node, request.(kmsg.Request), frame)
		}
		if !p.faults {
			return frame
		}

		switch request := request.(type) {
		case *kmsg.MetadataRequest:
			return setLeader(t, request, frame, int(time.Now().UnixMilli()/150))
		case *kmsg.ProduceRequest:
			n := p.add(event{topic: request.Topics[0].Topic, kind: "response"}, 1)
			if n%dropEvery == 0 {
				return nil
			}
			if n%5 == 0 {
				time.Sleep(20 * time.Millisecond)
			}
		}
		return frame
	})

	client.Close()
	wg.Wait()
}

func (p *proxy) beforeProduce(request *kmsg.ProduceRequest, node string) {
	const codecByte = 22 // of a record batch
	topic := request.Topics[0]
	p.add(event{topic: topic.Topic, kind: "codec", value: codecs[topic.Partitions[0].Records[codecByte]&7]}, 1)
	p.add(event{topic: topic.Topic, kind: "node", value: node}, 1)
	n := p.add(event{topic: topic.Topic, kind: "request"}, 1)
	if p.faults && n%7 == 0 {
		time.Sleep(200 * time.Millisecond)
	}
}

// forward copies frames through edit, until a connection fails or edit returns nil.
func forward(to, from net.Conn, edit func([]byte) []byte) {
	for {
		var size uint32
		if err := binary.Read(from, binary.BigEndian, &size); err != nil {
			return
		}
		frame := make([]byte, size)
		if _, err := io.ReadFull(from, frame); err != nil {
			return
		}
		frame = edit(frame)
		if frame == nil {
			return
		}
		if _, err := to.Write(kbin.AppendBytes(nil, frame)); err != nil {
			return
		}
	}
}

// parseRequest returns the correlation ID and the request. It reads only a produce request's body.
func parseRequest(t *testing.T, frame []byte) (int32, kmsg.Request) {
	r := kbin.Reader{Src: frame}
	request := kmsg.RequestForKey(r.Int16())
	request.SetVersion(r.Int16())
	id := r.Int32()
	r.NullableString() // the client ID
	if request.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	if request.Key() == kmsg.Produce.Int16() {
		if err := request.ReadFrom(r.Src); err != nil {
			t.Errorf("parse a produce request: %v", err)
		}
	}
	return id, request
}

// setLeader rewrites a Metadata response, so that the node whose turn it is becomes the leader.
func setLeader(t *testing.T, request *kmsg.MetadataRequest, frame []byte, turn int) []byte {
	header := 4 // the correlation ID
	if request.IsFlexible() {
		header++ // an empty list of tags
	}
	response := kmsg.MetadataResponse{Version: request.Version}
	if err := response.ReadFrom(frame[header:]); err != nil {
		t.Errorf("parse a Metadata response: %v", err)
		return nil
	}
	for _, topic := range response.Topics {
		for i := range topic.Partitions {
			topic.Partitions[i].Leader = response.Brokers[turn%len(response.Brokers)].NodeID
		}
	}
	return response.AppendTo(frame[:header:header])
}
