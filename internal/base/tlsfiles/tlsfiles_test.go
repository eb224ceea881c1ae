package tlsfiles_test

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"queen/internal/base/tlsfiles"
	"queen/internal/testutil/certtest"
)

const day = 24 * time.Hour

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// write replaces the content of a file with that of other files.
func write(t *testing.T, path string, sources ...string) {
	t.Helper()
	var text []byte
	for _, source := range sources {
		part, err := os.ReadFile(source)
		must(t, err)
		text = append(text, part...)
	}
	must(t, os.WriteFile(path, text, 0o600))
}

// run opens the files, and reloads them until the test ends.
func run(t *testing.T, opts tlsfiles.Options) *tlsfiles.Reloader {
	t.Helper()
	opts.Now = time.Now
	r, err := tlsfiles.Open(opts)
	must(t, err)
	stop := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() { r.Run(stop) })
	t.Cleanup(func() {
		close(stop)
		running.Wait()
	})
	synctest.Wait()
	return r
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func servedHost(c *tls.Config) string {
	cert, _ := c.GetCertificate(&tls.ClientHelloInfo{})
	return cert.Leaf.DNSNames[0]
}

func TestCertificateAndKeyAreReplacedOneAfterTheOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := certtest.New(t)
		cert, key := ca.Node(t, "old")
		newCert, newKey := ca.Node(t, "new")
		var log strings.Builder
		r := run(t, tlsfiles.Options{Cert: cert, Key: key, Log: zerolog.New(&log)})
		server := r.Server()

		write(t, cert, newCert)
		pass(time.Minute)
		if got := r.Status().ReloadError; servedHost(server) != "old" || !strings.Contains(got, key) {
			t.Errorf("with the old key: serving %s, with the error %q", servedHost(server), got)
		}
		write(t, key, newKey)
		pass(time.Second)
		if got := r.Status().ReloadError; servedHost(server) != "new" || got != "" {
			t.Errorf("with the new key: serving %s, with the error %q", servedHost(server), got)
		}
		pass(time.Minute)
		if text := log.String(); strings.Count(text, "cannot reload") != 1 || strings.Count(text, "loaded TLS") != 2 {
			t.Errorf("log:\n%s", text)
		}
	})
}

func TestSwapOfASymbolicLinkIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, dir := certtest.New(t), t.TempDir()
		at := func(name string) string { return filepath.Join(dir, name) }
		publish := func(host string) { // as the kubelet does
			cert, key := ca.Node(t, host)
			must(t, os.Mkdir(at(host), 0o700))
			write(t, at(host+"/tls.crt"), cert)
			write(t, at(host+"/tls.key"), key)
			must(t, errors.Join(os.Symlink(host, at("..tmp")), os.Rename(at("..tmp"), at("..data"))))
		}

		publish("old")
		must(t, errors.Join(os.Symlink("..data/tls.crt", at("tls.crt")), os.Symlink("..data/tls.key", at("tls.key"))))
		server := run(t, tlsfiles.Options{Cert: at("tls.crt"), Key: at("tls.key")}).Server()

		publish("new")
		pass(time.Second)
		if got := servedHost(server); got != "new" {
			t.Errorf("serving %s", got)
		}
	})
}

// connect returns the errors of both ends of a handshake with a server whose host is "node".
func connect(client, server *tlsfiles.Reloader) error {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	_ = a.SetDeadline(time.Now().Add(time.Millisecond)) // after a failure, both ends may write at once
	_ = b.SetDeadline(time.Now().Add(time.Millisecond))
	clientConfig, serverConfig := client.Mutual(), server.Mutual()
	clientConfig.ServerName = "node"
	serverConfig.SessionTicketsDisabled = true // the client does not read them
	done := make(chan error)
	go func() { done <- tls.Server(b, serverConfig).Handshake() }()
	return errors.Join(tls.Client(a, clientConfig).Handshake(), <-done)
}

func TestNodeMovesToAnotherCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		oldCA, newCA := certtest.New(t), certtest.New(t)
		cert, key := oldCA.Node(t, "node")
		r := run(t, tlsfiles.Options{Cert: cert, Key: key, CA: oldCA.CA, Host: "node"})
		oldPeer := oldCA.Open(t, cert, key)
		newCert, newKey := newCA.Node(t, "node")
		newPeer := newCA.Open(t, newCert, newKey)

		write(t, cert, newCert)
		write(t, key, newKey)
		write(t, oldCA.CA, newCA.CA)
		pass(time.Second)
		must(t, errors.Join(connect(r, newPeer), connect(newPeer, r)))
		if connect(r, oldPeer) == nil || connect(oldPeer, r) == nil {
			t.Error("a peer of the old CA is still accepted")
		}
	})
}

func TestBrokenRenewalKeepsThePreviousFiles(t *testing.T) {
	type renewal func(t *testing.T, ca *certtest.Authority, cert, key string)
	replace := func(t *testing.T, ca *certtest.Authority, host, cert, key string) {
		newCert, newKey := ca.Node(t, host)
		write(t, cert, newCert)
		write(t, key, newKey)
	}

	for want, renew := range map[string]renewal{
		"no such file": func(t *testing.T, _ *certtest.Authority, _, key string) { must(t, os.Remove(key)) },
		"any PEM data": func(t *testing.T, _ *certtest.Authority, cert, _ string) { write(t, cert) },
		"no PEM certificate in": func(t *testing.T, ca *certtest.Authority, _, _ string) {
			write(t, ca.CA)
		},
		"unknown authority": func(t *testing.T, _ *certtest.Authority, cert, key string) {
			replace(t, certtest.New(t), "node", cert, key)
		},
		"valid for other, not node": func(t *testing.T, ca *certtest.Authority, cert, key string) {
			replace(t, ca, "other", cert, key)
		},
		"to 1999-12-31T00:00:00Z": func(t *testing.T, ca *certtest.Authority, _, _ string) {
			ca.NotAfter = time.Now().Add(-day)
			ca.Node(t, "node")
		},
		"only from 2000-01-02T00:00:00Z": func(t *testing.T, ca *certtest.Authority, _, _ string) {
			ca.NotBefore = time.Now().Add(day)
			ca.Node(t, "node")
		},
	} {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca := certtest.New(t)
				cert, key := ca.Node(t, "node")
				r := run(t, tlsfiles.Options{Cert: cert, Key: key, CA: ca.CA, Host: "node"})
				peer := ca.Open(t, cert, key)

				renew(t, ca, cert, key)
				pass(time.Second)
				err := errors.Join(connect(r, peer), connect(peer, r))
				if got := r.Status().ReloadError; err != nil || !strings.Contains(got, want) {
					t.Errorf("the status has %q, want %q; connecting: %v", got, want, err)
				}
			})
		})
	}
}

func TestStatusNamesWhatHasToBeRenewed(t *testing.T) {
	now := time.Unix(2e9, 0)
	const far = 1000 * day
	for name, c := range map[string]struct {
		lifetime, left, caLeft time.Duration
		inChain                bool // the CA's certificate is in the chain, and there is no CA file
		want                   string
	}{
		"more than two weeks":     {lifetime: 90 * day, left: 14*day + time.Hour, caLeft: far},
		"less than two weeks":     {lifetime: 30 * day, left: 14*day - time.Hour, caLeft: far, want: "expiring cert"},
		"expired":                 {lifetime: 90 * day, left: -time.Second, caLeft: far, want: "expired cert"},
		"short-lived":             {lifetime: day, left: 7 * time.Hour, caLeft: far},
		"short-lived, overdue":    {lifetime: day, left: 5 * time.Hour, caLeft: far, want: "expiring cert"},
		"the CA of a short-lived": {lifetime: day, left: day, caLeft: 10 * day, want: "expiring CA"},
		"the issuer":              {lifetime: far, left: 90 * day, caLeft: -day, inChain: true, want: "expired cert"},
		"the CA":                  {lifetime: far, left: 90 * day, caLeft: -day, want: "expired CA"},
	} {
		ca := certtest.NewUntil(t, now.Add(c.caLeft))
		ca.NotAfter = now.Add(c.left)
		ca.NotBefore = ca.NotAfter.Add(-c.lifetime)

		opts := tlsfiles.Options{Now: func() time.Time { return now }}
		opts.Cert, opts.Key = ca.Node(t, "node")
		if c.inChain {
			write(t, opts.Cert, opts.Cert, ca.CA)
		} else {
			opts.CA = ca.CA
			write(t, ca.CA, certtest.NewUntil(t, now.Add(-day)).CA, ca.CA) // an expired CA that is not in use
		}

		r, err := tlsfiles.Open(opts)
		must(t, err)
		s := r.Status()

		file := map[string]string{opts.Cert: "cert", ca.CA: "CA"}[s.File]
		got := ""
		if s.Expired {
			got = "expired " + file
		} else if s.Expiring {
			got = "expiring " + file
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q: %+v", name, got, c.want, s)
		}
	}
}

func TestErrorOfOpenNamesTheFile(t *testing.T) {
	ca, dir := certtest.New(t), t.TempDir()
	cert, key := ca.Node(t, "node")
	_, otherKey := ca.Node(t, "other")
	write(t, filepath.Join(dir, "empty"))
	for _, bad := range []string{filepath.Join(dir, "none"), filepath.Join(dir, "empty"), otherKey} {
		for _, opts := range []tlsfiles.Options{
			{Cert: bad, Key: key, CA: ca.CA}, {Cert: cert, Key: bad, CA: ca.CA}, {Cert: cert, Key: key, CA: bad},
		} {
			if _, err := tlsfiles.Open(opts); err == nil || !strings.Contains(err.Error(), bad) {
				t.Errorf("%+v: %v", opts, err)
			}
		}
	}
}

func TestHalfWrittenFileIsKeptOut(t *testing.T) {
	for _, written := range []int{3, 28, 300} {
		for _, file := range []string{"cert", "CA"} {
			synctest.Test(t, func(t *testing.T) {
				ca := certtest.New(t)
				cert, key := ca.Node(t, "node")
				r := run(t, tlsfiles.Options{Cert: cert, Key: key, CA: ca.CA})

				path := map[string]string{"cert": cert, "CA": ca.CA}[file]
				before, err := os.Stat(path)
				must(t, err)
				write(t, path, path, certtest.New(t).CA)
				must(t, os.Truncate(path, before.Size()+int64(written)))

				pass(time.Second)
				if got := r.Status().ReloadError; !strings.Contains(got, path+" has an incomplete") {
					t.Errorf("%s with %d bytes of another block: the status has %q", file, written, got)
				}
			})
		}
	}
}

func TestExpiredCertificateThatIsNotNeededIsIgnored(t *testing.T) {
	for _, mutual := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ca := certtest.New(t)
			var opts tlsfiles.Options
			opts.Cert, opts.Key = ca.Node(t, "old")
			if mutual {
				opts.CA = ca.CA
			}
			r := run(t, opts)

			cert, key := ca.Node(t, "new")
			write(t, opts.Cert, cert, ca.CA, certtest.NewUntil(t, time.Now().Add(-day)).CA)
			write(t, opts.Key, key)
			pass(time.Second)
			if s := r.Status(); servedHost(r.Server()) != "new" || s.Expiring {
				t.Errorf("mutual=%t: serving %s; %s; %s", mutual, servedHost(r.Server()), s, s.ReloadError)
			}
		})
	}
}

func TestPathLeadsThroughAnIntermediateCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := certtest.New(t)
		root.NotAfter = time.Now().Add(day)
		intermediate := root.Intermediate(t)
		intermediate.NotAfter = time.Now().Add(90 * day)
		cert, key := intermediate.Node(t, "node")
		alone := root.Open(t, cert, key).Status()
		write(t, cert, cert, intermediate.CA)
		s := root.Open(t, cert, key).Status()
		if !s.Expiring || !s.NotAfter.Equal(root.NotAfter) || s.File != cert {
			t.Errorf("the status says: %s", s)
		}
		if s.Rejects(s) || !s.Rejects(alone) {
			t.Errorf("rejected with the intermediate CA: %t; without it: %t", s.Rejects(s), s.Rejects(alone))
		}
	})
}
