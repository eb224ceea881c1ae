package record

import (
	"bytes"

	"github.com/google/uuid"
)

// TenantID identifies the tenant that owns a queue, a KV entry or a sink. Its text is a UUID in
// lower case, also in JSON and in the keys of a lake. The zero value is not the default tenant.
type TenantID [16]byte

var (
	// DefaultTenant is the tenant of a broker without tenancy.
	DefaultTenant = TenantID{15: 1}
	// ProxyTenant owns the KV entries of the control plane.
	ProxyTenant = TenantID{14: 0xff, 15: 0xfe}
	// NoTenant is the zero value. It marks anything that belongs to no tenant, such as the broker's
	// own work.
	NoTenant TenantID
)

// ParseTenantID parses a UUID. It also accepts upper case, braces, a URN prefix and no hyphens.
func ParseTenantID(text string) (TenantID, error) {
	id, err := uuid.Parse(text)
	return TenantID(id), err
}

// IsReserved reports whether t is an id that no client can act as.
func (t TenantID) IsReserved() bool { return t == ProxyTenant || t == NoTenant }

// Compare returns -1, 0 or +1. Ids sort in the same order as their text forms.
func (t TenantID) Compare(other TenantID) int { return bytes.Compare(t[:], other[:]) }

func (t TenantID) String() string { return uuid.UUID(t).String() }

// MarshalText implements encoding.TextMarshaler.
func (t TenantID) MarshalText() ([]byte, error) { return uuid.UUID(t).MarshalText() }

// UnmarshalText implements encoding.TextUnmarshaler. An empty text is NoTenant.
func (t *TenantID) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		*t = NoTenant
		return nil
	}
	return (*uuid.UUID)(t).UnmarshalText(text)
}
