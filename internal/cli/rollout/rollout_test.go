package rollout

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// podsOf makes a pod for each word. A word is the revision, old or new, and then the state: ready, unready
// (running), crashed (since its creation), killed (after it was ready), stopping (still ready) or missing.
func podsOf(words string) (pods []pod) {
	for i, word := range strings.Fields(words) {
		revision, state, _ := strings.Cut(word, "/")
		var p pod
		p.Metadata.Name = fmt.Sprint("queen-", i)
		if state != "missing" {
			p.Metadata.UID = p.Metadata.Name
			p.Metadata.Labels = map[string]string{"controller-revision-hash": revision}
			p.Status.ContainerStatuses = make([]containerStatus, 1)
		}

		if state != "missing" && state != "crashed" && state != "killed" {
			p.Status.ContainerStatuses[0].State.Running = &struct{}{}
		}
		if state == "ready" || state == "stopping" {
			p.Status.Conditions = []condition{{Type: "Ready", Status: "True"}}
		}
		if state == "killed" {
			later := p.Status.StartTime.Add(time.Hour)
			p.Status.Conditions = []condition{{Type: "Ready", Status: "False", LastTransitionTime: later}}
		}
		if state == "stopping" {
			p.Metadata.DeletionTimestamp = "2026-10-02T10:00:00Z"
		}
		pods = append(pods, p)
	}
	return pods
}

// `make deploy-test` runs the controller against Kubernetes.
func TestAWorkingPodIsStoppedOnlyWhileAllOthersAreReady(t *testing.T) {
	for _, c := range []struct {
		pods      string
		available int
		stale     bool // Kubernetes has not processed the latest change
		want      string
	}{
		{pods: "new/ready new/ready new/ready", available: 3, want: "complete"},
		{pods: "new/ready new/ready new/ready", available: 3, stale: true, want: "wait"},
		{pods: "new/ready new/unready new/ready", available: 2, want: "wait"},
		{pods: "old/ready old/ready old/ready", available: 3, want: "queen-2"},
		{pods: "old/ready old/ready new/ready", available: 3, want: "queen-1"},
		{pods: "old/ready", available: 1, want: "queen-0"},
		{pods: "old/ready old/ready new/ready", available: 2, want: "wait"},
		{pods: "old/ready old/ready old/stopping", available: 3, want: "wait"},
		{pods: "old/missing old/ready old/ready", available: 3, want: "wait"},
		{pods: "new/crashed old/ready new/ready", available: 2, want: "wait"},
		{pods: "old/ready old/ready new/crashed", available: 2, want: "wait"},
		// An upgrade may repair a pod.
		{pods: "old/crashed old/ready old/ready", available: 2, want: "queen-0"},
		{pods: "old/unready old/ready old/ready", available: 2, want: "queen-0"},
		{pods: "old/crashed old/crashed new/unready", want: "queen-1"},
		{pods: "old/crashed old/unready old/ready", available: 1, want: "queen-0"},
		// queen-2 is ready only because queen-1 still votes.
		{pods: "new/crashed old/unready old/ready", available: 1, want: "wait"},
		// A pod stalls or restarts while the new revision does not work.
		{pods: "old/unready old/unready new/crashed", want: "wait"},
		{pods: "old/unready old/unready new/unready", want: "wait"},
		{pods: "old/unready old/killed new/crashed", want: "wait"},
		{pods: "old/unready old/killed new/unready", want: "wait"},
		// The user has gone back to the revision of queen-0.
		{pods: "new/killed old/crashed old/crashed", want: "queen-2"},
	} {
		pods := podsOf(c.pods)
		var set statefulSet
		set.Status.UpdateRevision = "new"
		set.Status.AvailableReplicas = c.available
		if c.stale {
			set.Metadata.Generation++
		}

		got := "wait"
		switch d := decide(set, pods); {
		case d.evict != nil:
			got = d.evict.Metadata.Name
		case d.complete:
			got = "complete"
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
