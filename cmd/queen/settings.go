package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/cli/terminal"
	"queen/internal/config"
	"queen/internal/node"
	"queen/upload/s3client"
)

const settingsHelp = `Show the value that each setting has in this environment, and where it comes from.

Secrets are masked. With TEXT, only settings whose name contains it are shown. A default in
parentheses depends on the machine. If a setting is invalid, the exit code is 78.`

func newSettingsCommand(environ []string) *cobra.Command {
	var describe, markdown bool
	cmd := withJSON(&cobra.Command{
		Use:        "settings [TEXT]",
		SuggestFor: []string{"config", "env"},
		Short:      "Show the effective settings",
		Long:       settingsHelp,
		Example:    "  queen settings\n  queen settings s3_\n  queen settings --describe | less",
		Args:       cobra.MaximumNArgs(1),
	})
	cmd.Flags().BoolVar(&describe, "describe", false, "explain all settings, with their defaults and valid values")
	cmd.Flags().BoolVar(&markdown, "markdown", false, "like --describe, in Markdown")
	cmd.MarkFlagsMutuallyExclusive("describe", "markdown", "json")
	cmd.RunE = action(func(_ context.Context, cmd *cobra.Command, args []string) error {
		switch {
		case len(args) > 0 && (describe || markdown):
			return usagef("--describe and --markdown explain all settings, and take no TEXT")
		case describe:
			return report(cmd, nil, func(w io.Writer) { fmt.Fprint(w, config.Table()) })
		case markdown:
			return report(cmd, nil, func(w io.Writer) { fmt.Fprint(w, config.Markdown()) })
		}
		values, invalid := config.Effective(environ)
		text := strings.ToUpper(strings.Join(args, ""))
		values = slices.DeleteFunc(values, func(v config.Value) bool { return !strings.Contains(v.Name, text) })
		if len(values) == 0 {
			return usagef("no setting has %q in its name", text)
		}
		if err := report(cmd, values, func(w io.Writer) { printSettings(w, values) }); err != nil || invalid == nil {
			return err
		}
		return exitError{code: exitConfig, err: invalid}
	})
	return cmd
}

func printSettings(w io.Writer, values []config.Value) {
	t := terminal.NewTable(w, "SETTING", "SOURCE", "VALUE")
	for _, v := range values {
		if v.Value == "" {
			v.Value = "(" + v.Default + ")"
		}
		t.Row(v.Name, v.Source, v.Value)
	}
	t.Flush()
}

const checkHelp = `Check the settings in this environment without starting a broker.

It validates every setting, loads the TLS certificates, and tests the data directory, its free
space and the bucket. For the bucket, it starts an upload and aborts it. A broker may be running.

The exit code is 78 for a missing or invalid setting, and 1 if another check fails.`

func newCheckCommand(environ []string) *cobra.Command {
	return withJSON(&cobra.Command{
		Use:        "check",
		SuggestFor: []string{"doctor", "validate"},
		Short:      "Check the settings and access to the bucket",
		Long:       checkHelp,
		Example:    "  queen check\n  queen check && queen serve",
		Args:       cobra.NoArgs,
		RunE: action(func(ctx context.Context, cmd *cobra.Command, _ []string) error {
			c, err := config.FromEnv(environ)
			if err == nil && c.Sink != nil {
				err = s3client.CheckCABundle()
			}
			code := exitOK
			checks := []node.CheckResult{{Name: "settings", OK: err == nil, Detail: "all are valid"}}
			if err != nil {
				code = exitConfig
				checks[0].Detail = err.Error()
			} else {
				checks = append(checks, node.Check(ctx, c, time.Now)...)
				if slices.ContainsFunc(checks, func(r node.CheckResult) bool { return !r.OK }) {
					code = exitFailed
				}
			}
			result := map[string]any{"ok": code == exitOK, "checks": checks, "warnings": orEmpty(c.Warnings)}
			if err := report(cmd, result, func(w io.Writer) { printChecks(w, checks, c.Warnings) }); err != nil {
				return err
			}
			return exitWith(code)
		}),
	})
}

func printChecks(w io.Writer, checks []node.CheckResult, warnings []string) {
	t := terminal.NewTable(w)
	for _, warning := range warnings {
		t.Row("warning", "settings", warning)
	}
	for _, r := range checks {
		t.Row(map[bool]string{true: "ok", false: "FAILED"}[r.OK], r.Name, r.Detail)
	}
	t.Flush()
}
