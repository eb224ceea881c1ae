package health_test

import (
	"queen/broker/api"
	"queen/internal/console"
	"queen/internal/health"
)

func init() {
	health.NewConsole = func(m *health.Monitor) api.Console { return console.New(m, "") }
}
