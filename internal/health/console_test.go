package health_test

import (
	"context"

	"queen/internal/console"
	"queen/internal/health"
)

func init() {
	health.NewConsole = func(m *health.Monitor) health.Console {
		c := console.New(m, "")
		return health.Console{Overview: untyped(c.Overview), Queues: untyped(c.Queues), Queue: untyped(c.Queue)}
	}
}

func untyped[T any](
	view func(context.Context, console.Request) (T, error),
) func(context.Context, health.ConsoleRequest) (any, error) {
	return func(ctx context.Context, req health.ConsoleRequest) (any, error) {
		return view(ctx, console.Request(req))
	}
}
