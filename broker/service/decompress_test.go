package service

import (
	"bytes"
	"compress/gzip"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// One tenant sends 30 compressed bodies, and then another tenant sends one. A single decoder serves
// the bodies that are waiting for it, and is then taken away again.
func TestTenantsTakeTurnsAtTheDecoders(t *testing.T) {
	var body bytes.Buffer
	w := gzip.NewWriter(&body)
	if _, err := io.WriteString(w, "1"); err != nil || w.Close() != nil {
		t.Fatal("cannot compress")
	}
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, nil)
		pool := s.decoders
		for range maxDecoders {
			<-pool
		}
		var clients sync.WaitGroup
		defer clients.Wait()
		send := func(tenant string, decoded *atomic.Int64) {
			call := begin(t, s, admin(tenant))
			clients.Go(func() {
				if plain, err := call.DecompressBody("gzip", body.Bytes()); err == nil && string(plain) == "1" {
					decoded.Add(1)
				}
			})
			synctest.Wait()
		}
		var flood, other atomic.Int64
		for range 30 {
			send("11111111-1111-4111-8111-111111111111", &flood)
		}
		send("22222222-2222-4222-8222-222222222222", &other)

		clients.Go(func() { <-pool })
		synctest.Wait()
		pool <- &decoder{}
		synctest.Wait()
		if other.Load() != 1 || flood.Load() >= maxDecoders {
			t.Errorf("%d bodies of the other tenant were decoded after %d of the flood", other.Load(), flood.Load())
		}
		pool <- &decoder{}
	})
}
