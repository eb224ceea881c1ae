package quota

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"queen/broker/state"
	"queen/stages/record"
)

// fixture is a Limiter with its clock and its state.
type fixture struct {
	*Limiter
	now          time.Time
	storage      state.Storage
	measurements int
}

func newFixture() (*fixture, *Tenant) {
	f := &fixture{now: time.Unix(1e9, 0)}
	f.Limiter = NewLimiter(f, func() time.Time { return f.now })
	return f, f.Tenant(record.TenantID{1})
}

func (f *fixture) Storage(context.Context, record.TenantID, int64) (state.Storage, error) {
	f.measurements++
	return f.storage, nil
}

// requireWait checks that err is a *RateError whose RetryAfter is want. If want is 0, err must be
// nil.
func requireWait(t *testing.T, err error, want time.Duration) {
	t.Helper()
	var got time.Duration
	e, ok := errors.AsType[*RateError](err)
	if ok {
		got = e.RetryAfter.Round(time.Millisecond)
	}
	if got != want || (err != nil && !ok) {
		t.Fatalf("got %v with a wait of %v, want %v", err, got, want)
	}
}

func TestRejectedRequestsDoNotCount(t *testing.T) {
	f, tenant := newFixture()
	limits := Limits{RequestsPerSecond: 4}
	for range 4 {
		requireWait(t, tenant.AdmitRequest(limits, false), 0)
	}
	for range 100 {
		requireWait(t, tenant.AdmitRequest(limits, false), 250*time.Millisecond)
	}
	requireWait(t, f.Tenant(record.TenantID{2}).AdmitRequest(limits, false), 0)
	f.now = f.now.Add(250 * time.Millisecond)
	requireWait(t, tenant.AdmitRequest(limits, false), 0)
	requireWait(t, tenant.AdmitRequest(Limits{RequestsPerSecond: 5}, false), 0)
}

func TestLargeBodyIsAdmittedAndPaidForLater(t *testing.T) {
	f, tenant := newFixture()
	limits := Limits{BytesPerSecond: 1000, RequestsPerSecond: 1}
	requireWait(t, tenant.AdmitRequest(limits, true), 0)
	requireWait(t, tenant.AdmitBytes(limits, 11_000), 0)
	requireWait(t, tenant.AdmitBytes(limits, 1), 10*time.Second)
	requireWait(t, tenant.AdmitRequest(limits, true), 10*time.Second) // the bytes need 10 s, the request only 1 s
	requireWait(t, tenant.AdmitRequest(limits, false), time.Second)

	f.now = f.now.Add(10 * time.Second)
	requireWait(t, tenant.AdmitRequest(limits, true), 0)
	requests, bytes := tenant.Rates()
	if requests != 1 || bytes != 1100 {
		t.Errorf("the rates are %d and %d", requests, bytes)
	}

	// After an idle hour, the bucket holds only the 1,000 bytes of one second, not the 11,000 of
	// the large body.
	f.now = f.now.Add(time.Hour)
	tenant.ChargeBytes(limits, 3000)
	requireWait(t, tenant.AdmitBytes(limits, 1), 2*time.Second)
}

func TestRequestsInProgressShareTheFreeSpace(t *testing.T) {
	f, tenant := newFixture()
	f.storage.Records = 500
	for range 5 {
		if err := tenant.Reserve(t.Context(), 1000, 100); err != nil {
			t.Fatal(err)
		}
	}
	if err := tenant.Reserve(t.Context(), 1000, 100); !errors.Is(err, ErrStorageReserved) {
		t.Errorf("the sixth request got %v", err)
	}

	f.storage.Records = 900
	tenant.Release(500)
	if err := tenant.Reserve(t.Context(), 1000, 101); !errors.As(err, new(*StorageError)) {
		t.Errorf("a request that does not fit got %v", err)
	}
	if err := tenant.Reserve(t.Context(), 1000, 100); err != nil {
		t.Errorf("a request that fits got %v", err)
	}
}

func TestLargeTenantIsMeasuredRarelyAndStaysWithinItsQuota(t *testing.T) {
	f, tenant := newFixture()
	f.storage.Parts = 30_000
	for range 200 {
		if tenant.Reserve(t.Context(), 1000, 10) == nil {
			f.storage.Records += 10
			tenant.Release(10)
		}
	}
	if f.measurements != 1 || f.storage.Records != 1000 {
		t.Errorf("%d measurements admitted %d bytes", f.measurements, f.storage.Records)
	}
	f.storage.Records = 0
	f.now = f.now.Add(time.Second)
	if err := tenant.Reserve(t.Context(), 1000, 10); err != nil {
		t.Errorf("a second after a delete: %v", err)
	}
}

func TestFewCopiesRunAtOnce(t *testing.T) {
	_, tenant := newFixture()
	for range maxCopies {
		if err := tenant.BeginCopy(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if tenant.BeginCopy(ctx) == nil {
		t.Fatal("one more copy has begun")
	}
	tenant.EndCopy()
	if err := tenant.BeginCopy(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestFloodOfTenantsIsForgottenBeforeABusyOne(t *testing.T) {
	f, busy := newFixture()
	requireWait(t, busy.AdmitRequest(Limits{}, false), 0)
	for i := range uint64(2 * maxTenants) {
		id := record.TenantID{2}
		binary.BigEndian.PutUint64(id[8:], i)
		f.Tenant(id)
	}
	if len(f.tenants) != maxTenants || f.Tenant(busy.id) != busy {
		t.Errorf("%d tenants are kept; the busy one too: %t", len(f.tenants), f.Tenant(busy.id) == busy)
	}
}
