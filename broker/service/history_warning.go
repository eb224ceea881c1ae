package service

import (
	"fmt"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/state"
	"queen/broker/state/consume"
)

// maxNamedGroups is how many groups a warning names.
const maxNamedGroups = 10

// affectsPoppingGroups reports whether an option sets a history, or a retention that does not wait for groups.
func affectsPoppingGroups(o command.Option) bool {
	switch o.Number {
	case command.OptSinkHistoryDays, command.OptRetentionEnabled, command.OptRetentionSeconds,
		command.OptRetentionBytes, command.OptMaxWaitTimeSeconds:
		return true
	}
	return false
}

// HistoryWarning returns a warning if a command has set the history or the retention of a queue that has
// both, and HTTP consumer groups. A history invites a short retention, but a pop reads only the log.
func (c *Call) HistoryWarning(cmd *command.Configure, meta *state.QueueConfig) string {
	if !meta.HasHistory() || meta.Limits() == (state.Limits{}) ||
		!slices.ContainsFunc(cmd.Options, affectsPoppingGroups) {
		return ""
	}

	var behind, others []string
	// Read fails only if the state is closed or has failed, which is reported elsewhere.
	_ = c.service.opts.Broker.State().Read(func(rd *state.Reader) error {
		q, exists := rd.Queue(c.tenantID, cmd.Queue)
		if !exists {
			return nil
		}
		for _, g := range rd.Consumers(q.ID).Groups() {
			if g.HasBacklog() {
				behind = append(behind, describeGroup(g)+" (behind now)")
			} else {
				others = append(others, describeGroup(g))
			}
		}
		return nil
	})

	groups := append(behind, others...)
	if len(groups) == 0 {
		return ""
	}
	names := strings.Join(groups[:min(len(groups), maxNamedGroups)], ", ")
	if len(groups) > maxNamedGroups {
		names += fmt.Sprintf(" and %d more", len(groups)-maxNamedGroups)
	}
	return "the history does not protect HTTP consumer groups, which cannot read from the bucket: " + names +
		". Choose a retention that is longer than their longest outage"
}

func describeGroup(g *consume.Group) string {
	if g.Name == consume.DefaultGroup {
		return "the consumers without a group name"
	}
	return fmt.Sprintf("%q", g.Name)
}
