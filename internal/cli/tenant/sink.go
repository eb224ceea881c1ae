package tenant

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/internal/sinkstate"
)

const setSinkHelp = `Create the sink of a tenant, or change some of its settings. All other settings keep their values.

A new sink or a new accessKey needs the secret key, which --secret-key-file reads from a file or
from standard input. The secret key is never an argument, because other users can see arguments in
ps.

enabled=false stops the sink and keeps its settings. The other settings are the QUEEN_S3_*
variables of a sink in camel case: "queen settings --describe" explains them.

A change that drops queues first waits for their records, as "queen tenant sink delete" does.

An empty VALUE restores the default. The settings are:`

const deleteSinkHelp = `Stop a tenant's sink, and delete its settings and its secret key. The bucket stays as it is.

Retention and deletes then no longer wait for the sink. To pause a sink, set enabled=false instead.

The command first flushes the sink, and waits up to 15 s. If records from before the command are
still not in the bucket, it changes nothing. Add --abandon to delete the sink at once, and leave
those records out of the lake.

Records that arrive during the wait may not reach the bucket, and the command reports them. To
prevent that, first run "queen tenant status TENANT push_blocked".`

func newTenantSinkCommand(flags *controlFlags) *cobra.Command {
	parent := &cobra.Command{
		Use:     "sink",
		Short:   "Show, set and delete the sink of a tenant",
		Example: "  queen tenant sink show acme",
	}

	show := &cobra.Command{
		Use:        "show TENANT",
		SuggestFor: []string{"describe", "get"},
		Short:      "Show the settings of a tenant's sink",
		Example:    "  queen tenant sink show acme",
		Args:       cli.ExactArgs(0, "TENANT"),
	}

	setHelp := setSinkHelp
	for names := range slices.Chunk(sinkFieldNames(), 6) {
		setHelp += "\n  " + strings.Join(names, ", ")
	}
	set := &cobra.Command{
		Use:        "set TENANT [SETTING=VALUE...]",
		SuggestFor: []string{"configure", "create"},
		Short:      "Create the sink of a tenant, or change its settings",
		Long:       setHelp,
		Example: "  queen tenant sink set acme endpoint=https://s3.eu-west-1.amazonaws.com region=eu-west-1 \\\n" +
			"    bucket=acme-lake queues='*' accessKey=AKIAEXAMPLE --secret-key-file acme.secret\n" +
			"  queen tenant sink set acme enabled=false",
		Args: cli.ExactArgs(cli.AnyNumber, "TENANT"),
	}
	set.ValidArgsFunction = cli.CompleteOptions(sinkFieldNames())
	set.Flags().String("secret-key-file", "", "`file` that holds the S3 secret key, or - for standard input")

	remove := cli.WithConfirmation(&cobra.Command{
		Use:     "delete TENANT",
		Aliases: []string{"rm"},
		Short:   "Delete the sink of a tenant",
		Long:    deleteSinkHelp,
		Example: "  queen tenant sink delete acme",
		Args:    cli.ExactArgs(0, "TENANT"),
	})

	set.Flags().Bool("abandon", false, "drop queues at once, even if some records are not in the bucket yet")
	remove.Flags().Bool("abandon", false, "delete the sink at once, even if some records are not in the bucket yet")
	parent.AddCommand(flags.with(show, showSink), flags.with(set, setSink), flags.with(remove, deleteSink))
	return parent
}

// sinkFields returns the fields of a request that sets a tenant's sink, except for the secret key.
func sinkFields() map[string]config.Kind {
	fields := map[string]config.Kind{"enabled": config.Boolean}
	for _, s := range config.Settings() {
		if s.Field() != "" {
			fields[s.Field()] = s.Kind
		}
	}
	return fields
}

func sinkFieldNames() []string { return slices.Sorted(maps.Keys(sinkFields())) }

// parseSinkSettings parses SETTING=VALUE arguments. An empty value becomes nil. The control plane
// validates the values. No error quotes a whole argument, because the user may have passed a secret
// by mistake.
func parseSinkSettings(args []string) (map[string]any, error) {
	settings := map[string]any{}
	for i, arg := range args {
		name, value, hasValue := strings.Cut(arg, "=")
		_, repeated := settings[name]
		var err error
		switch kind, known := sinkFields()[name]; {
		case name == "secretKey":
			return nil, cli.Usagef("other users can see arguments in ps: pass the secret key with --secret-key-file")
		case !hasValue || !known:
			return nil, cli.Usagef("setting %d is not SETTING=VALUE, where SETTING is one of %s",
				i+1, strings.Join(sinkFieldNames(), ", "))
		case repeated:
			return nil, cli.Usagef("%s is given twice", name)
		case value == "":
			settings[name] = nil
		case kind == config.Boolean:
			if settings[name], err = strconv.ParseBool(value); err != nil {
				return nil, cli.Usagef("%s must be true or false, not %q", name, value)
			}
		case kind == config.Number:
			if settings[name], err = strconv.ParseInt(value, 10, 64); err != nil {
				return nil, cli.Usagef("%s must be an integer, not %q", name, value)
			}
		default:
			settings[name] = value
		}
	}
	return settings, nil
}

// sinkSettings returns the current settings of a sink, in the form that a PUT of the sink takes.
func sinkSettings(sink protocol.SinkResponse) (map[string]any, error) {
	settings := map[string]any{"enabled": sink.Enabled}
	d := json.NewDecoder(bytes.NewReader(sink.Config))
	d.UseNumber()
	if err := d.Decode(&settings); err != nil {
		return nil, fmt.Errorf("read the settings of the sink: %w", err)
	}
	return settings, nil
}

func reportSink(cmd *cobra.Command, sink protocol.SinkResponse) error {
	settings, err := sinkSettings(sink)
	if err != nil {
		return err
	}
	return cli.Report(cmd, sink, func(w io.Writer) {
		t := terminal.NewTable(w, "SETTING", "VALUE")
		for _, name := range slices.Sorted(maps.Keys(settings)) {
			t.Row(name, settings[name])
		}
		t.Flush()
		printUnmirrored(w, sink.Unmirrored)
	})
}

func showSink(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	sink, err := c.ClusterSink(ctx, args[0])
	if err != nil {
		return err
	}
	return reportSink(cmd, sink)
}

func setSink(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	changes, err := parseSinkSettings(args[1:])
	if err != nil {
		return err
	}
	hasSecret := cmd.Flags().Changed("secret-key-file")
	if len(changes) == 0 && !hasSecret {
		return cli.Usagef("give SETTING=VALUE or --secret-key-file")
	}

	// The PUT replaces all settings, so start from the current settings.
	sink, err := c.ClusterSink(ctx, args[0])
	if hasCode(err, protocol.ProxyS3Unset) {
		sink = protocol.SinkResponse{Enabled: true, Config: json.RawMessage("{}")}
	} else if err != nil {
		return err
	}
	settings, err := sinkSettings(sink)
	if err != nil {
		return err
	}

	oldAccessKey := settings["accessKey"]
	maps.Copy(settings, changes)
	maps.DeleteFunc(settings, func(_ string, value any) bool { return value == nil })
	switch {
	case hasSecret:
		key, err := readSecret(ctx, cmd, "secret-key-file")
		if err != nil {
			return err
		}
		settings["secretKey"] = key.Reveal()
	case !sink.SecretKeySet || settings["accessKey"] != oldAccessKey:
		return cli.Usagef("a new sink or a new accessKey needs its secret key: add --secret-key-file")
	}

	abandon, _ := cmd.Flags().GetBool("abandon")
	if sink, err = c.SetClusterSink(ctx, args[0], settings, abandon); err != nil {
		return err
	}
	return reportSink(cmd, sink)
}

func deleteSink(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	if err := cli.Confirm(ctx, cmd, fmt.Sprintf("delete the sink of tenant %q and its settings", args[0])); err != nil {
		return err
	}
	abandon, _ := cmd.Flags().GetBool("abandon")
	resp, err := c.DeleteClusterSink(ctx, args[0], abandon)
	if err != nil {
		return err
	}
	if !resp.Removed {
		return fmt.Errorf("tenant %q has no sink", args[0])
	}

	return cli.Report(cmd, resp, func(w io.Writer) {
		fmt.Fprintln(w, "deleted the sink of tenant", resp.Cluster)
		printUnmirrored(w, resp.Unmirrored)
	})
}

func printUnmirrored(w io.Writer, u *sinkstate.Unmirrored) {
	if u != nil {
		fmt.Fprintf(w, "warning: %s, and no sink mirrors these queues any more\n", u)
	}
}
