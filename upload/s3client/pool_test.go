package s3client

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

func (b *testBucket) put(t *testing.T) error {
	return b.Put(t.Context(), "k", "text/plain", []byte("x"))
}

// putConcurrently sends n requests that are all in flight at once, so it leaves n idle connections.
func (b *testBucket) putConcurrently(t *testing.T, n int) {
	b.s3.Script(fakes3.Rule{Times: n, Delay: time.Second})
	var puts sync.WaitGroup
	for range n {
		puts.Go(func() {
			if err := b.put(t); err != nil {
				t.Error(err)
			}
		})
	}
	puts.Wait()
}

// sicknesses are answers that a connection may give to every request.
var sicknesses = map[string]fakes3.Rule{
	"503":             {Status: 503},
	"502 with a page": {Status: 502, Body: "<html>Bad Gateway</html>"},
	"429":             {Status: 429},
	"400 throttling":  {Status: 400, Code: "ThrottlingException"},
	"invalid 200":     {Status: 200, Body: "<html>Welcome</html>"},
}

// However many connections lead to a sick server, a request fails only one attempt, and the next none.
func TestRetryUsesNewConnection(t *testing.T) {
	for name, rule := range sicknesses {
		for _, conns := range []int{1, 20} {
			t.Run(fmt.Sprint(name, ", ", conns), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.MaxConns = conns })
					b.putConcurrently(t, conns)
					b.s3.SickenConnections(rule)
					if err := errors.Join(b.put(t), b.put(t)); err != nil {
						t.Fatal(err)
					}
					if sent := b.s3.Requests()[conns:]; len(sent) != 3 {
						t.Errorf("sent:\n%s", fakes3.Transcript(sent))
					}
				})
			})
		}
	}
}

// Probes and calls of Glue make one attempt, and so does a request that is rejected.
func TestNextCallAvoidsFailedConnection(t *testing.T) {
	probe := func(t *testing.T, b *testBucket) func() error {
		probes := b.ForProbes()
		t.Cleanup(probes.Close)
		return func() error { return probes.Probe(t.Context(), "queen") }
	}

	glue := func(t *testing.T, b *testBucket) func() error {
		b.s3.SetCredentials(fakes3.Credentials{Access: "key"}) // the server cannot check Glue's signatures
		b.s3.Script(fakes3.Rule{Status: 200, Body: `{"Table": {"VersionId": "1"}}`})
		g := b.Glue(b.s3.Endpoint(), "db", time.Now)
		t.Cleanup(g.Close)
		return func() error {
			_, err := g.GetTable(t.Context(), "orders")
			return err
		}
	}

	put := func(t *testing.T, b *testBucket) func() error { return func() error { return b.put(t) } }
	noBucket := fakes3.Rule{Status: 404, Code: "NoSuchBucket"}
	for name, c := range map[string]struct {
		client func(*testing.T, *testBucket) func() error
		rule   fakes3.Rule
	}{
		"probe, 503":        {probe, sicknesses["503"]},
		"probe, no bucket":  {probe, noBucket},
		"Glue, 503":         {glue, sicknesses["503"]},
		"Glue, invalid 200": {glue, sicknesses["invalid 200"]},
		"PUT, no bucket":    {put, noBucket},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				call := c.client(t, b)
				before := call()
				b.s3.SickenConnections(c.rule)
				if sick, after := call(), call(); before != nil || sick == nil || after != nil {
					t.Errorf("before: %v\non the sick connection: %v\nafter: %v", before, sick, after)
				}
			})
		})
	}
}

// Each failure costs one connection, and a missing key costs none.
func TestFailuresKeepHealthyConnections(t *testing.T) {
	for _, deny := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{DenyMissingKeys: deny}, nil)
			b.putConcurrently(t, 30)
			b.s3.Script(fakes3.Rule{Times: 3, Status: 500})
			if err := b.put(t); err != nil {
				t.Fatal(err)
			}
			_, _, _ = b.Get(t.Context(), "missing", 1)
			b.putConcurrently(t, 30)
			if n := b.s3.Connections(); n != 33 {
				t.Errorf("%d connections were opened, want 33", n)
			}
		})
	}
}

// A connection that never fails is replaced too, so that the client follows a name that has moved.
func TestBusyConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		for range 24 { // 12 minutes
			if err := b.put(t); err != nil {
				t.Fatal(err)
			}
			time.Sleep(30 * time.Second)
		}
		if n := b.s3.Connections(); n != 3 {
			t.Errorf("%d connections were opened, want 3", n)
		}
	})
}

// countedConn decrements open when it is closed.
type countedConn struct {
	net.Conn
	open *atomic.Int32
	once sync.Once
}

func (c *countedConn) Close() error {
	c.once.Do(func() { c.open.Add(-1) })
	return c.Conn.Close()
}

// A retry that needs a new connection closes an idle one if the limit is reached.
func TestRetriesKeepConnectionLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var open atomic.Int32
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
			o.MaxConns = 4
			o.Random = func() float64 { return 0 }
			dial := o.Dial
			o.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if n := open.Add(1); n > 4 {
					t.Errorf("%d connections are open", n)
				}
				c, err := dial(ctx, network, addr)
				return &countedConn{Conn: c, open: &open}, err
			}
		})
		b.s3.Script(fakes3.Rule{Times: 8, Status: 500, Header: http.Header{"Retry-After": {"10"}}})
		b.putConcurrently(t, 16)
	})
}

// resolveTo makes every name resolve to the given IPv4 addresses, in that order.
func resolveTo(t *testing.T, ips ...netip.Addr) {
	answer := func(c net.Conn) {
		defer c.Close()
		query := make([]byte, 512)
		n, err := c.Read(query)
		if err != nil {
			return
		}

		// The query has a length, a header of 12 bytes, and a question: a name, a type and a class.
		query = query[2:n]
		reply := query[:12+slices.Index(query[12:], 0)+5]
		copy(reply[2:], []byte{0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0})
		if isTypeA := reply[len(reply)-3] == 1; isTypeA {
			reply[7] = byte(len(ips))
			for _, ip := range ips {
				reply = slices.Concat(reply, []byte{0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4}, ip.AsSlice())
			}
		}
		_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
	}

	original := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = original })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answer(server)
		return client, nil
	}}
}

// overTCP makes a client use its own dialer, and shortens the delays between attempts.
func overTCP(t *testing.T, endpoint string, policy *EndpointPolicy) *testBucket {
	b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
		o.Endpoint = endpoint
		o.Dial = nil
		o.Policy = policy
		o.Random = func() float64 { return 0 }
	})
	b.conns.template.Proxy = nil // ignore any proxy in the environment
	return b
}

// The first address of a name accepts connections and answers 503. When the second address fails too, the
// first gets another turn.
func TestRetryTriesNextAddress(t *testing.T) {
	for _, policy := range []*EndpointPolicy{nil, {}} {
		var sick atomic.Value
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("ETag", `"1"`)
			if r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr).IP.String() == sick.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})}
		defer server.Close()

		ips := []netip.Addr{netip.MustParseAddr("127.0.0.2"), netip.MustParseAddr("127.0.0.3")}
		port := 0
		for _, ip := range ips {
			l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: ip.AsSlice(), Port: port})
			if err != nil {
				t.Skipf("this test needs several loopback addresses: %v", err)
			}
			port = l.Addr().(*net.TCPAddr).Port
			go func() { _ = server.Serve(l) }()
		}

		resolveTo(t, ips...)
		b := overTCP(t, fmt.Sprintf("http://store.test:%d", port), policy)
		for i, ip := range ips {
			sick.Store(ip.String())
			if err := b.put(t); err != nil || b.count("put 503") != i+1 {
				t.Fatalf("%s is sick: %v, attempts: %v", ip, err, b.counts)
			}
		}
	}
}

// The kernel must not go on sending a PUT that has been given up.
func TestCancelledPutResetsConnection(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	b := overTCP(t, "http://"+l.Addr().String(), nil)

	ctx, cancel := context.WithCancel(t.Context())
	var put sync.WaitGroup
	put.Go(func() { _ = b.Put(ctx, "k", "text/plain", fakes3.Pattern(1<<20)) })
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	_, _ = server.Read(make([]byte, 1))

	cancel()
	put.Wait()
	if n, err := io.Copy(io.Discard, server); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the server has read %d bytes and then got %v, want a reset", n, err)
	}
}
