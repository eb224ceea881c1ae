// Package certtest generates CA and node certificates for tests, as PEM files.
package certtest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"queen/internal/base/tlsfiles"
)

// Authority signs certificates.
type Authority struct {
	CA string // path of the CA certificate
	// NotBefore and NotAfter are the dates of the certificates that are issued from now on.
	NotBefore, NotAfter time.Time

	dir  string
	key  *ecdsa.PrivateKey
	cert *x509.Certificate
}

// New creates a certificate authority. Its files are removed when the test ends.
func New(t *testing.T) *Authority {
	t.Helper()
	return NewUntil(t, time.Unix(1<<32, 0))
}

// NewUntil is New for a CA that expires at notAfter.
func NewUntil(t *testing.T, notAfter time.Time) *Authority {
	t.Helper()
	// The clock of a synctest bubble starts in 2000.
	a := &Authority{NotBefore: time.Unix(0, 0), NotAfter: notAfter, dir: t.TempDir(), key: newKey(t)}
	der := a.sign(t, &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign},
		&a.key.PublicKey)
	a.CA = a.write(t, "ca.pem", "CERTIFICATE", der)
	var err error
	if a.cert, err = x509.ParseCertificate(der); err != nil {
		t.Fatal(err)
	}
	return a
}

// Intermediate returns a CA whose certificate this one has signed.
func (a *Authority) Intermediate(t *testing.T) *Authority {
	t.Helper()
	b := NewUntil(t, a.NotAfter)
	b.CA = b.write(t, "ca.pem", "CERTIFICATE", a.sign(t, b.cert, &b.key.PublicKey))
	return b
}

// Node issues a certificate for a host name or IP address and returns the paths of the certificate
// and its key. Another call for the same host replaces these files.
func (a *Authority) Node(t *testing.T, host string) (cert, key string) {
	t.Helper()
	k := newKey(t)
	template := &x509.Certificate{
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if ip := net.ParseIP(host); ip != nil {
		template.IPAddresses = []net.IP{ip}
	} else {
		template.DNSNames = []string{host}
	}

	signed := a.sign(t, template, &k.PublicKey)
	der, err := x509.MarshalECPrivateKey(k)
	if err != nil {
		t.Fatal(err)
	}
	return a.write(t, host+".pem", "CERTIFICATE", signed), a.write(t, host+"-key.pem", "EC PRIVATE KEY", der)
}

// Open loads a certificate and its key for mutual TLS with this CA.
func (a *Authority) Open(t *testing.T, cert, key string) *tlsfiles.Reloader {
	t.Helper()
	now := time.Now //nolint:forbidigo // crypto/tls checks the dates on this clock too.
	r, err := tlsfiles.Open(tlsfiles.Options{Cert: cert, Key: key, CA: a.CA, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func (a *Authority) sign(t *testing.T, c *x509.Certificate, key *ecdsa.PublicKey) []byte {
	t.Helper()
	c.SerialNumber = big.NewInt(1)
	c.Subject = pkix.Name{CommonName: "queen"}
	c.NotBefore = a.NotBefore
	c.NotAfter = a.NotAfter

	parent := a.cert
	if parent == nil {
		parent = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, key, a.key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func (a *Authority) write(t *testing.T, name, kind string, der []byte) string {
	t.Helper()
	path := filepath.Join(a.dir, name)
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
