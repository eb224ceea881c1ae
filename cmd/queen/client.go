package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"queen/broker/api"
	"queen/internal/base/secret"
	"queen/internal/cli/client"
	"queen/internal/config"
	"queen/stages/record"
)

// clientFlags are the flags of every command that sends requests to a broker.
type clientFlags struct {
	address, token, tokenFile, caFile string
	tenant                            string // set by commands that have --tenant
	retrying                          func(error)
}

// register adds the flags to cmd.
func (f *clientFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.address, "broker", "",
		"`address` of any node, as HOST:PORT or a URL (default: QUEEN_BROKER, or "+client.DefaultAddress+")")
	flags.StringVar(&f.token, "token", "", "JWT or API key; other users can see it in ps (default: QUEEN_TOKEN)")
	flags.StringVar(&f.tokenFile, "token-file", "", "`file` that holds the token (default: QUEEN_TOKEN_FILE)")
	flags.StringVar(&f.caFile, "ca-file", "", "PEM `file` of the CA of an https broker (default: QUEEN_CA_FILE)")
	cmd.MarkFlagsMutuallyExclusive("token", "token-file")

	// An empty --broker is an error. Otherwise a script with an unset variable would silently use
	// the default broker.
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if _, err := client.ParseAddress(f.address); err != nil && flags.Changed("broker") {
			return fmt.Errorf("--broker is invalid: %w", err)
		}
		return nil
	}
}

// isSet reports whether --broker or QUEEN_BROKER names a broker.
func (f *clientFlags) isSet(environ []string) bool {
	return f.address != "" || config.ClientBroker(environ) != ""
}

// brokerAction is the body of a command that sends requests to a broker.
type brokerAction func(ctx context.Context, cmd *cobra.Command, broker *client.Client, args []string) error

// withBroker adds the client flags to cmd, and sets cmd.RunE to call do with a client of the
// broker. It also sets up shell completion for the first argument.
func withBroker(environ []string, cmd *cobra.Command, do brokerAction) *cobra.Command {
	var flags clientFlags
	flags.register(cmd)

	cmd.RunE = action(func(ctx context.Context, cmd *cobra.Command, args []string) error {
		flags.retrying = func(err error) { warnf(cmd, "%v; retrying for up to %s", err, client.RetryTime) }
		broker, err := flags.newClient(environ)
		if err != nil {
			return err
		}
		return do(ctx, cmd, broker, args)
	})

	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		broker, err := flags.newClient(environ)
		if err != nil || len(args) > 0 {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return completeName(cmd, broker)
	}
	return cmd
}

// completionTimeout is how long a shell waits for the names of queues or groups.
const completionTimeout = 2 * time.Second

// completeName offers the names of the broker's queues or groups, if the first argument of cmd is
// QUEUE or GROUP.
func completeName(cmd *cobra.Command, broker *client.Client) (names []string, _ cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()

	var queues api.QueueSummaryResponse
	var groups []api.GroupInfo
	// Errors are ignored: the lists stay empty, so the shell offers nothing.
	switch {
	case strings.HasPrefix(cmd.Use, cmd.Name()+" QUEUE"):
		_ = broker.Get(ctx, client.QueuesPath+"?stats=lanes", &queues)
	case strings.HasPrefix(cmd.Use, cmd.Name()+" GROUP"):
		_ = broker.Get(ctx, groupsPath, &groups)
	default:
		return nil, cobra.ShellCompDirectiveDefault
	}

	for _, q := range queues.Queues {
		names = append(names, string(q.Name))
	}
	for _, g := range groups {
		names = append(names, string(g.Name))
	}

	// Offer only names without special characters. Any client can choose a name, and a shell's
	// completion script might expand a name such as $(command).
	names = slices.DeleteFunc(names, func(name string) bool { return record.EscapeName(name) != name })
	slices.Sort(names)
	return slices.Compact(names), cobra.ShellCompDirectiveNoFileComp
}

// addTenantFlag adds --tenant to cmd. The flag's value is stored in *tenant as a lower-case UUID.
func addTenantFlag(cmd *cobra.Command, tenant *string, usage string) {
	cmd.Flags().Func("tenant", usage, func(value string) error {
		id, err := uuid.Parse(strings.TrimSpace(value))
		if err != nil {
			return errors.New("use the UUID that follows tenant= in the keys of the lake")
		}
		*tenant = id.String()
		return nil
	})
}

// newClient returns a client that is configured by the flags and the environment. A flag overrides
// its environment variable.
func (f *clientFlags) newClient(environ []string) (_ *client.Client, err error) {
	opts := client.Options{
		Tenant:   f.tenant,
		CAFile:   cmp.Or(f.caFile, config.ClientCAFile(environ)),
		Retrying: f.retrying,
	}
	opts.URL, err = client.ParseAddress(cmp.Or(f.address, config.ClientBroker(environ), client.DefaultAddress))
	if err != nil {
		return nil, exitError{code: exitConfig, err: fmt.Errorf("QUEEN_BROKER is invalid: %w", err)}
	}

	if opts.Token, err = f.readToken(environ); err != nil {
		return nil, err
	}
	if !opts.Token.Set() {
		if opts.NewToken, err = tokenSource(environ); err != nil {
			return nil, err
		}
	}
	return client.New(opts)
}

func (f *clientFlags) readToken(environ []string) (secret.String, error) {
	switch {
	case f.token != "":
		return secret.String(strings.TrimSpace(f.token)), nil
	case f.tokenFile == "":
		return config.ClientToken(environ)
	}
	token, err := config.ReadSecretFile(f.tokenFile)
	if err != nil {
		return "", fmt.Errorf("--token-file: %w", err)
	}
	return token, nil
}
