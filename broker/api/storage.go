package api

import "context"

// checkStorage returns an error if the caller may not store more data at the moment.
func (s *server) checkStorage(ctx context.Context) error {
	if callerOf(ctx).PushBlocked {
		return newError(codePushBlocked, "")
	}
	return quotaOf(ctx).reserveStorage(ctx)
}
