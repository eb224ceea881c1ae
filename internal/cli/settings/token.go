package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/broker/service/jwtauth"
	"queen/internal/cli"
	"queen/internal/config"
	"queen/internal/sinkstate"
)

const tokenHelp = `Print a JSON Web Token that is signed with JWT_SECRET or JWT_SECRET_FILE.

Run the command with the broker's JWT_* settings, for example in its container. The token then has the
algorithm, the issuer, the audience and the names of the claims and roles that the broker expects. No
broker is contacted.

A token cannot be revoked, except by changing the secret. So give it the smallest role and the shortest
lifetime that its user needs. See "queen docs security roles".`

// NewTokenCommand returns the command "queen token".
func NewTokenCommand(environ []string) *cobra.Command {
	var role, subject string
	var queues []string
	lifetime := time.Hour
	cmd := cli.WithJSON(&cobra.Command{
		Use:        "token",
		SuggestFor: []string{"jwt", "login"},
		Short:      "Make a token from the broker's secret",
		Long:       tokenHelp,
		Example: "  export QUEEN_TOKEN=$(queen token)\n" +
			"  queen token --role write-only --queues orders --subject checkout --ttl 90d",
		Args: cobra.NoArgs,
	})

	cmd.Flags().StringVar(&role, "role", "admin",
		"`role`: admin, read-write, consume, read-only, write-only or metrics")
	lists := cmd.Flags().StringArray("queues", nil,
		"`list` of the only queues to produce and consume in, such as orders,events.*")
	cmd.Flags().StringVar(&subject, "subject", cli.DefaultSubject,
		"`name` of the user, for logs and for pushed records")
	cmd.Flags().Func("ttl", "`lifetime` of the token, such as 15m, 12h or 90d (default 1h)", func(text string) error {
		var err error
		if lifetime, err = cli.ParseDuration(text); err != nil || lifetime < time.Second {
			return fmt.Errorf("use a duration of at least %v, such as 15m, 12h or 90d", time.Second)
		}
		return nil
	})
	cli.CompleteFlag(cmd, "role", slices.Sorted(maps.Keys(config.JWT{}.Roles())))

	cmd.RunE = cli.Action(func(_ context.Context, cmd *cobra.Command, _ []string) error {
		signer, err := cli.NewSigner(environ, "--role", role, cli.ExitUsage)
		if err != nil {
			return err
		}

		for _, list := range *lists {
			for entry := range strings.SplitSeq(list, ",") {
				queues = append(queues, strings.TrimSpace(entry))
			}
		}
		if err := checkTokenQueues(role, queues); err != nil {
			return cli.Usagef("--queues %w", err)
		}
		signer.Queues = queues

		expires := time.Now().Add(lifetime).UTC().Truncate(time.Second)
		token, err := signer.Sign(subject, expires)
		if err != nil {
			return cli.Usagef("%w", err)
		}
		result := map[string]any{"token": token.Reveal(), "expires": expires}
		return cli.Report(cmd, result, func(w io.Writer) { fmt.Fprintln(w, token.Reveal()) })
	})
	return cmd
}

// checkTokenQueues rejects a list of queues with which a token would not do what its user expects.
func checkTokenQueues(role string, queues []string) error {
	switch {
	case queues == nil:
		return nil
	case slices.Contains(queues, ""):
		return errors.New("has an empty name: list names or patterns, such as orders,events.*")
	case role == "metrics":
		return errors.New("would keep the role metrics from reading any: leave out the flag")
	}

	_, _, err := sinkstate.ParseSelectors(queues)
	return cmp.Or(sinkstate.CheckNoRegexp(queues), jwtauth.CheckExclusions(queues), err)
}
