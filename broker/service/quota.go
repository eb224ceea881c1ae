package service

import (
	"context"
	"errors"
	"time"

	"queen/broker/protocol"
	"queen/broker/service/quota"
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

	declaredBytes int64 // Request.Size
	bodyBytes     int64 // bytes read so far, before or after decompression, whichever is more
	bodyRead      bool  // the body was read completely
	chargedBytes  int64 // bytes of a throttled call that have been counted

	reserved  int64 // bytes reserved in the storage quota
	abandoned bool  // the client has left during a proposal
}

// admitRequest counts a tenant's request against the tenant's rate limits. With req.Throttle, it
// waits until the limits allow the request, or fails when the node stops.
//
// Nothing is read from the connection during the wait, so nobody notices if the client leaves, and
// abandoned connections could use up the tenant's share. So admitRequest also fails if the wait
// would exceed maxDebt. It still waits for a second, which slows down a client that reconnects at
// once.
func (c *Call) admitRequest(req Request) (err error) {
	opts := &c.service.opts
	use := &quotaUse{limits: c.client.Quotas, declaredBytes: req.Size}
	if c.client.MainPort && opts.QuotasOf != nil {
		if use.limits, err = opts.QuotasOf(c.tenantID); err != nil {
			return err
		}
	}
	if !req.Stores {
		use.freeBytes = smallBody
	}
	c.quota = use

	unknownSize := req.Size < 0 || req.Compressed
	for waited := time.Duration(0); ; {
		use.tenant = opts.Quotas.Tenant(c.tenantID)
		err := use.tenant.AdmitRequest(use.limits, unknownSize || req.Size > use.freeBytes)
		if !req.Throttle {
			return quotaError(err)
		}

		overRate, ok := errors.AsType[*quota.RateError](err)
		if !ok {
			use.chargeUpTo(use.declaredBytes)
			return err
		}
		if waited >= time.Second && waited+overRate.RetryAfter > maxDebt {
			return quotaError(err)
		}

		pause := min(overRate.RetryAfter, time.Second)
		waited += pause
		select {
		case <-time.After(pause):
		case <-c.ctx.Done():
			return c.ctx.Err()
		case <-opts.Stop:
			return quotaError(err)
		}
	}
}

// AdmitBody counts the body against the tenant's quotas, once ReadBody and DecompressBody have
// shown its size. It fails with rate_limited or storage_quota_exceeded.
func (c *Call) AdmitBody() error { return c.quota.admitBody(c.ctx) }

// CheckStorage fails with push_blocked, storage_quota_exceeded or rate_limited if the caller may
// not store more data at the moment. Otherwise it reserves the size of the body in the storage
// quota, until ReleaseStorage or End. It may be called repeatedly, and before the body is read. ctx
// limits the wait for the tenant's other reservations.
func (c *Call) CheckStorage(ctx context.Context) error {
	if c.client.PushBlocked {
		return NewError(protocol.CodePushBlocked, "")
	}
	return c.quota.reserveStorage(ctx)
}

// ReserveStorage is like CheckStorage, but reserves size bytes.
func (c *Call) ReserveStorage(size int) error {
	if err := c.CheckStorage(c.ctx); err != nil {
		return err
	}
	return c.quota.reserve(c.ctx, int64(size))
}

// ReleaseStorage ends the reservation in the storage quota, so that CheckStorage checks the quota
// again.
func (c *Call) ReleaseStorage() { c.quota.endReservation() }

// AwaitDeadLetterTurn limits how many requests of a tenant may store dead letters at once. An ack
// of 100 bytes can copy 64 MiB. A thousand such acks would overrun the tenant's storage quota, and
// reserve all free disk space. The pushes of other tenants would have to wait meanwhile. After
// success, the caller must call endTurn.
func (c *Call) AwaitDeadLetterTurn(ctx context.Context) (endTurn func(), err error) {
	if c.service.opts.Quotas == nil {
		return func() {}, nil
	}
	tenant := c.service.opts.Quotas.Tenant(c.tenantID)
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return tenant.EndCopy, tenant.BeginCopy(ctx)
}

// chargeUpTo counts the body of a throttled call as soon as it is known to have n bytes. Such a
// call waits only at its start, so any number of calls could otherwise start before the first body
// is counted.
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
// check, 1,000 calls of 1 KB could begin together, and each decompress to 32 MiB. A call that is
// not throttled has no chargedBytes, and is checked by admitBody instead.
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

// isReserved reports whether the request has a reservation in the storage quota.
func (u *quotaUse) isReserved() bool { return u != nil && u.reserved > 0 }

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
// The bytes of an abandoned proposal stay reserved for abandonedHold.
func (u *quotaUse) endReservation() {
	if u == nil {
		return
	}

	tenant, n := u.tenant, u.reserved
	switch {
	case n == 0:
	case u.abandoned:
		time.AfterFunc(abandonedHold, func() { tenant.Release(n) })
	default:
		tenant.Release(n)
	}
	u.reserved = 0
	u.abandoned = false
}

// finish releases the storage reservation. If the body broke off or was too large after
// decompression, finish also counts its bytes against the bytes per second.
func (u *quotaUse) finish() {
	if u == nil {
		return
	}
	if !u.bodyRead && u.bodyBytes > max(u.freeBytes, u.chargedBytes) {
		u.tenant.ChargeBytes(u.limits, u.bodyBytes-u.chargedBytes)
	}
	u.endReservation()
}

// quotaError converts an error of package quota.
func quotaError(err error) error {
	if err == nil {
		return nil
	}

	rateErr, overRate := errors.AsType[*quota.RateError](err)
	switch {
	case overRate:
		e := NewError(protocol.CodeRateLimited, err.Error())
		e.RetryAfter = int((rateErr.RetryAfter + time.Second - 1) / time.Second)
		return e
	case errors.Is(err, quota.ErrStorageReserved):
		return NewError(protocol.CodeRateLimited, err.Error())
	case errors.As(err, new(*quota.StorageError)):
		return NewError(protocol.CodeStorageQuota, err.Error())
	}
	return err
}
