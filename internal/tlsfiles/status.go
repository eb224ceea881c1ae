package tlsfiles

import (
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

const (
	day = 24 * time.Hour
	// warningPeriod is how long before its end a certificate counts as expiring.
	warningPeriod = 14 * day
	// A certificate with a lifetime below shortLived would always be expiring. A program renews
	// such a certificate, usually when a third of the lifetime is left. So only the last quarter counts.
	shortLived = 8 * day
)

// Status describes the files that are in use. Of the certificate, its chain and the CA that has
// signed it, Status names the one that has to be renewed first.
type Status struct {
	File     string // the path of the file with that certificate
	Subject  string
	NotAfter time.Time
	// Expiring means that less than two weeks are left, or less than a quarter of a lifetime of up to
	// a week. An expired certificate has both Expiring and Expired.
	Expiring, Expired bool
	// ReloadError says why the present content of the files is not in use. It is "" if it is in use.
	ReloadError string
}

// String says when the certificate expires, as in `certificate "CN=a" in a.pem expires at …`.
func (s Status) String() string {
	verb := "expires"
	if s.Expired {
		verb = "expired"
	}
	return fmt.Sprintf("certificate %.200q in %s %s at %s", s.Subject, s.File, verb, formatTime(s.NotAfter))
}

// Status reads no file.
func (r *Reloader) Status() Status {
	b := r.current.Load()
	now := r.opts.Now()
	certs := b.path()
	expiring := slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return !isExpiring(c, now) })
	if len(expiring) > 0 {
		certs = expiring
	}
	first := slices.MinFunc(certs, compareExpiry)
	s := Status{
		File:        r.opts.Cert,
		Subject:     first.Subject.String(),
		NotAfter:    first.NotAfter,
		Expiring:    len(expiring) > 0,
		Expired:     now.After(first.NotAfter),
		ReloadError: *r.failure.Load(),
	}
	if first == b.issuer {
		s.File = r.opts.CA
	}
	return s
}

func isExpiring(c *x509.Certificate, now time.Time) bool {
	period := warningPeriod
	if lifetime := c.NotAfter.Sub(c.NotBefore); lifetime < shortLived {
		period = lifetime / 4
	}
	return c.NotAfter.Sub(now) < period
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// path returns the certificates that must all be valid.
func (b *bundle) path() []*x509.Certificate {
	if b.issuer == nil {
		return b.chain
	}
	return append(slices.Clip(b.chain), b.issuer)
}

// findIssuer returns the CA that has signed the end of a chain, or nil. The other CAs do not matter,
// because a bundle often keeps an old CA. If the CA was renewed with the same key, its last
// certificate counts.
func findIssuer(chain, cas []*x509.Certificate) *x509.Certificate {
	last := chain[len(chain)-1]
	cas = slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool {
		return last.CheckSignatureFrom(ca) != nil
	})
	if len(cas) == 0 {
		return nil
	}
	return slices.MaxFunc(cas, compareExpiry)
}
