package api

import (
	"testing"

	"github.com/google/uuid"
)

func TestParseUUID(t *testing.T) {
	for _, bad := range []string{
		"", "0190a0b0-0000-7000-8000-0000000000f", "0190a0b00-000-7000-8000-0000000000ff",
		"0190a0b0-0000-7000-8000-0000000000fg", "{190a0b0-0000-7000-8000-0000000000f}",
	} {
		if _, ok := ParseUUID([]byte(bad)); ok {
			t.Errorf("ParseUUID(%q) succeeded", bad)
		}
	}
}

func TestUUIDSurvivesItsTextForm(t *testing.T) {
	for range 5 {
		u := uuid.New()
		text := string(appendUUID(nil, u))
		if back, ok := ParseUUID([]byte(text)); text != u.String() || !ok || back != u {
			t.Errorf("%s is written %s, read %v", u, text, ok)
		}
	}
}
