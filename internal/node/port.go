package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/rs/zerolog"

	"queen/broker/api"
	"queen/internal/base/logline"
)

// Grace periods for requests at shutdown. Long polls complete immediately.
const (
	bodyGrace     = 2 * time.Second  // to receive the rest of a request
	listenerGrace = 30 * time.Second // to handle the request and send the response
)

// port is a port for clients. Each port has its own connection limit, so a flood on one port cannot
// lock clients out of another port.
type port struct {
	listener *limitListener
	tls      *tls.Config // nil: TLS is off
	server   portServer  // nil until the port is served
}

// portServer is an http.Server or a kafka.Server.
type portServer interface {
	Shutdown(context.Context) error
	Close() error
}

// httpPort is a port that serves HTTP or HTTPS.
type httpPort struct {
	*port
	startup *api.Startup // answers probes until Node.open installs the real handler
}

// bind binds a port for at most maxConns connections. setting is the name of the port's environment
// variable, for error messages.
func (n *Node) bind(host string, number int, setting string, maxConns int, log zerolog.Logger) (*port, error) {
	address := net.JoinHostPort(host, strconv.Itoa(number))
	tcp, err := net.Listen("tcp", address)
	if err != nil {
		return nil, listenError(address, setting, err)
	}
	p := &port{listener: newLimitListener(tcp, maxConns, log), tls: n.tls}
	n.ports = append(n.ports, p)
	return p, nil
}

// secured returns the listener with TLS, if that is on. TLS wraps the limitListener, so the limits
// also cover handshakes.
func (p *port) secured() net.Listener {
	if p.tls == nil {
		return p.listener
	}
	return tls.NewListener(p.listener, p.tls)
}

// listen binds an HTTP port, and starts to answer health probes on it.
func (n *Node) listen(host string, number int, setting string, maxConns int) (*httpPort, error) {
	log := logline.Named(n.opts.Log, "http")
	bound, err := n.bind(host, number, setting, maxConns, log)
	if err != nil {
		return nil, err
	}

	p := &httpPort{port: bound, startup: api.NewStartup(Version, n.stopping, maxConns/2)}
	server := newServer(p.startup, log)
	p.server = server
	n.serving.Go(func() {
		if err := server.Serve(p.secured()); !errors.Is(err, http.ErrServerClosed) {
			n.opts.Fatal(fmt.Errorf("serve %s: %w", p.addr(), err))
		}
	})
	return p, nil
}

func (p *port) addr() *net.TCPAddr { return p.listener.Addr().(*net.TCPAddr) }

func (p *port) isLoopback() bool { return p.addr().IP.IsLoopback() }

// url returns where a client on this machine reaches the port.
func (p *httpPort) url() string {
	scheme := "http://"
	if p.tls != nil {
		scheme = "https://"
	}
	if p.addr().IP.IsUnspecified() {
		return scheme + "localhost:" + strconv.Itoa(p.addr().Port)
	}
	return scheme + p.addr().String()
}

// shutdown closes the port and waits for its requests, within their grace periods.
func (p *port) shutdown(ctx context.Context, log zerolog.Logger) error {
	if p.server == nil {
		return p.listener.Close()
	}

	graceCtx, cancel := context.WithTimeout(ctx, listenerGrace)
	defer cancel()
	timer := time.AfterFunc(bodyGrace, func() {
		if aborted := p.listener.abortReads(); aborted > 0 {
			log.Warn().Int("requests", aborted).Msg("aborted incomplete requests at shutdown")
		}
	})
	defer timer.Stop()

	err := p.server.Shutdown(graceCtx)
	if err == nil {
		return nil
	}
	if graceCtx.Err() != nil { // slow clients do not make the shutdown fail
		log.Warn().Msg("HTTP shutdown timed out, closing active connections")
		err = nil
	}
	return errors.Join(err, p.server.Close())
}
