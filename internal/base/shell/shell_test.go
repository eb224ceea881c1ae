package shell

import "testing"

func TestQuote(t *testing.T) {
	for name, want := range map[string]string{"a/b.c": "a/b.c", "a b": "'a b'", "'$(x)\n": `''\''$(x)` + "\n'"} {
		if got := Quote(name); got != want {
			t.Errorf("%q: got %s, want %s", name, got, want)
		}
	}
}
