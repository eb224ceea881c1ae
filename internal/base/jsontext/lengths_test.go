package jsontext

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

// TestStringsOfEveryLength puts a special byte at each position of strings of every length, because
// the scanner reads 8 or 32 bytes at a time. Each string is tested as a value, as a field name and
// inside nested values, followed by little or much text.
func TestStringsOfEveryLength(t *testing.T) {
	odd := []string{"x", `\n`, `\"`, `\\`, "\x1f", "\n", "é", "🛒", "\xff", `\x`, `\u12g4`, "\x7f"}
	for n := range 90 {
		for at := 0; at <= n; at += 1 + n/30 {
			for _, special := range odd {
				inner := strings.Repeat("a", at) + special + strings.Repeat("b", n-at)
				for _, form := range [][2]string{
					{`"`, `"`}, {`{"`, `":1}`}, {`{"k":"`, `"}`}, {`["`, `",2]`},
					{`{"k":[{"`, `":"v"},"w"],"l":"` + strings.Repeat("z", 70) + `"}`},
				} {
					text := []byte(form[0] + inner + form[1])
					v, err := Scan(text)
					if want := json.Valid(text) && utf8.Valid(text); (err == nil) != want {
						t.Fatalf("Scan(%q): %v, encoding/json and utf8 say %v", text, err, want)
					}
					if err == nil {
						checkUnquote(t, v)
					}

					c := NewCursor(text)
					if werr := walk(c, 0); (werr == nil) != (err == nil) {
						t.Fatalf("walk(%q): %v, Scan says %v", text, werr, err)
					}
				}
			}
		}
	}
}

// TestReset checks that a cursor that has failed halfway works like a new cursor after Reset.
func TestReset(t *testing.T) {
	c := NewCursor([]byte(`[[{"a":[{"b`))
	if _, err := c.Value(); err == nil {
		t.Fatal("half a text was accepted")
	}
	c.Reset([]byte(` {"a":[1,"x"]} `))
	v, err := c.Value()
	if err != nil || string(v.Text) != `{"a":[1,"x"]}` || v.Offset != 1 || c.End() != nil {
		t.Errorf("%q at %d: %v", v.Text, v.Offset, err)
	}
}
