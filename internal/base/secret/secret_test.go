package secret

import (
	"encoding/json"
	"fmt"
	"testing"
)

func TestOnlyRevealShowsTheValue(t *testing.T) {
	s := String("hunter2")
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
		if got := fmt.Sprintf(verb, s); got != Mask {
			t.Errorf("%s prints %s", verb, got)
		}
	}
	if got, err := json.Marshal(s); err != nil || string(got) != `"***"` {
		t.Errorf("the JSON is %s: %v", got, err)
	}
	if s.Reveal() != "hunter2" {
		t.Errorf("Reveal returns %q", s.Reveal())
	}
}
