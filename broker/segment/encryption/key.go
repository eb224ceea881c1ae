// Package encryption implements encryption at rest: AES-256-GCM with each encrypted payload stored
// as a JSON object, the envelope (docs/reference/formats.md section 10). All nodes of a cluster
// share one key.
//
// A push is encrypted before it is proposed, so every node stores the same bytes. Encryption is
// randomized, so nothing that must be reproducible (offsets, transaction IDs, lake objects) depends
// on an envelope. DecryptBodies decrypts the payloads for all readers, at the point where records
// leave the broker.
//
// The package holds only the key that it is given, and reveals only the fingerprint of that key.
// broker/state/push.go decides which queues are encrypted, and with which key.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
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
	// KeyBytes is the length of a key in bytes. In text form, a key has 64 hex digits.
	KeyBytes = 32
	// IVBytes is the number of random bytes in an envelope. The first 12 are the GCM nonce; the
	// others are stored but not used.
	IVBytes = 16

	nonceBytes = 12
	tagBytes   = 16

	ciphertextPrefix = `{"encrypted":"`
	ivPrefix         = `","iv":"`
	tagPrefix        = `","authTag":"`
	envelopeSuffix   = `"}`

	encodedFieldLen  = (IVBytes + 2) / 3 * 4 // length of the IV, and of the tag, in base64
	envelopeOverhead = len(ciphertextPrefix) + len(ivPrefix) + encodedFieldLen + len(tagPrefix) + encodedFieldLen +
		len(envelopeSuffix)
)

// Fingerprint identifies a key without revealing it; 0 means no key.
type Fingerprint uint64

// String returns 16 hex digits, or "" for no key.
func (f Fingerprint) String() string {
	if f == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(f))
}

// Key encrypts and decrypts payloads. A node without a key has a nil *Key. A Key is safe for
// concurrent use.
type Key struct {
	aead        cipher.AEAD
	fingerprint Fingerprint
	hashKey     []byte // derived from the key, for ConcealHash
}

// ErrInvalidKey is the error for a key that cannot be parsed. Its text never contains any part of
// the key.
var ErrInvalidKey = errors.New("is not 64 hex digits")

// ParseKey parses a key from its 64 hex digits.
func ParseKey(text string) (*Key, error) {
	raw, err := hex.DecodeString(text)
	if err != nil || len(raw) != KeyBytes {
		return nil, ErrInvalidKey
	}

	block, err := aes.NewCipher(raw)
	if err != nil {
		return nil, err
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		return nil, err
	}

	return &Key{
		aead:        aead,
		fingerprint: Fingerprint(max(1, binary.BigEndian.Uint64(sign(raw, []byte("queen key fingerprint 1"))))),
		hashKey:     sign(raw, []byte("queen hash key 1")),
	}, nil
}

func sign(key, message []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(message)
	return mac.Sum(nil)
}

// ConcealHash returns what may be stored in place of a hash of plaintext. The hash itself would let
// anybody who can read the disk test guesses of the plaintext. A nil Key returns the hash.
func (k *Key) ConcealHash(hash uint64) uint64 {
	if k == nil {
		return hash
	}
	return binary.BigEndian.Uint64(sign(k.hashKey, binary.BigEndian.AppendUint64(nil, hash)))
}

// Fingerprint returns the fingerprint of the key, or 0 for a nil Key.
func (k *Key) Fingerprint() Fingerprint {
	if k == nil {
		return 0
	}
	return k.fingerprint
}

// String returns the fingerprint, so that printing a key never reveals it.
func (k *Key) String() string { return k.Fingerprint().String() }

// Format writes the result of String for every verb.
func (k *Key) Format(f fmt.State, _ rune) { fmt.Fprint(f, k.String()) }

// MarshalText returns the result of String. encoding/json uses it too.
func (k *Key) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// EnvelopeLen returns the length of the envelope for a payload of this length.
func EnvelopeLen(plain int) int { return envelopeOverhead + base64.StdEncoding.EncodedLen(plain) }

// PlainLen returns the length of the payload in an envelope. It needs no key. ok is false if the
// bytes do not have the form of an envelope.
func PlainLen(stored []byte) (n int, ok bool) {
	text, _, _, ok := splitEnvelope(stored)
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

// Scratch is a reusable buffer for successive calls on one goroutine. The zero value is ready to
// use.
type Scratch struct{ buf []byte }

// Encrypt appends the envelope of a payload to dst. The IV must be random and must never be reused
// with this key.
func (k *Key) Encrypt(dst, plain []byte, iv [IVBytes]byte, scratch *Scratch) []byte {
	scratch.buf = append(scratch.buf[:0], iv[:]...)
	scratch.buf = k.aead.Seal(scratch.buf, scratch.buf[:nonceBytes], plain, nil)
	ciphertext := scratch.buf[IVBytes : IVBytes+len(plain)]
	tag := scratch.buf[IVBytes+len(plain):]
	dst = slices.Grow(dst, EnvelopeLen(len(plain)))
	dst = base64.StdEncoding.AppendEncode(append(dst, ciphertextPrefix...), ciphertext)
	dst = base64.StdEncoding.AppendEncode(append(dst, ivPrefix...), scratch.buf[:IVBytes])
	dst = base64.StdEncoding.AppendEncode(append(dst, tagPrefix...), tag)
	return append(dst, envelopeSuffix...)
}

// Decrypt returns the payload of an envelope. The payload aliases scratch and is valid until
// scratch is used again. ok is false if stored is not an envelope or was encrypted with another
// key.
func (k *Key) Decrypt(stored []byte, scratch *Scratch) (plain []byte, ok bool) {
	text, iv, tag, ok := splitEnvelope(stored)
	if k == nil || !ok {
		return nil, false
	}

	scratch.buf = scratch.buf[:0]
	var err error
	for _, part := range []struct {
		text   []byte
		length int
	}{{iv, IVBytes}, {text, decodedLen(text)}, {tag, tagBytes}} {
		end := len(scratch.buf) + part.length
		// The length differs if the decoder skipped line breaks.
		if scratch.buf, err = strictBase64.AppendDecode(scratch.buf, part.text); err != nil || len(scratch.buf) != end {
			return nil, false
		}
	}

	ciphertext := scratch.buf[IVBytes:]
	if plain, err = k.aead.Open(ciphertext[:0], scratch.buf[:nonceBytes], ciphertext, nil); err != nil {
		return nil, false
	}
	return plain, true
}

// strictBase64 accepts only one encoding of each text.
var strictBase64 = base64.StdEncoding.Strict()

// splitEnvelope splits an envelope into its three base64 texts: the encrypted payload, the IV and
// the tag.
func splitEnvelope(stored []byte) (text, iv, tag []byte, ok bool) {
	n := len(stored) - envelopeOverhead
	if n < 0 || n%4 != 0 {
		return nil, nil, nil, false
	}

	rest := stored
	ok = true
	take := func(n int) (b []byte) {
		b = rest[:n]
		rest = rest[n:]
		return b
	}
	expect := func(want string) { ok = string(take(len(want))) == want && ok }

	expect(ciphertextPrefix)
	text = take(n)
	expect(ivPrefix)
	iv = take(encodedFieldLen)
	expect(tagPrefix)
	tag = take(encodedFieldLen)
	expect(envelopeSuffix)
	return text, iv, tag, ok
}
