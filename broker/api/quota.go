package api

import (
	"context"
	"errors"
	"net/http"
	"time"

	"queen/broker/quota"
)

// abandonedHold is how long the reservations of a request are kept after the client disconnects,
// because the request's command may still be applied.
const abandonedHold = 5 * time.Second

// quotaUse is what one request uses of its tenant's quotas. An operator's request has a nil
// quotaUse, whose methods do nothing.
type quotaUse struct {
	tenant *quota.Tenant
	limits quota.Limits
	// freeBytes is the size up to which the body does not count against the bytes per second. Small
	// acks and fetches are free. Otherwise consumer leases would expire while the tenant is
	// throttled after a large push.
	freeBytes int64

	declaredBytes int64 // Content-Length, or -1
	bodyBytes     int64 // bytes read so far, before or after decompression, whichever is more
	bodyRead      bool  // the body was read completely
	chargedBytes  int64 // bytes of a Call that have been counted

	reserved int64 // bytes reserved in the storage quota
}

// quotaOf returns what a request uses of its tenant's quotas, or nil.
func quotaOf(ctx context.Context) *quotaUse {
	c, ok := ctx.Value(callerKey{}).(*caller)
	if !ok {
		return nil
	}
	return c.quota
}

// admitRequest counts a tenant's request against the tenant's rate limits. On success, the caller
// must call quotaUse.finish when the request ends.
func (s *server) admitRequest(r *http.Request, route *Route) (err error) {
	c := callerOf(r.Context())
	if s.opts.Quotas == nil || c.operator || route.Access == AccessPublic || !s.ready() {
		return nil
	}
	use := &quotaUse{tenant: s.opts.Quotas.Tenant(c.tenantID), limits: c.Quotas, declaredBytes: r.ContentLength}
	_, inProcess := r.Context().Value(principalKey{}).(Principal)
	if !inProcess && s.opts.QuotasOf != nil {
		if use.limits, err = s.opts.QuotasOf(c.tenantID); err != nil {
			return err
		}
	}
	if route.Access == AccessReadOnly || route.Access == AccessConsume {
		use.freeBytes = smallBody
	}
	c.quota = use
	unknownSize := r.ContentLength < 0 || r.Header.Get("Content-Encoding") != ""
	return quotaError(use.tenant.AdmitRequest(use.limits, unknownSize || r.ContentLength > use.freeBytes))
}

// chargeUpTo counts the body of a Call as soon as it is known to have n bytes. A Call waits only at
// its start, so any number of calls could otherwise start before the first body is counted.
func (u *quotaUse) chargeUpTo(n int64) {
	if u != nil && n > max(u.freeBytes, u.chargedBytes) {
		u.tenant.ChargeBytes(u.limits, n-u.chargedBytes)
		u.chargedBytes = n
	}
}

// maxDebt is for how long a tenant may be over its bytes per second before Begin or checkDebt
// fails. Kafka clients give up on a request after about that time anyway.
const maxDebt = 30 * time.Second

// checkDebt fails if other requests have put the tenant far over its bytes per second. Without the
// check, 1,000 calls of 1 KB could begin together, and each decompress to 32 MiB. An HTTP request
// has no chargedBytes, and is checked by admitBody instead.
func (u *quotaUse) checkDebt() error {
	if u == nil || u.chargedBytes == 0 {
		return nil
	}
	err := u.tenant.AdmitBytes(u.limits, 0)
	overRate, ok := errors.AsType[*quota.RateError](err)
	if !ok {
		return err
	}
	own := time.Duration(u.chargedBytes) * time.Second / time.Duration(overRate.PerSecond)
	if overRate.RetryAfter <= own+maxDebt {
		return nil
	}
	return quotaError(err)
}

// noteBody records that n bytes of the body were read or decompressed.
func (u *quotaUse) noteBody(n int) {
	if u != nil {
		u.bodyBytes = max(u.bodyBytes, int64(n))
	}
}

// admitBody counts the complete body against the bytes per second, and enlarges the request's
// storage reservation, if there is one. The size of a compressed or chunked body is not known
// earlier.
func (u *quotaUse) admitBody(ctx context.Context) error {
	if u == nil {
		return nil
	}
	u.bodyRead = true
	if u.bodyBytes > u.freeBytes {
		if err := u.tenant.AdmitBytes(u.limits, u.bodyBytes); err != nil {
			return quotaError(err)
		}
	}
	if u.reserved == 0 {
		return nil
	}
	return u.reserveStorage(ctx)
}

// reserveStorage reserves the size of the body in the storage quota, as far as the size is known.
// The method may be called repeatedly, and before the body is read.
func (u *quotaUse) reserveStorage(ctx context.Context) error {
	if u == nil {
		return nil
	}
	return u.reserve(ctx, max(u.declaredBytes, u.bodyBytes, 1))
}

// reserve sets the request's reservation in the storage quota to n bytes.
func (u *quotaUse) reserve(ctx context.Context, n int64) error {
	if u == nil || u.limits.StoredBytes == 0 || n == u.reserved {
		return nil
	}
	u.endReservation()
	if err := u.tenant.Reserve(ctx, u.limits.StoredBytes, n); err != nil {
		return quotaError(err)
	}
	u.reserved = n
	return nil
}

// endReservation releases the storage reservation, so that reserveStorage checks the quota again.
func (u *quotaUse) endReservation() {
	if u != nil {
		u.release()
		u.reserved = 0
	}
}

// finish releases the storage reservation. If the body broke off or was too large after
// decompression, finish also counts its bytes against the bytes per second.
func (u *quotaUse) finish(ctx context.Context) {
	if u == nil {
		return
	}
	if !u.bodyRead && u.bodyBytes > max(u.freeBytes, u.chargedBytes) {
		u.tenant.ChargeBytes(u.limits, u.bodyBytes-u.chargedBytes)
	}
	switch {
	case u.reserved == 0:
	case ctx.Err() != nil && u.bodyBytes >= u.declaredBytes:
		time.AfterFunc(abandonedHold, u.release)
	default:
		u.release()
	}
}

func (u *quotaUse) release() { u.tenant.Release(u.reserved) }

// rejectsLargeBody reports whether e comes from a quota, and the request's body may be too large
// for net/http to discard.
func rejectsLargeBody(r *http.Request, e *Error) bool {
	large := r.ContentLength < 0 || r.ContentLength > maxWaitingBody
	return large && (e.Code == codeRateLimited || e.Code == codeStorageQuota)
}

// quotaError converts an error of package quota.
func quotaError(err error) error {
	if err == nil {
		return nil
	}
	rateErr, overRate := errors.AsType[*quota.RateError](err)
	switch {
	case overRate:
		e := newError(codeRateLimited, err.Error())
		e.RetryAfter = int((rateErr.RetryAfter + time.Second - 1) / time.Second)
		return e
	case errors.Is(err, quota.ErrStorageReserved):
		return newError(codeRateLimited, err.Error())
	case errors.As(err, new(*quota.StorageError)):
		return newError(codeStorageQuota, err.Error())
	}
	return err
}
