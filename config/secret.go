package config

import (
	"fmt"
	"io"
)

// Secret is a string that is never printed: its String, Go, JSON and text forms are stars, whatever the verb. Only Reveal returns the value, so a
// search for it finds every use.
type Secret string

const stars = "***"

var (
	_ fmt.Formatter  = Secret("")
	_ fmt.Stringer   = Secret("")
	_ fmt.GoStringer = Secret("")
)

// Reveal returns the value, for the request signer and for nothing else.
func (s Secret) Reveal() string { return string(s) }

// Set reports whether there is a value.
func (s Secret) Set() bool { return s != "" }

// String returns stars.
func (s Secret) String() string { return stars }

// GoString returns stars.
func (s Secret) GoString() string { return stars }

// Format writes stars for every verb, %x and %q included.
func (s Secret) Format(f fmt.State, _ rune) { io.WriteString(f, stars) }

// MarshalText returns stars; encoding/json uses it too.
func (s Secret) MarshalText() ([]byte, error) { return []byte(stars), nil }
