package rollout

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"queen/internal/base/logline"
	"queen/internal/cli"
)

const rolloutHelp = `Keep the pods of a Kubernetes StatefulSet at its newest revision. The Helm chart runs this command.

The StatefulSet must have the update strategy OnDelete. The command evicts one outdated pod at a time,
and stops a working pod only while all others are ready. It runs until it is stopped, and answers any
HTTP request with 200 while all pods are current and ready. See "queen docs kubernetes upgrade".`

func NewCommand() *cobra.Command {
	var address string
	cmd := &cobra.Command{
		Use:     "rollout STATEFULSET",
		Short:   "Replace outdated Kubernetes pods one at a time (part of the Helm chart)",
		Long:    rolloutHelp,
		Example: "  queen rollout queen",
		Args:    cli.ExactArgs(0, "STATEFULSET"),
		Hidden:  true,
	}
	cmd.Flags().StringVar(&address, "listen", ":8080", "`address` of the readiness probe")

	cmd.RunE = cli.Action(func(ctx context.Context, cmd *cobra.Command, args []string) error {
		api, err := inCluster()
		if err != nil {
			return err
		}
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}

		log := logline.Named(logline.New(cmd.ErrOrStderr(), false, time.Now), "rollout")
		controller := &controller{API: api, StatefulSet: args[0], Log: log}
		server := &http.Server{Handler: controller, ReadTimeout: 10 * time.Second}

		var serving sync.WaitGroup
		defer serving.Wait()
		defer server.Close()
		serving.Go(func() { _ = server.Serve(listener) }) // if Serve fails, so does the probe
		controller.Run(ctx)
		return nil
	})
	return cmd
}
