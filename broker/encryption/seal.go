// Package encryption is encryption at rest: AES-256-GCM in the envelope of the wire contract
// (docs/formats.md section 10). All nodes of a cluster share one key.
//
// A push is sealed when its command is prepared, before it is proposed. So the bytes of the command
// decide what is stored, not the node that applies it. Sealing is random, so nothing that must be
// reproducible (offsets, transaction ids, objects of the lake) depends on an envelope. Payloads are
// opened where bodies leave the broker (opening.go), in one place for all readers.
//
// The package stores no key except the one it is given, and reveals only its fingerprint. The state
// decides which queues seal, and with which key: broker/state/push.go.
package encryption

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
)

const (
	// KeyBytes is the length of a key. It is written as twice as many hex digits.
	KeyBytes = 32
	// IVBytes is the number of random bytes in an envelope. The first 12 are the GCM nonce; the
	// others are stored but not used.
	IVBytes = 16

	nonceBytes = 12
	tagBytes   = 16

	partText = `{"encrypted":"`
	partIV   = `","iv":"`
	partTag  = `","authTag":"`
	partEnd  = `"}`

	shortText = (IVBytes + 2) / 3 * 4 // base64 length of 16 bytes: iv and tag
	around    = len(partText) + len(partIV) + shortText + len(partTag) + shortText + len(partEnd)
)

// Fingerprint identifies a key without revealing it; 0: no key.
type Fingerprint uint64

// String returns 16 hex digits, or "" for no key.
func (f Fingerprint) String() string {
	if f == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(f))
}

// Key seals and opens payloads. A node without a key has a nil Key. A Key is safe for concurrent
// use.
type Key struct {
	aead  cipher.AEAD
	print Fingerprint
}

// ErrKey is the error for a key that cannot be parsed. Its text never contains any part of the key.
var ErrKey = errors.New("is not 64 hex digits")

// ParseKey parses a key from its 64 hex digits.
func ParseKey(text string) (*Key, error) {
	raw, err := hex.DecodeString(text)
	if err != nil || len(raw) != KeyBytes {
		return nil, ErrKey
	}
	block, err := aes.NewCipher(raw)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}
	mac := hmac.New(sha256.New, raw)
	mac.Write([]byte("queen key fingerprint 1"))
	return &Key{aead: aead, print: Fingerprint(max(1, binary.BigEndian.Uint64(mac.Sum(nil))))}, nil
}

// Fingerprint returns the fingerprint of the key, or 0 for a nil Key.
func (k *Key) Fingerprint() Fingerprint {
	if k == nil {
		return 0
	}
	return k.print
}

// String returns the fingerprint, so that a key that ends up in some text reveals nothing more.
func (k *Key) String() string { return k.Fingerprint().String() }

// Format writes the result of String for every verb.
func (k *Key) Format(f fmt.State, _ rune) { fmt.Fprint(f, k.String()) }

// MarshalText returns the result of String. encoding/json uses it too.
func (k *Key) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// SealedLen returns the length of the envelope for a payload of this length.
func SealedLen(plain int) int { return around + base64.StdEncoding.EncodedLen(plain) }

// PlainLen returns the length of the payload in an envelope. It needs no key. ok is false if the
// bytes do not have the form of an envelope.
func PlainLen(stored []byte) (n int, ok bool) {
	text, _, _, ok := split(stored)
	if !ok {
		return 0, false
	}
	return decodedLen(text), true
}

// decodedLen returns the decoded length of a base64 text.
func decodedLen(text []byte) int {
	n := len(text) / 4 * 3
	for i := 1; i <= 2 && i <= len(text) && text[len(text)-i] == '='; i++ {
		n--
	}
	return n
}

// Work is scratch memory for successive calls on one goroutine. Its zero value is ready for use.
type Work struct{ buf []byte }

// Seal appends the envelope of a payload to dst. The iv must be random and must never be reused
// with this key.
func (k *Key) Seal(dst, plain []byte, iv [IVBytes]byte, w *Work) []byte {
	w.buf = append(w.buf[:0], iv[:]...)
	w.buf = k.aead.Seal(w.buf, w.buf[:nonceBytes], plain, nil)
	sealed := w.buf[IVBytes : IVBytes+len(plain)]
	tag := w.buf[IVBytes+len(plain):]
	dst = slices.Grow(dst, SealedLen(len(plain)))
	dst = base64.StdEncoding.AppendEncode(append(dst, partText...), sealed)
	dst = base64.StdEncoding.AppendEncode(append(dst, partIV...), w.buf[:IVBytes])
	dst = base64.StdEncoding.AppendEncode(append(dst, partTag...), tag)
	return append(dst, partEnd...)
}

// Open returns the payload of an envelope. The payload lies in w and is valid until w is used
// again. ok is false if the bytes are not an envelope, or were not sealed with this key.
func (k *Key) Open(stored []byte, w *Work) (plain []byte, ok bool) {
	text, iv, tag, ok := split(stored)
	if k == nil || !ok {
		return nil, false
	}
	w.buf = w.buf[:0]
	var err error
	for _, part := range []struct {
		text   []byte
		length int
	}{{iv, IVBytes}, {text, decodedLen(text)}, {tag, tagBytes}} {
		end := len(w.buf) + part.length
		// the length differs if the decoder skipped line breaks
		if w.buf, err = strict.AppendDecode(w.buf, part.text); err != nil || len(w.buf) != end {
			return nil, false
		}
	}
	sealed := w.buf[IVBytes:]
	if plain, err = k.aead.Open(sealed[:0], w.buf[:nonceBytes], sealed, nil); err != nil {
		return nil, false
	}
	return plain, true
}

// strict accepts only one encoding of each text.
var strict = base64.StdEncoding.Strict()

// split splits an envelope into its three base64 texts: the sealed payload, the iv and the tag.
func split(stored []byte) (text, iv, tag []byte, ok bool) {
	n := len(stored) - around
	if n < 0 || n%4 != 0 {
		return nil, nil, nil, false
	}
	rest, ok := stored, true
	take := func(n int) (b []byte) {
		b = rest[:n]
		rest = rest[n:]
		return b
	}
	is := func(want string) { ok = string(take(len(want))) == want && ok }
	is(partText)
	text = take(n)
	is(partIV)
	iv = take(shortText)
	is(partTag)
	tag = take(shortText)
	is(partEnd)
	return text, iv, tag, ok
}
