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
	"queen/internal/logline"
)

// Grace periods for requests at shutdown. Long polls complete immediately.
const (
	bodyGrace     = 2 * time.Second  // to receive the rest of a request
	listenerGrace = 30 * time.Second // to handle the request and send the response
)

// httpPort is a port of the node that serves HTTP or HTTPS. Each port has its own connection limit,
// so a flood on one port cannot lock clients out of another port.
type httpPort struct {
	listener *limitListener
	tls      *tls.Config // nil: plain HTTP
	server   *http.Server
	startup  *api.Startup // answers probes until Node.open installs the real handler
}

// listen binds a port for at most maxConns connections, and starts to answer health probes on it.
// setting is the name of the port's environment variable, for error messages.
func (n *Node) listen(host string, port int, setting string, maxConns int) (*httpPort, error) {
	address := net.JoinHostPort(host, strconv.Itoa(port))
	tcp, err := net.Listen("tcp", address)
	if err != nil {
		return nil, listenError(address, setting, err)
	}
	log := logline.Named(n.opts.Log, "http")
	p := &httpPort{
		listener: newLimitListener(tcp, maxConns, log),
		tls:      n.tls,
		startup:  api.NewStartup(Version, n.stopping, maxConns/2),
	}
	p.server = newServer(p.startup, log)
	n.ports = append(n.ports, p)
	var l net.Listener = p.listener
	if p.tls != nil {
		l = tls.NewListener(l, p.tls) // TLS wraps the limitListener, so the limits also cover handshakes
	}
	n.serving.Go(func() {
		if err := p.server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			n.opts.Fatal(fmt.Errorf("serve %s: %w", l.Addr(), err))
		}
	})
	return p, nil
}

func (p *httpPort) addr() *net.TCPAddr { return p.listener.Addr().(*net.TCPAddr) }

func (p *httpPort) isLoopback() bool { return p.addr().IP.IsLoopback() }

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
func (p *httpPort) shutdown(ctx context.Context, log zerolog.Logger) error {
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
