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
	// maxShared limits the certificates in a Status, which nodes send to each other.
	maxShared = 16
)

// Status describes the files that are in use. With a CA file, it names the certificate that has to
// be renewed first on the path from the leaf to the CA. Otherwise it names the leaf or its issuer.
type Status struct {
	File     string // the path of the file with that certificate
	Subject  string
	NotAfter time.Time
	// Expiring means that less than two weeks are left, or less than a quarter of a lifetime of up to
	// a week. An expired certificate has both Expiring and Expired.
	Expiring, Expired bool
	// NotBefore is when the leaf becomes valid. With NotYetValid, that is in the future, and Status names the leaf.
	NotBefore   time.Time
	NotYetValid bool
	// Chain and CAs have the certificates of the two files in DER, for Rejects. They are nil without a
	// CA file, and for a file with more than 16 certificates.
	Chain, CAs []byte
	// ReloadError says why the present content of the files is not in use. It is "" if it is in use.
	ReloadError string
}

// String says when the certificate expires, as in `certificate "CN=a" in a.pem expires at …`.
func (s Status) String() string {
	if s.NotYetValid {
		return fmt.Sprintf("certificate %.200q in %s is not valid until %s", s.Subject, s.File, formatTime(s.NotBefore))
	}
	verb := "expires"
	if s.Expired {
		verb = "expired"
	}
	return fmt.Sprintf("certificate %.200q in %s %s at %s", s.Subject, s.File, verb, formatTime(s.NotAfter))
}

// Advice says what to do about the dates of the certificate. It is "" if they are fine.
func (s Status) Advice() string {
	switch {
	case s.NotYetValid:
		return "check the clock, or use a certificate that is valid now"
	case s.Expiring:
		return "renew it"
	}
	return ""
}

// Rejects reports whether none of the CAs of s has signed the certificate of peer, whatever the dates.
// It returns false if that is unknown.
func (s Status) Rejects(peer Status) bool {
	cas, _ := x509.ParseCertificates(s.CAs)
	chain, _ := x509.ParseCertificates(peer.Chain)
	return len(cas) > 0 && len(chain) > 0 && findPath(chain, cas) == nil
}

// Status reads no file.
func (r *Reloader) Status() Status {
	b := r.current.Load()
	now := r.opts.Now()

	certs, leaf := b.path, b.path[0]
	early := now.Before(leaf.NotBefore)
	if early {
		certs = certs[:1]
	}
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
		NotBefore:   leaf.NotBefore,
		NotYetValid: early,
		ReloadError: *r.failure.Load(),
	}
	if !slices.Contains(b.chain, first) {
		s.File = r.opts.CA
	}
	if r.opts.CA != "" {
		s.Chain, s.CAs = share(b.chain), share(b.cas)
	}
	return s
}

func share(certs []*x509.Certificate) (der []byte) {
	if len(certs) > maxShared {
		return nil
	}
	for _, c := range certs {
		der = append(der, c.Raw...)
	}
	return der
}

func isExpiring(c *x509.Certificate, now time.Time) bool {
	period := warningPeriod
	if lifetime := c.NotAfter.Sub(c.NotBefore); lifetime < shortLived {
		period = lifetime / 4
	}
	return c.NotAfter.Sub(now) < period
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// findPath returns the certificates that lead from the first of a chain to one of cas, or nil. It ignores
// the dates, so that an expired certificate can be named. The other certificates do not matter, because
// bundles often keep old ones. Of several certificates with the same key, the one that expires last counts.
func findPath(chain, cas []*x509.Certificate) (path []*x509.Certificate) {
	for next := chain[0]; next != nil; {
		path = append(path, next)
		if slices.ContainsFunc(cas, next.Equal) {
			return path
		}
		if ca := findIssuer(next, cas, nil); ca != nil {
			return append(path, ca)
		}
		next = findIssuer(next, chain, path)
	}
	return nil
}

// findIssuer returns the candidate that has signed c and is not among used, or nil.
func findIssuer(c *x509.Certificate, candidates, used []*x509.Certificate) *x509.Certificate {
	issuers := slices.DeleteFunc(slices.Clone(candidates), func(issuer *x509.Certificate) bool {
		return slices.Contains(used, issuer) || c.CheckSignatureFrom(issuer) != nil
	})
	if len(issuers) == 0 {
		return nil
	}
	return slices.MaxFunc(issuers, compareExpiry)
}
