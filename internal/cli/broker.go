package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"queen/broker/service/jwtauth"
	"queen/internal/adminclient"
	"queen/internal/base/secret"
	"queen/internal/base/shell"
	"queen/internal/brokerhttp"
	"queen/internal/config"
	"queen/stages/record"
	"queen/stages/typed"
)

// BrokerFlags are the flags of every command that sends requests to a broker.
type BrokerFlags struct {
	address, token, tokenFile, caFile string
	Tenant                            string // set by commands that have --tenant
	warn                              func(error)
}

// Register adds the flags to cmd.
func (f *BrokerFlags) Register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.address, "broker", "",
		"`address` of any node, or several with commas (default: QUEEN_BROKER, or "+brokerhttp.DefaultAddress+")")
	flags.StringVar(&f.token, "token", "", "JWT or API key; other users can see it in ps (default: QUEEN_TOKEN)")
	flags.StringVar(&f.tokenFile, "token-file", "", "`file` that holds the token (default: QUEEN_TOKEN_FILE)")
	flags.StringVar(&f.caFile, "ca-file", "", "PEM `file` of the CA of an https broker (default: QUEEN_CA_FILE)")
	cmd.MarkFlagsMutuallyExclusive("token", "token-file")

	// An empty --broker is an error. Otherwise a script with an unset variable would silently use
	// the default broker.
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if _, err := brokerhttp.ParseAddresses(f.address); err != nil && flags.Changed("broker") {
			return fmt.Errorf("--broker is invalid: %w", err)
		}
		return nil
	}
}

// IsSet reports whether --broker or QUEEN_BROKER names a broker.
func (f *BrokerFlags) IsSet(environ []string) bool {
	return f.address != "" || config.ClientBroker(environ) != ""
}

// BrokerAction is the body of a command that sends requests to a broker.
type BrokerAction func(ctx context.Context, cmd *cobra.Command, broker *adminclient.Client, args []string) error

// WithBroker adds the client flags to cmd, and sets cmd.RunE to call do with a client of the
// broker.
func WithBroker(environ []string, cmd *cobra.Command, do BrokerAction) *cobra.Command {
	var flags BrokerFlags
	flags.Register(cmd)

	cmd.RunE = Action(func(ctx context.Context, cmd *cobra.Command, args []string) error {
		flags.warn = func(err error) { Warnf(cmd, "%v", err) }
		broker, err := flags.NewClient(environ)
		if err != nil {
			return err
		}
		return do(ctx, cmd, broker, args)
	})
	return cmd
}

// ArgKind says what an argument names.
type ArgKind string

// The arguments that a shell can complete.
const (
	QueueArg ArgKind = "queue"
	GroupArg ArgKind = "group"
)

const argAnnotation = "first argument"

// WithArg declares what the first argument of cmd names, for CompleteNames.
func WithArg(kind ArgKind, cmd *cobra.Command) *cobra.Command {
	cmd.Annotations = map[string]string{argAnnotation: string(kind)}
	return cmd
}

// CompleteNames lets a shell complete the names of queues and groups, for cmd and all commands below
// it. That applies to the flags that take such a name, and to a first argument that WithArg declares.
// A command's own ValidArgsFunction then completes the further arguments. Only the flags that take a
// `file` or a `directory` complete file names.
func CompleteNames(environ []string, cmd *cobra.Command) {
	for kind, flags := range map[ArgKind][]string{QueueArg: {"queue", "queues", "into"}, GroupArg: {"group"}} {
		complete := func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return listNames(environ, cmd, kind), cobra.ShellCompDirectiveNoFileComp
		}
		for _, name := range flags {
			_ = cmd.RegisterFlagCompletionFunc(name, complete) // fails if cmd has no such flag
		}

		if cmd.Annotations[argAnnotation] == string(kind) {
			cmd.ValidArgsFunction = completeArguments(complete, cmd.ValidArgsFunction)
		}
	}

	limitFiles := func(flag *pflag.Flag) {
		takes, _ := pflag.UnquoteUsage(flag)
		if takes != "file" && takes != "directory" {
			_ = cmd.RegisterFlagCompletionFunc(flag.Name, cobra.NoFileCompletions) // fails if the flag has its own
		}
	}
	cmd.Flags().VisitAll(limitFiles)
	cmd.PersistentFlags().VisitAll(limitFiles)

	for _, sub := range cmd.Commands() {
		CompleteNames(environ, sub)
	}
}

func completeArguments(first, further cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		switch {
		case len(args) == 0:
			return first(cmd, args, prefix)
		case further != nil:
			return further(cmd, args, prefix)
		}
		return nil, cobra.ShellCompDirectiveDefault
	}
}

// CompleteOptions offers "NAME=" for each argument after the first. No space follows, so that the
// user can go on with the value.
func CompleteOptions(names []string) cobra.CompletionFunc {
	return func(_ *cobra.Command, args []string, prefix string) (options []string, _ cobra.ShellCompDirective) {
		for _, name := range names {
			if len(args) > 0 && strings.HasPrefix(name, prefix) {
				options = append(options, name+"=")
			}
		}
		return options, cobra.ShellCompDirectiveNoSpace | cobra.ShellCompDirectiveNoFileComp
	}
}

// completionTimeout is how long a shell waits for the names of queues or groups.
const completionTimeout = 2 * time.Second

// listNames asks the broker of cmd for the names of its queues or groups. A command without
// --broker, such as "lake ls", gets them from the broker of the environment.
func listNames(environ []string, cmd *cobra.Command, kind ArgKind) (names []string) {
	if cmd.Flags().Changed("tenant") { // the broker would list the names of the token's tenant
		return nil
	}

	var flags BrokerFlags
	flags.address, _ = cmd.Flags().GetString("broker")
	flags.token, _ = cmd.Flags().GetString("token")
	flags.tokenFile, _ = cmd.Flags().GetString("token-file")
	flags.caFile, _ = cmd.Flags().GetString("ca-file")
	broker, err := flags.NewClient(environ)
	if err != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()

	// Errors are ignored: the list stays empty, so the shell offers nothing.
	if kind == QueueArg {
		names, _ = broker.QueueNames(ctx)
	} else {
		groups, _ := broker.Groups(ctx)
		for _, g := range groups {
			names = append(names, string(g.Name))
		}
	}

	// Offer only names without special characters. Any client can choose a name, and a shell's
	// completion script might expand a name such as $(command).
	names = slices.DeleteFunc(names, func(name string) bool { return record.EscapeName(name) != name })
	slices.Sort(names)
	return slices.Compact(names)
}

// AddTenantFlag adds --tenant to cmd. The flag's value is stored in *tenant as a lower-case UUID.
func AddTenantFlag(cmd *cobra.Command, tenant *string, usage string) {
	cmd.Flags().Func("tenant", usage, func(value string) error {
		id, err := uuid.Parse(strings.TrimSpace(value))
		if err != nil {
			return errors.New("use the UUID that follows tenant= in the keys of the lake")
		}
		*tenant = id.String()
		return nil
	})
}

// ClientOptions returns the options of a client without a token, which retries in silence. caFile is
// the value of --ca-file.
func ClientOptions(environ []string, address, caFile string) brokerhttp.Options {
	return brokerhttp.Options{
		Address: address,
		CAFile:  cmp.Or(caFile, config.ClientCAFile(environ)),
		Warn:    func(error) {},
		Names: brokerhttp.OptionNames{
			Address: "--broker or QUEEN_BROKER",
			Token:   "QUEEN_TOKEN or --token-file",
			CAFile:  "--ca-file or QUEEN_CA_FILE",
		},
		StartAtReadyNode: true,
	}
}

// NewClient returns a client that is configured by the flags and the environment. A flag overrides
// its environment variable.
func (f *BrokerFlags) NewClient(environ []string) (_ *adminclient.Client, err error) {
	opts := ClientOptions(environ, cmp.Or(f.address, config.ClientBroker(environ), brokerhttp.DefaultAddress), f.caFile)
	opts.Tenant = f.Tenant
	if !f.IsSet(environ) {
		opts.DialHint = portHint(environ)
	}
	if f.warn != nil {
		opts.Warn = f.warn
	}
	if _, err := brokerhttp.ParseAddresses(opts.Address); err != nil {
		return nil, ExitError{Code: ExitConfig, Err: fmt.Errorf("QUEEN_BROKER is invalid: %w", err)}
	}

	if opts.Token, err = f.readToken(environ); err != nil {
		return nil, err
	}
	if !opts.Token.Set() {
		if opts.NewToken, err = tokenSource(environ); err != nil {
			return nil, err
		}
	}
	return adminclient.New(opts)
}

// portHint returns advice for a user who may expect commands to follow PORT, or "" if PORT names no other
// port than the default. Commands ignore PORT, because it often belongs to another program, which must not
// receive the token.
func portHint(environ []string) string {
	port := config.ClientPort(environ)
	address := fmt.Sprint("127.0.0.1:", port)
	if port == 0 || address == brokerhttp.DefaultAddress {
		return ""
	}
	return fmt.Sprintf("; this command ignores PORT=%d, so if the broker listens there, run `export QUEEN_BROKER=%s`",
		port, address)
}

func (f *BrokerFlags) readToken(environ []string) (secret.String, error) {
	switch {
	case f.token != "": // $(cat FILE) keeps a byte order mark
		return secret.String(strings.TrimSpace(strings.TrimPrefix(f.token, "\ufeff"))), nil
	case f.tokenFile == "":
		return config.ClientToken(environ)
	}
	token, err := config.ReadSecretFile(f.tokenFile)
	if err != nil {
		return "", fmt.Errorf("--token-file: %w", err)
	}
	return token, nil
}

// FlushCommandLine returns the command line that flushes the broker of cmd.
func FlushCommandLine(cmd *cobra.Command) string { return CommandLine(cmd, "sink flush") }

// CommandLine returns the line that runs another command against the broker of cmd. It contains no secret.
func CommandLine(cmd *cobra.Command, command string) string {
	line := "queen " + command
	if flag := cmd.Flag("broker"); flag != nil && flag.Changed {
		nodes, _ := brokerhttp.ParseAddresses(flag.Value.String())
		separator := " --broker "
		for _, node := range nodes {
			node.User = nil
			line += separator + node.String()
			separator = ","
		}
	}
	for _, name := range []string{"token-file", "ca-file"} {
		if flag := cmd.Flag(name); flag != nil && flag.Changed {
			line += " --" + name + " " + shell.Quote(flag.Value.String())
		}
	}
	return line
}

// DefaultSubject is the subject of the tokens that commands sign.
const DefaultSubject = "queen-cli"

// NewSigner returns a signer of tokens that a broker with this environment accepts. source names
// the flag or the variable that has the role, and code is the exit code for an unknown role.
func NewSigner(environ []string, source, role string, code int) (jwtauth.Signer, error) {
	settings, err := config.SigningFromEnv(environ)
	if err != nil {
		return jwtauth.Signer{}, ExitError{Code: ExitConfig, Err: err}
	}
	name, known := settings.Roles()[role]
	if !known {
		return jwtauth.Signer{}, ExitError{Code: code, Err: fmt.Errorf("%s is %q: use one of %s",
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
func tokenSource(environ []string) (func(context.Context) (secret.String, error), error) {
	role := config.ClientTokenRole(environ)
	if role == "" {
		return nil, nil
	}
	signer, err := NewSigner(environ, "QUEEN_TOKEN_ROLE", role, ExitConfig)
	if err != nil {
		return nil, err
	}
	// The token has to outlast the longest request, which the broker may authorize again while it waits.
	return func(context.Context) (secret.String, error) {
		return signer.Sign(DefaultSubject, time.Now().Add(15*time.Minute))
	}, nil
}

// QueueColumns returns the declared and the dropped columns of a queue, and whether the queue exists.
func QueueColumns(
	ctx context.Context, c *adminclient.Client, queue string,
) (_ typed.Options, exists bool, err error) {
	q, err := c.Queue(ctx, queue)
	if q == nil {
		return typed.Options{}, false, err
	}

	var options struct{ Columns, DroppedColumns []typed.Column }
	err = json.Unmarshal(q.Options, &options)
	err = cmp.Or(err, typed.CheckColumns(options.Columns)) // the names may go into SQL
	return typed.Options{Columns: options.Columns, Dropped: options.DroppedColumns}, true, err
}
