package record

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestTenantIDIsALowerCaseUUIDAsText(t *testing.T) {
	for text, id := range map[string]TenantID{
		"00000000-0000-0000-0000-000000000000": NoTenant,
		"00000000-0000-0000-0000-000000000001": DefaultTenant,
		"00000000-0000-0000-0000-00000000fffe": ProxyTenant,
	} {
		if got, err := ParseTenantID(strings.ToUpper(text)); err != nil || got != id || got.String() != text {
			t.Errorf("%s is parsed as %s (%v)", text, got, err)
		}

		encoded, err := json.Marshal(id)
		if err != nil || string(encoded) != `"`+text+`"` {
			t.Errorf("%s is encoded as %s (%v)", text, encoded, err)
		}
		var decoded TenantID
		if err := json.Unmarshal(encoded, &decoded); err != nil || decoded != id {
			t.Errorf("%s is decoded as %s (%v)", text, decoded, err)
		}
	}

	// An earlier build reports a damaged file without an owner in this way.
	owner := DefaultTenant
	if err := json.Unmarshal([]byte(`""`), &owner); err != nil || owner != NoTenant {
		t.Errorf("an empty text is decoded as %s (%v)", owner, err)
	}
	if _, err := ParseTenantID("acme"); err == nil {
		t.Error("a text that is not a UUID was accepted")
	}
}
