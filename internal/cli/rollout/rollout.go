// Package rollout upgrades a Kubernetes StatefulSet without ever stopping a second pod while one is down.
//
// Queen's pods need the management policy Parallel, because no pod is ready until a majority runs. With that
// policy, a rolling update does not look at the pods that it has not reached yet: it stops queen-2 although
// queen-0 is down, and the cluster loses its quorum. So the Helm chart uses the update strategy OnDelete,
// and this package evicts the outdated pods. The API server checks each eviction against the disruption
// budget, so a rollout cannot race with the drain of a node either.
package rollout

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"github.com/spf13/cobra"

	"queen/internal/base/logline"
	"queen/internal/base/retry"
	"queen/internal/cli"
)

const rolloutHelp = `Keep the pods of a Kubernetes StatefulSet at its newest revision. The Helm chart runs this command.

The StatefulSet must have the update strategy OnDelete. The command evicts one outdated pod at a time,
and stops a working pod only while all others are ready. It runs until it is stopped, and answers any
HTTP request with 200 while all pods are current and ready. See "queen docs kubernetes upgrade-with-helm".`

// NewCommand returns the command "queen rollout".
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

const pollInterval = 3 * time.Second

// controller replaces the outdated pods of one StatefulSet. As an http.Handler, it is a readiness
// probe that succeeds while all pods are current and available. That is how `helm upgrade --wait`
// follows a rollout.
type controller struct {
	API         *kubernetesAPI
	StatefulSet string
	Log         zerolog.Logger

	complete atomic.Bool
}

// Run works until ctx ends. It retries after errors, and logs each change of what it does or waits for.
func (c *controller) Run(ctx context.Context) {
	logged := ""
	for ctx.Err() == nil {
		next, err := c.step(ctx)
		c.complete.Store(err == nil && next.complete)

		level := zerolog.InfoLevel
		if err != nil {
			level = zerolog.WarnLevel
			next.reason = "rollout failed, retrying: " + err.Error()
		}
		if next.reason != logged && ctx.Err() == nil {
			c.Log.WithLevel(level).Str("statefulset", c.StatefulSet).Msg(next.reason)
			logged = next.reason
		}

		_ = retry.Sleep(ctx, pollInterval) // the loop ends with ctx
	}
}

func (c *controller) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if !c.complete.Load() {
		http.Error(w, "the rollout is not complete; the log says why", http.StatusServiceUnavailable)
	}
}

// step evicts at most one pod.
func (c *controller) step(ctx context.Context) (decision, error) {
	set, err := c.API.statefulSet(ctx, c.StatefulSet)
	if err != nil {
		return decision{}, err
	}

	pods := make([]pod, set.Spec.Replicas)
	for i := range pods {
		if pods[i], err = c.API.pod(ctx, fmt.Sprintf("%s-%d", c.StatefulSet, i)); err != nil {
			return decision{}, err
		}
	}

	next := decide(set, pods)
	if next.evict != nil {
		err = c.API.evict(ctx, *next.evict)
	}
	return next, err
}

// decision is what to do next.
type decision struct {
	evict    *pod // nil to wait
	complete bool
	reason   string
}

func decide(set statefulSet, pods []pod) decision {
	if set.Status.ObservedGeneration < set.Metadata.Generation {
		return decision{reason: "waiting for Kubernetes to process the new revision"}
	}

	var down, outdated []string
	for _, p := range pods {
		if p.ready() {
			continue
		}
		down = append(down, p.Metadata.Name)
		if p.exists() && p.revision() != set.Status.UpdateRevision {
			outdated = append(outdated, p.Metadata.Name)
		}
	}

	// A pod is available once it has been ready for minReadySeconds.
	settled := len(down) == 0 && set.Status.AvailableReplicas >= len(pods)
	for _, p := range slices.Backward(pods) {
		if !p.exists() || p.revision() == set.Status.UpdateRevision {
			continue
		}

		// The new revision may be what repairs a pod that is not ready. But if several pods are down, the new
		// revision may also be the cause. A pod then keeps its revision if it runs, and so votes, or if it
		// has worked with that revision before.
		mayRepair := !p.ready() && (len(down) == 1 || (!p.running() && !p.wasReady()))
		if settled || mayRepair {
			return decision{evict: &p, reason: fmt.Sprintf("replacing %s with revision %s",
				p.Metadata.Name, set.Status.UpdateRevision)}
		}
	}

	switch {
	case settled:
		return decision{complete: true, reason: "all pods are ready, and have revision " + set.Status.UpdateRevision}
	case len(down) == 0:
		return decision{reason: "waiting until all pods have been ready for minReadySeconds"}
	}

	reason := "waiting for pods to become ready: " + strings.Join(down, ", ")
	if len(outdated) > 0 {
		reason += "; outdated, and kept in case the new revision does not work: " + strings.Join(outdated, ", ") +
			"; if you are sure that it works, delete those pods"
	}
	return decision{reason: reason}
}
