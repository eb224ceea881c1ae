package main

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
	"queen/internal/base/secret"
	"queen/internal/config"
	"queen/internal/sinkstate"
)

const tokenHelp = `Print a JSON Web Token that is signed with JWT_SECRET or JWT_SECRET_FILE.

Run the command with the broker's JWT_* settings, for example in its container. The token then has the
algorithm, the issuer, the audience and the names of the claims and roles that the broker expects. No
broker is contacted.

A token cannot be revoked, except by changing the secret. So give it the smallest role and the shortest
lifetime that its user needs. See "queen docs security roles".`

// defaultSubject is the subject of the tokens that commands sign.
const defaultSubject = "queen-cli"

func newTokenCommand(environ []string) *cobra.Command {
	var role, subject string
	var queues []string
	lifetime := time.Hour
	cmd := withJSON(&cobra.Command{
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
	cmd.Flags().StringVar(&subject, "subject", defaultSubject, "`name` of the user, for logs and for pushed records")
	cmd.Flags().Func("ttl", "`lifetime` of the token, such as 15m, 12h or 90d (default 1h)", func(text string) error {
		var err error
		if lifetime, err = parseDuration(text); err != nil || lifetime < time.Second {
			return fmt.Errorf("use a duration of at least %v, such as 15m, 12h or 90d", time.Second)
		}
		return nil
	})
	completeFlag(cmd, "role", slices.Sorted(maps.Keys(config.JWT{}.Roles())))

	cmd.RunE = action(func(_ context.Context, cmd *cobra.Command, _ []string) error {
		signer, err := newSigner(environ, "--role", role, exitUsage)
		if err != nil {
			return err
		}

		for _, list := range *lists {
			for entry := range strings.SplitSeq(list, ",") {
				queues = append(queues, strings.TrimSpace(entry))
			}
		}
		if err := checkTokenQueues(role, queues); err != nil {
			return usagef("--queues %w", err)
		}
		signer.Queues = queues

		expires := time.Now().Add(lifetime).UTC().Truncate(time.Second)
		token, err := signer.Sign(subject, expires)
		if err != nil {
			return usagef("%w", err)
		}
		result := map[string]any{"token": token.Reveal(), "expires": expires}
		return report(cmd, result, func(w io.Writer) { fmt.Fprintln(w, token.Reveal()) })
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

// newSigner returns a signer of tokens that a broker with this environment accepts. source names the flag or
// the variable that has the role, and code is the exit code for an unknown role.
func newSigner(environ []string, source, role string, code int) (jwtauth.Signer, error) {
	settings, err := config.SigningFromEnv(environ)
	if err != nil {
		return jwtauth.Signer{}, exitError{code: exitConfig, err: err}
	}
	name, known := settings.Roles()[role]
	if !known {
		return jwtauth.Signer{}, exitError{code: code, err: fmt.Errorf("%s is %q: use one of %s",
			source, role, strings.Join(slices.Sorted(maps.Keys(settings.Roles())), ", "))}
	}

	return jwtauth.Signer{
		Algorithm:   settings.Algorithms()[0],
		Secret:      settings.Secret,
		Issuer:      settings.Issuer,
		Audience:    settings.Audience,
		RoleClaim:   settings.RolesClaim,
		Role:        name,
		QueuesClaim: settings.QueuesClaim,
	}, nil
}

// tokenSource returns the function that signs a token for each request of a command, or nil if
// QUEEN_TOKEN_ROLE is not set.
func tokenSource(environ []string) (func() (secret.String, error), error) {
	role := config.ClientTokenRole(environ)
	if role == "" {
		return nil, nil
	}
	signer, err := newSigner(environ, "QUEEN_TOKEN_ROLE", role, exitConfig)
	if err != nil {
		return nil, err
	}
	// The token has to outlast the longest request, which the broker may authorize again while it waits.
	return func() (secret.String, error) { return signer.Sign(defaultSubject, time.Now().Add(15*time.Minute)) }, nil
}
