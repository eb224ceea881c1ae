package node

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"queen/internal/logline"
)

// certCheckInterval is the minimum time between two reads of the certificate files.
const certCheckInterval = time.Second

// certReloader provides the certificate of the HTTP ports. A handshake rereads the certificate and
// key files, at most once a second. Rereading works no matter how the files are replaced. While the
// files are unusable, for example when only one of the two has been updated, the previous
// certificate stays in use.
type certReloader struct {
	opts    Options
	current atomic.Pointer[tls.Certificate]

	mu        sync.Mutex // held while the files are read; other handshakes do not wait for it
	checked   time.Time
	lastError string // so that each failure is logged once
}

// newTLSConfig returns the TLS configuration of the HTTP ports, or nil if TLS is off.
func newTLSConfig(opts Options) (*tls.Config, error) {
	if opts.Config.Security.TLSCert == "" {
		return nil, nil
	}
	r := &certReloader{opts: opts}
	if err := r.load(); err != nil {
		return nil, err
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}, GetCertificate: r.get}, nil
}

func (r *certReloader) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	if !r.mu.TryLock() {
		return r.current.Load(), nil
	}
	defer r.mu.Unlock()
	if r.opts.Now().Sub(r.checked) >= certCheckInterval {
		if err := r.load(); err != nil && err.Error() != r.lastError {
			r.lastError = err.Error()
			log := logline.Named(r.opts.Log, "http")
			log.Warn().Err(err).Msg("cannot reload the TLS certificate, keeping the previous one")
		}
	}
	return r.current.Load(), nil
}

// load reads the files and makes their certificate current. The caller holds mu.
func (r *certReloader) load() error {
	r.checked = r.opts.Now()
	files := r.opts.Config.Security
	cert, err := tls.LoadX509KeyPair(files.TLSCert, files.TLSKey)
	if err != nil {
		return fmt.Errorf("load QUEEN_TLS_CERT=%s and QUEEN_TLS_KEY=%s: %w", files.TLSCert, files.TLSKey, err)
	}
	r.lastError = ""
	if old := r.current.Swap(&cert); old == nil || !slices.EqualFunc(old.Certificate, cert.Certificate, bytes.Equal) {
		log := logline.Named(r.opts.Log, "http")
		log.Info().Str("file", files.TLSCert).Str("expires", cert.Leaf.NotAfter.Format(time.RFC3339)).
			Msg("loaded TLS certificate")
	}
	return nil
}
