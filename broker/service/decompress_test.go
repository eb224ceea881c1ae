package service

import (
	"bytes"
	"compress/gzip"
	"io"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/pierrec/lz4/v4"

	"queen/stages/record"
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
		send := func(tenant record.TenantID, decoded *atomic.Int64) {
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
			send(record.TenantID{0x11}, &flood)
		}
		send(record.TenantID{0x22}, &other)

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

func TestLZ4BodyIsExactlyOneFrame(t *testing.T) {
	call := begin(t, newService(t, nil), admin(record.TenantID{0x11}))
	text := strings.Repeat("x", 64<<10+1) // a compressed block, and an uncompressed one
	for flags := range 8 {
		var out bytes.Buffer
		w := lz4.NewWriter(&out)
		err := w.Apply(lz4.BlockSizeOption(lz4.Block64Kb), lz4.SizeOption(uint64(flags%2*len(text))),
			lz4.ChecksumOption(flags&2 != 0), lz4.BlockChecksumOption(flags&4 != 0))
		if _, writeErr := io.WriteString(w, text); err != nil || writeErr != nil || w.Close() != nil {
			t.Fatal("cannot compress")
		}

		frame := out.String()
		for i, body := range []string{frame, "", frame[:len(frame)-1], frame + frame, skippableFrame + frame} {
			plain, err := call.DecompressBody("lz4", []byte(body))
			if (err == nil) != (i == 0) || (err == nil && string(plain) != text) {
				t.Errorf("flags %d, body %d: %d bytes, %v", flags, i, len(plain), err)
			}
		}
	}
}

const skippableFrame = "\x50\x2a\x4d\x18\x00\x00\x00\x00" // in lz4 and zstd

// Fuzzers keep their inputs too short to find a decoder that recurses for each frame or block.
func TestRepeatedFramesDoNotOverflowTheStack(t *testing.T) {
	const (
		lz4Header  = "\x04\x22\x4d\x18\x60\x40\x82"
		lz4Legacy  = "\x02\x21\x4c\x18"
		gzipHeader = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x00"
		zstdHeader = "\x28\xb5\x2f\xfd\x00\x68"
		zero       = "\x00\x00\x00\x00"
	)
	call := begin(t, newService(t, nil), admin(record.TenantID{0x11}))
	defer debug.SetMaxStack(debug.SetMaxStack(1 << 20))

	for _, c := range []struct {
		encoding, first, repeated, last string
		valid                           bool
	}{
		{"lz4", "", lz4Legacy, "", false},
		{"lz4", lz4Header + zero, lz4Legacy, zero, false},
		{"lz4", lz4Header, "\x00\x00\x00\x80", zero, true},
		{"gzip", "", gzipHeader + "\x03\x00" + zero + zero, "", true},
		{"gzip", gzipHeader, "\x00\x00\x00\xff\xff", "\x03\x00" + zero + zero, true},
		{"zstd", "", skippableFrame, "", true},
		{"zstd", "", zstdHeader + "\x01\x00\x00", "", true},
		{"zstd", zstdHeader, "\x00\x00\x00", "\x01\x00\x00", true},
		{"snappy", "\x82SNAPPY\x00" + zero + zero, "\x00\x00\x00\x01\x00", "", true},
	} {
		plain, err := call.DecompressBody(c.encoding, []byte(c.first+strings.Repeat(c.repeated, 50_000)+c.last))
		if len(plain) > 0 || (err == nil) != c.valid {
			t.Errorf("%s with repeated %q: %d bytes, %v", c.encoding, c.repeated, len(plain), err)
		}
	}
}
