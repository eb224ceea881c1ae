// Package encryptiontest has keys for tests of sealed queues. It is only for tests.
package encryptiontest

import (
	"testing"

	"queen/broker/encryption"
)

// Text is a key as in a setting, Other is a different one.
const (
	Text  = "00" + rest
	Other = "ff" + rest

	rest = "0102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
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
