package client

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"queen/broker/protocol"
)

// Configure creates a queue if necessary, and sets the given options (docs/reference/queue-options.md). All other
// options keep their values, and nil resets an option. A time.Duration is converted to the option's unit.
//
// The broker rejects an option that is unknown or would have no effect, and then changes nothing. Options.Warn
// receives its warnings.
func (c *Client) Configure(ctx context.Context, queue string, options map[string]any) error {
	req := protocol.ConfigureRequest{Queue: queue, Options: map[string]any{}, Strict: true}
	for name, value := range options {
		if d, isDuration := value.(time.Duration); isDuration {
			unit := unitOf(name)
			if unit == 0 {
				return fmt.Errorf("the option %s is no duration, but its value is %v: check its name", name, d)
			}
			if d%unit != 0 {
				return fmt.Errorf("the option %s cannot be %v: use a multiple of %v", name, d, unit)
			}
			value = int64(d / unit)
		}
		req.Options[name] = value
	}

	var resp protocol.ConfigureResponse
	err := c.conn().CallWithRetry(ctx, http.MethodPost, protocol.ConfigurePath, req, &resp)
	for _, warning := range resp.Warnings {
		c.conn().Warn(fmt.Errorf("queue %q: %s", queue, warning))
	}
	return err
}

// unitOf returns the unit of an option, or 0 if the option is no duration.
func unitOf(option string) time.Duration {
	switch {
	case strings.HasSuffix(option, "Ms"), strings.HasPrefix(option, "retryDelay"):
		return time.Millisecond
	case strings.HasSuffix(option, "Seconds"),
		option == "leaseTime", option == "delayedProcessing", option == "windowBuffer":
		return time.Second
	case strings.HasSuffix(option, "Days"):
		return 24 * time.Hour
	}
	return 0
}
