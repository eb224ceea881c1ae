// Package secret keeps credentials and keys out of logs, errors and status output.
package secret

import (
	"fmt"
	"io"
)

// String is a string that is never printed: it appears as stars in every fmt verb, in JSON and in
// text encodings. Only Reveal returns the value, so a search for Reveal finds every use.
type String string

// Mask is printed in place of a secret.
const Mask = "***"

var (
	_ fmt.Formatter  = String("")
	_ fmt.Stringer   = String("")
	_ fmt.GoStringer = String("")
)

// Reveal returns the value. Call it only where the secret is used, such as to sign a request, and
// never for output.
func (s String) Reveal() string { return string(s) }

// Set reports whether there is a value.
func (s String) Set() bool { return s != "" }

// String returns stars.
func (s String) String() string { return Mask }

// GoString returns stars.
func (s String) GoString() string { return Mask }

// Format writes stars for every verb, %x and %q included.
func (s String) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, Mask) }

// MarshalText returns stars; encoding/json uses it too.
func (s String) MarshalText() ([]byte, error) { return []byte(Mask), nil }
