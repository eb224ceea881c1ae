package main

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/versity/versitygw/backend/meta"
	"github.com/versity/versitygw/backend/posix"
	"github.com/versity/versitygw/embedgw"
)

// gateway is an S3 store that keeps its objects in a directory. The objects' metadata is in a
// second directory, so that the file system need not support extended attributes.
type gateway struct {
	address string
	cancel  context.CancelFunc
	done    chan error
}

// startGateway starts the store, and returns when the store accepts connections.
func startGateway(ctx context.Context, address string, dirs directories) (*gateway, error) {
	attributes, err := meta.NewSideCar(dirs.attributes)
	if err != nil {
		return nil, fmt.Errorf("s3 store: %w", err)
	}
	backend, err := posix.New(dirs.buckets, attributes, posix.PosixOpts{SideCarDir: dirs.attributes})
	if err != nil {
		return nil, fmt.Errorf("s3 store: %w", err)
	}
	// The store must outlive Queen, which still writes during shutdown.
	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	g := &gateway{address: address, cancel: cancel, done: make(chan error, 1)}
	go func() {
		g.done <- embedgw.RunVersityGW(run, backend, &embedgw.Config{
			RootUserAccess: accessKey, RootUserSecret: secretKey, Ports: []string{address},
			MaxConnections: 200, MaxRequests: 200, MultipartMaxParts: 10000, Quiet: true, KeepAlive: true,
		})
	}()
	return g, g.wait(ctx)
}

func (g *gateway) wait(ctx context.Context) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		if c, err := net.Dial("tcp", g.address); err == nil {
			return c.Close()
		}
		select {
		case err := <-g.done:
			return fmt.Errorf("s3 store exited: %w", err)
		case <-ctx.Done():
			return fmt.Errorf("s3 store did not start: %w", ctx.Err())
		case <-tick.C:
		}
	}
}

func (g *gateway) stop() error {
	g.cancel()
	select {
	case err := <-g.done:
		return err
	case <-time.After(5 * time.Second):
		return nil // the store is only waiting for idle connections, and the process is about to exit
	}
}
