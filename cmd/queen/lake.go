package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/config"
	"queen/internal/lake"
	"queen/upload/s3client"
)

// lakeArgs are the arguments of queen lake.
type lakeArgs struct {
	verb, target                 string
	prefix, tenant, queue, align string
	engine                       string      // ddl only
	broker                       clientFlags // verify only
}

const targetHelp = `TARGET is s3://BUCKET[/PREFIX], or a local directory with the contents of a bucket.
A bucket is accessed with QUEEN_S3_ENDPOINT, QUEEN_S3_REGION, QUEEN_S3_ACCESS_KEY,
QUEEN_S3_SECRET_KEY and QUEEN_S3_PATH_STYLE.`

func newLakeCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:   "lake",
		Short: "Inspect, verify and resume a lake",
		Long:  "Inspect, verify and resume a lake.\n\n" + targetHelp,
	}
	var a lakeArgs
	add := func(verb, summary string) *cobra.Command {
		cmd := &cobra.Command{
			Use:   verb + " TARGET",
			Short: summary,
			Long:  summary + ".\n\n" + targetHelp,
			Args:  cobra.MaximumNArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				a.verb = verb
				if len(args) > 0 {
					a.target = args[0]
				}
				if err := a.validate(); err != nil {
					return err
				}
				return exitWith(a.run(environ, cmd.OutOrStdout(), cmd.ErrOrStderr()))
			},
		}
		flags := cmd.Flags()
		flags.StringVar(&a.prefix, "prefix", "", "root of the object keys (default: QUEEN_S3_PREFIX, or queen)")
		flags.StringVar(&a.queue, "queue", "", "read only this queue")
		if verb != "ddl" { // its views have the tenant as a column
			addTenantFlag(cmd, &a.tenant, "read only the tenant with this `UUID`")
		}
		flags.Bool("moved", false, "") // accepted for older scripts: a lake may now start at any window
		flags.Lookup("moved").Hidden = true
		parent.AddCommand(cmd)
		return cmd
	}
	add("ls", "List the windows of a lake")
	add("cat", "Print the records of a lake as uncompressed JSON lines")
	add("stats", "Print the windows, records, bytes, gaps, losses and lag of each queue")

	ddl := add("ddl", "Print SQL statements that define a view or table for each queue")
	ddl.Flags().StringVar(&a.engine, "for", "", "query `engine` (required): "+strings.Join(lake.Engines(), ", "))
	completeFlag(ddl, "for", lake.Engines())

	verify := add("verify", "Audit a lake, and exit with code 1 if it has errors")
	a.broker.register(verify)
	verify.Flag("broker").Usage = "compare the records of the caller's tenant with the broker or proxy at this `address`"
	verify.Flags().StringVar(&a.align, "align", "", "set to none if the lake was written with QUEEN_S3_ALIGN=none")
	completeFlag(verify, "align", []string{"hour", "day", "none"})
	parent.AddCommand(newResumeCommand(environ))
	return parent
}

// validate checks and normalizes the arguments.
func (a *lakeArgs) validate() error {
	a.target = strings.TrimSpace(a.target)
	a.prefix = strings.TrimSpace(a.prefix)
	remote, s3 := strings.CutPrefix(a.target, "s3://")
	bucket, targetPrefix, _ := strings.Cut(remote, "/")
	targetPrefix = strings.Trim(targetPrefix, "/")
	switch {
	case s3 && targetPrefix != "" && a.prefix != "" && strings.Trim(a.prefix, "/") != targetPrefix:
		return fmt.Errorf("conflicting prefixes: %s in TARGET, %s in --prefix", targetPrefix, a.prefix)
	case a.target == "", s3 && bucket == "":
		return fmt.Errorf("lake %s needs a TARGET: s3://BUCKET, or a directory with the contents of a bucket", a.verb)
	case a.verb == "ddl" && !slices.Contains(lake.Engines(), a.engine):
		return errors.New("--for must be one of " + strings.Join(lake.Engines(), ", "))
	case !slices.Contains([]string{"", "hour", "day", "none"}, a.align):
		return errors.New("--align must be hour, day or none")
	}
	if a.align != string(lake.AlignNone) {
		a.align = string(lake.AlignByPath) // hour and day alignment are evident from the keys
	}
	return nil
}

// run executes the command and returns the exit code.
func (a *lakeArgs) run(environ []string, stdout, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, options, location, err := a.open(environ, stderr)
	if err != nil {
		fmt.Fprintf(stderr, "queen: %v\n", err)
		return exitConfig
	}
	if err := a.connect(ctx, environ, &options); err != nil {
		fmt.Fprintf(stderr, "queen: read the broker's log: %v\n", err)
		return exitFailed
	}
	var summary lake.Summary
	summaryOut := stdout
	switch a.verb {
	case "ls":
		summary, err = lake.List(ctx, store, options, stdout)
	case "cat":
		summaryOut = stderr // standard output holds records and nothing else
		summary, err = lake.Cat(ctx, store, options, stdout)
	case "stats":
		summary, err = lake.Stats(ctx, store, options, time.Now(), stdout)
	case "ddl":
		summaryOut = stderr
		summary, err = lake.DDL(ctx, store, options, a.engine, location, stdout)
	default:
		options.Warn = func(p lake.Problem) { fmt.Fprintln(stderr, "queen: warning:", p) }
		summary, err = lake.Verify(ctx, store, options, func(f lake.Problem) { fmt.Fprintln(stdout, f) })
	}
	switch {
	case err != nil:
		fmt.Fprintf(stderr, "queen: %v\n", err)
		return exitFailed
	case summary.Queues == 0 && summary.OtherTenants > 0:
		fmt.Fprintf(stderr, "queen: found only tenants other than %s under %s/ in %s: check --tenant and the token\n",
			options.Tenant, options.Prefix, a.target)
		return exitFailed
	case summary.Queues == 0 && options.Queue != "":
		fmt.Fprintf(stderr, "queen: no queue %q under %s/ in %s\n", options.Queue, options.Prefix, a.target)
		return exitFailed
	case summary.Queues == 0:
		fmt.Fprintf(stderr, "queen: no lake under %s/ in %s: use --prefix to select another key prefix\n",
			options.Prefix, a.target)
		return exitFailed
	case summary.Problems > 0:
		if a.verb != "verify" {
			fmt.Fprintln(stderr, "queen: the lake has errors: run queen lake verify for details")
		}
		fmt.Fprintf(summaryOut, "FAULTS: %d in %s\n", summary.Problems, summary)
		return exitFailed
	}
	fmt.Fprintf(summaryOut, "ok: %s\n", summary)
	return exitOK
}

// connect sets the log to compare with and its tenant, if --broker was given.
func (a *lakeArgs) connect(ctx context.Context, environ []string, opts *lake.Options) error {
	if a.broker.address == "" {
		return nil
	}
	a.broker.tenant = a.tenant
	client, err := a.broker.newClient(environ)
	if err != nil {
		return err
	}
	opts.Log = lake.HTTPLog{URL: client.URL().String(), Client: &http.Client{Transport: client, Timeout: time.Minute}}
	opts.Tenant, err = client.ResolveTenant(ctx)
	return err
}

// open returns the store for the target. A directory needs no settings; a bucket's settings come
// from the environment.
func (a *lakeArgs) open(environ []string, stderr io.Writer) (lake.Store, lake.Options, lake.Location, error) {
	opts := lake.Options{Prefix: a.prefix, Tenant: a.tenant, Queue: a.queue, Align: lake.Align(a.align)}
	path, remote := strings.CutPrefix(a.target, "s3://")
	bucket, prefix, _ := strings.Cut(path, "/")
	// Arguments override the environment, because the first occurrence of a variable wins.
	var env []string
	if p := strings.Trim(prefix, "/"); remote && p != "" && a.prefix == "" {
		env = append(env, "QUEEN_S3_PREFIX="+p)
	} else if a.prefix != "" {
		env = append(env, "QUEEN_S3_PREFIX="+a.prefix)
	}
	if remote {
		env = append(env, "QUEEN_S3_BUCKET="+bucket)
	} else {
		env = append(env, "QUEEN_S3_BUCKET=none", "QUEEN_S3_ENDPOINT=http://localhost", "QUEEN_S3_REGION=none",
			"QUEEN_S3_ACCESS_KEY=none", "QUEEN_S3_SECRET_KEY=none",
			"QUEEN_S3_ACCESS_KEY_FILE=", "QUEEN_S3_SECRET_KEY_FILE=", "QUEEN_S3_SESSION_TOKEN_FILE=")
	}
	c, err := config.BucketFromEnv(append(env, environ...))
	if err != nil {
		return nil, opts, lake.Location{}, err
	}
	for _, warning := range c.Warnings {
		fmt.Fprintln(stderr, "queen: warning:", warning)
	}
	opts.Prefix = c.Sink.Prefix
	if !remote {
		dir, err := filepath.Abs(a.target)
		if err != nil {
			return nil, opts, lake.Location{}, err
		}
		return lake.Dir(a.target), opts, lake.Location{Dir: dir}, nil
	}
	client, err := s3client.New(s3client.Options{
		Endpoint:              c.Sink.Endpoint,
		Region:                c.Sink.Region,
		Bucket:                c.Sink.Bucket,
		AccessKey:             c.Sink.AccessKey,
		SecretKey:             c.Sink.SecretKey,
		SessionToken:          c.Sink.SessionToken,
		UseDefaultCredentials: c.Sink.Ambient,
		PathStyle:             c.Sink.PathStyle,
	})
	if err != nil {
		return nil, opts, lake.Location{}, fmt.Errorf("%s: %w", a.target, err)
	}
	return lake.Bucket{Client: client}, opts, lake.Location{
		Bucket:   bucket,
		Endpoint: c.Sink.Endpoint,
		Region:   c.Sink.Region,
	}, nil
}
