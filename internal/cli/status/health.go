package status

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
	"queen/internal/cli"
	"queen/internal/config"
)

const healthHelp = `Ask one node whether it can serve requests. The exit code is 0 if it can, and 1 otherwise.

This is the health check of the container image, and needs no token. It does not look at the sink,
which "queen status" does. Without --broker or QUEEN_BROKER, the command asks the node that the settings
of this environment describe (PORT, QUEEN_BIND_ADDR and QUEEN_TLS_CERT), and does not verify that
node's certificate.

Use --live if a failure makes something restart the node. A node without a quorum cannot serve, but a
restart would only prolong the outage.`

// healthTimeout is shorter than the timeout of the image's health check, so that the check records a reason.
const healthTimeout = 4 * time.Second

// NewHealthCommand returns the command "queen health".
func NewHealthCommand(environ []string) *cobra.Command {
	var (
		address, caFile string
		live            bool
	)
	cmd := &cobra.Command{
		Use:        "health",
		SuggestFor: []string{"ping", "ready"},
		Short:      "Exit with 0 if a node can serve requests",
		Long:       healthHelp,
		Example:    "  queen health\n  queen health --broker 10.0.0.1:6632",
		Args:       cobra.NoArgs,
	}
	cmd.Flags().StringVar(&address, "broker", "",
		"`address` of the node, as HOST:PORT or a URL (default: QUEEN_BROKER)")
	cmd.Flags().StringVar(&caFile, "ca-file", "", "PEM `file` of the CA of an https broker (default: QUEEN_CA_FILE)")
	cmd.Flags().BoolVar(&live, "live", false, "only check that the process responds (/livez instead of /health)")

	cmd.RunE = cli.Action(func(ctx context.Context, cmd *cobra.Command, _ []string) (err error) {
		opts := cli.ClientOptions(environ, cmp.Or(address, config.ClientBroker(environ)), caFile)
		if opts.Address == "" {
			if err := cli.RejectConnectionFlags(cmd); err != nil {
				return err
			}
			opts = localNode(environ)
		} else if _, err := brokerhttp.ParseAddresses(opts.Address); err != nil {
			return cli.Usagef("--broker or QUEEN_BROKER is invalid: %w", err)
		} else if strings.Contains(opts.Address, ",") { // another node would answer for one that is down
			return cli.Usagef("this command checks one node, but got a list: pass one address as --broker")
		}
		node, err := adminclient.New(opts)
		if err != nil {
			return err
		}

		ctx, cancel := context.WithTimeoutCause(ctx, healthTimeout, fmt.Errorf("no response within %v", healthTimeout))
		defer cancel()
		status, err := node.Health(ctx, live)
		if err != nil {
			return err
		}
		return cli.Report(cmd, nil, func(w io.Writer) { fmt.Fprintln(w, status) })
	})
	return cmd
}

// localNode returns the options of a client for the node of this environment. The client must not get a
// token, because it accepts any certificate: a node's certificate seldom names a local address.
func localNode(environ []string) brokerhttp.Options {
	c, _ := config.FromEnv(environ) // a node with invalid settings does not run, which the request shows
	port := strconv.Itoa(c.Port)
	host := c.Bind
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}

	scheme := "http"
	if c.Security.TLSCert != "" {
		scheme = "https"
	}
	return brokerhttp.Options{
		// A node accepts the host name localhost whatever QUEEN_ALLOWED_HOSTS says.
		Address: scheme + "://localhost:" + port,
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(host, port))
			},
			TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		},
	}
}
