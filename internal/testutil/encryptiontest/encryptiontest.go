// Package encryptiontest provides encryption keys for tests.
package encryptiontest

import (
	"testing"

	"queen/broker/segment/encryption"
)

// KeyHex and OtherKeyHex are two different keys, in the form used by the configuration.
const (
	KeyHex      = "00" + keySuffix
	OtherKeyHex = "ff" + keySuffix

	keySuffix = "0102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
)

// Key parses a key.
func Key(t testing.TB, text string) *encryption.Key {
	t.Helper()
	k, err := encryption.ParseKey(text)
	if err != nil {
		t.Fatal(err)
	}
	return k
}
