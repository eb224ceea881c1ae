package s3client

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
)

// maxFailedAddresses limits an addressBook, because some stores keep resolving to new addresses.
const maxFailedAddresses = 32

// addressBook remembers the addresses whose latest request has failed. A name may have several
// addresses, and net.Dialer always takes the first that accepts a connection, even if that server then
// fails every request. The zero value is ready to use.
type addressBook struct {
	mu     sync.Mutex
	failed []string // ip:port, oldest first
}

// record notes the outcome of a request. socket is nil if no connection was opened.
func (b *addressBook) record(socket net.Conn, succeeded bool) {
	if socket == nil || socket.RemoteAddr() == nil {
		return
	}
	address := socket.RemoteAddr().String()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failed = slices.DeleteFunc(b.failed, func(other string) bool { return other == address })
	if !succeeded {
		b.failed = append(b.failed, address)
		b.failed = b.failed[max(0, len(b.failed)-maxFailedAddresses):]
	}
}

var errAddressSkipped = errors.New("the last request to this address has failed")

// dial connects to an address of addr that has not failed. If no such address accepts the connection,
// all addresses get another turn.
func (b *addressBook) dial(ctx context.Context, dialer net.Dialer, network, addr string) (net.Conn, error) {
	var skipped atomic.Bool
	selective := dialer
	selective.ControlContext = func(ctx context.Context, network, address string, c syscall.RawConn) error {
		b.mu.Lock()
		failed := slices.Contains(b.failed, address)
		b.mu.Unlock()

		switch {
		case failed:
			skipped.Store(true)
			return errAddressSkipped
		case dialer.ControlContext != nil:
			return dialer.ControlContext(ctx, network, address, c)
		}
		return nil
	}

	socket, err := selective.DialContext(ctx, network, addr)
	if err == nil || !skipped.Load() {
		return socket, err
	}

	b.mu.Lock()
	b.failed = nil
	b.mu.Unlock()
	return dialer.DialContext(ctx, network, addr)
}
