package api

import (
	"fmt"
	"slices"
	"strings"

	"queen/broker/command"
	"queen/broker/protocol"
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

// historyWarning returns a warning if a request has set the history or the retention of a queue that has
// both, and groups that pop. A history invites a short retention, but a pop reads only the log.
func (s *server) historyWarning(req *parsedConfigure, meta *state.QueueConfig) protocol.Text {
	if !meta.HasHistory() || meta.Limits() == (state.Limits{}) ||
		!slices.ContainsFunc(req.Options, affectsPoppingGroups) {
		return ""
	}

	var behind, others []string
	// Read fails only if the state is closed or has failed, which is reported elsewhere.
	_ = s.opts.Broker.State().Read(func(rd *state.Reader) error {
		q, exists := rd.Queue(req.Tenant, req.Queue)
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
	return protocol.Text("the history does not protect groups that pop, which miss what retention removes: " + names +
		". Use a longer retention than these groups ever fall behind. " +
		"With completedRetentionSeconds, what they have completed still leaves the disks early")
}

func describeGroup(g *consume.Group) string {
	if g.Name == consume.DefaultGroup {
		return "the consumers without a group name"
	}
	return fmt.Sprintf("%q", g.Name)
}
