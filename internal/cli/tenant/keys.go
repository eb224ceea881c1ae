package tenant

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
)

const createKeyHelp = `Create an API key, and print it.

Standard output gets only the key. Save it: Queen stores only its hash, and cannot show it again.`

func newKeysCommand(flags *controlFlags) *cobra.Command {
	parent := &cobra.Command{
		Use:     "keys",
		Aliases: []string{"key"},
		Short:   "Create, list and revoke the API keys of a tenant",
		Example: "  queen tenant keys list acme",
	}

	create := &cobra.Command{
		Use:     "create TENANT --scopes SCOPES",
		Short:   "Create an API key",
		Long:    createKeyHelp,
		Example: "  queen tenant keys create acme --name checkout --scopes produce,consume > checkout.key",
		Args:    cli.ExactArgs(0, "TENANT"),
	}
	create.Flags().String("name", "", "a `name` that says who uses the key")
	create.Flags().StringSlice("scopes", nil, "the `scopes` of the key (required): "+strings.Join(scopeNames(), ", "))
	cli.CompleteFlag(create, "scopes", scopeNames())

	list := &cobra.Command{
		Use:     "list TENANT",
		Aliases: []string{"ls"},
		Short:   "List the IDs, names and scopes of a tenant's API keys",
		Example: "  queen tenant keys list acme",
		Args:    cli.ExactArgs(0, "TENANT"),
	}
	revoke := cli.WithConfirmation(&cobra.Command{
		Use:        "revoke TENANT KEY_ID",
		SuggestFor: []string{"delete", "rm"},
		Short:      "Revoke an API key",
		Example:    "  queen tenant keys revoke acme 01a1007b-855d-7001-8107-adfdabd3e51c",
		Args:       cli.ExactArgs(0, "TENANT", "KEY_ID"),
	})

	parent.AddCommand(flags.with(create, createKey), flags.with(list, listKeys), flags.with(revoke, revokeKey))
	return parent
}

func scopeNames() (names []string) {
	for _, scope := range protocol.AllScopes() {
		names = append(names, string(scope))
	}
	return names
}

// parseScopes returns the value of --scopes.
func parseScopes(cmd *cobra.Command) (scopes []protocol.Scope, _ error) {
	names, _ := cmd.Flags().GetStringSlice("scopes")
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if !slices.Contains(scopeNames(), name) {
			return nil, cli.Usagef("unknown scope %q: use %s", name, strings.Join(scopeNames(), ", "))
		}
		scopes = append(scopes, protocol.Scope(name))
	}
	if len(scopes) == 0 {
		return nil, cli.Usagef("--scopes needs one or more of %s", strings.Join(scopeNames(), ", "))
	}
	return scopes, nil
}

// reportKey prints a new API key to standard output. With --json it prints the whole response
// instead. A sentence for the user goes to standard error, so that a script can capture the key
// alone. The parameter created is the start of that sentence.
func reportKey(cmd *cobra.Command, response any, key *protocol.CreatedKey, created string) error {
	fmt.Fprintln(cmd.ErrOrStderr(), terminal.Escape(created+" the key "+key.ID+": save it, it is not shown again"))
	return cli.Report(cmd, response, func(w io.Writer) { fmt.Fprintln(w, key.APIKey) })
}

func createKey(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	scopes, err := parseScopes(cmd)
	if err != nil {
		return err
	}
	req := protocol.KeyRequest{ClusterID: args[0], Name: cmd.Flag("name").Value.String(), Scopes: scopes}
	key, err := c.CreateKey(ctx, req)
	if err != nil {
		return err
	}
	return reportKey(cmd, key, key, "created")
}

func listKeys(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	resp, err := c.Keys(ctx, args[0])
	if err != nil {
		return err
	}

	return cli.Report(cmd, resp.Keys, func(w io.Writer) {
		if len(resp.Keys) == 0 {
			fmt.Fprintln(w, `no keys: "queen tenant keys create" makes one`)
			return
		}

		t := terminal.NewTable(w, "KEY ID", "NAME", "SCOPES", "CREATED")
		for _, key := range resp.Keys {
			t.Row(key.ID, key.Name, strings.Trim(fmt.Sprint(key.Scopes), "[]"), key.CreatedAt)
		}
		t.Flush()
	})
}

// revokeKey first checks that the key belongs to the tenant. The DELETE route takes only the key's
// ID, so it would delete another tenant's key just as well.
func revokeKey(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	list, err := c.Keys(ctx, args[0])
	if err != nil {
		return err
	}

	i := slices.IndexFunc(list.Keys, func(key protocol.Key) bool { return key.ID == args[1] })
	// The error does not quote the ID, because the user may have passed the secret key by mistake.
	if i < 0 {
		return fmt.Errorf(`tenant %q has no key with this ID: "queen tenant keys list" shows the IDs`, args[0])
	}

	key := list.Keys[i]
	change := fmt.Sprintf("revoke key %s (%q) of tenant %q", key.ID, key.Name, args[0])
	if err := cli.Confirm(ctx, cmd, change); err != nil {
		return err
	}

	resp, err := c.DeleteKey(ctx, key.ID)
	if err != nil {
		return err
	}
	return cli.Report(cmd, resp, func(w io.Writer) { fmt.Fprintln(w, "revoked key", key.ID) })
}
