// Package cluster has the commands "queen cluster", "queen backup" and "queen restore".
//
// Tests: go test ./internal/cli/root
package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
)

// memberRequest sends the request of a subcommand. ids are the command's arguments.
type memberRequest func(ctx context.Context, c *adminclient.Client, ids []int) (protocol.MembershipResponse, error)

const clusterHelp = `Show and change the members of a cluster. If authentication is on, you need the admin role.

To add a node, start it on an empty directory with QUEEN_RAFT_JOIN=true and run "queen cluster add".
Once the node has caught up, run "queen cluster promote". The leader rejects a change that would
leave the cluster without a quorum.`

// NewCommand returns the command "queen cluster".
func NewCommand(environ []string) *cobra.Command {
	parent := &cobra.Command{
		Use:     "cluster",
		Short:   "List, add, promote and remove nodes; confirm a restored cluster",
		Long:    clusterHelp,
		Example: "  queen cluster list\n  queen cluster add 4 --raft 10.0.0.4:7400 --http 10.0.0.4:6632",
	}

	// add registers a subcommand that sends one request, built from the node IDs in its arguments.
	// ask is nil for a change that needs no confirmation.
	add := func(cmd *cobra.Command, ask confirmation, request memberRequest) {
		do := func(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
			ids, err := parseNodeIDs(args)
			if err == nil && ask != nil {
				err = confirmChange(ctx, cmd, c, ids, ask)
			}
			if err != nil {
				return err
			}

			resp, err := request(ctx, c, ids)
			if err != nil {
				return err
			}
			return cli.Report(cmd, resp.Membership, func(w io.Writer) { printMembers(w, resp.Membership) })
		}
		parent.AddCommand(cli.WithBroker(environ, cli.WithJSON(cmd), do))
	}

	add(&cobra.Command{
		Use:     "list",
		Aliases: []string{"ls", "describe", "members"},
		Short:   "List the nodes with their roles and addresses",
		Long:    "List the nodes. LAG counts raft log entries. Only the leader knows LIVE and LAG.",
		Example: "  queen cluster list --broker 10.0.0.1:6632",
		Args:    cobra.NoArgs,
	}, nil, func(ctx context.Context, c *adminclient.Client, _ []int) (protocol.MembershipResponse, error) {
		return c.Members(ctx)
	})

	var learner protocol.AddLearnerRequest
	join := &cobra.Command{
		Use:   "add ID --raft ADDRESS --http ADDRESS",
		Short: "Add a node as a learner, or give a member a new address",
		Long: "Add a node as a learner, which has no vote. For a member that no longer responds at its old address,\n" +
			"the command stores the new address, and the member keeps its role.",
		Example: "  queen cluster add 4 --raft 10.0.0.4:7400 --http 10.0.0.4:6632",
		Args:    cli.ExactArgs(0, "ID"),
	}
	join.Flags().StringVar(&learner.Raft, "raft", "", "the node's `address` for other nodes, as HOST:PORT (required)")
	join.Flags().StringVar(&learner.HTTP, "http", "", "the node's `address` for clients, as HOST:PORT (required)")
	// This cannot fail, because both flags are defined above.
	_ = errors.Join(join.MarkFlagRequired("raft"), join.MarkFlagRequired("http"))
	add(join, nil, func(ctx context.Context, c *adminclient.Client, ids []int) (protocol.MembershipResponse, error) {
		learner.ID = json.Number(strconv.Itoa(ids[0]))
		return c.AddLearner(ctx, learner)
	})

	var force bool
	withForce := func(cmd *cobra.Command) *cobra.Command {
		cmd.Flags().BoolVar(&force, "force", false, "also give a vote to a learner that is behind")
		return cmd
	}
	add(withForce(&cobra.Command{
		Use:     "promote ID...",
		Short:   "Give learners a vote",
		Example: "  queen cluster promote 4",
		Args:    cli.ExactArgs(cli.AnyNumber, "ID"),
	}), nil, func(ctx context.Context, c *adminclient.Client, ids []int) (protocol.MembershipResponse, error) {
		return c.Promote(ctx, protocol.PromoteRequest{IDs: ids, Force: force})
	})

	add(cli.WithConfirmation(withForce(&cobra.Command{
		Use:     "set-voters ID...",
		Short:   "Make exactly these members the voters",
		Long:    "Make exactly these members the voters. The command asks first if a member would lose its vote.",
		Example: "  queen cluster set-voters 1 2 4 --yes",
		Args:    cli.ExactArgs(cli.AnyNumber, "ID"),
	})), describeDemotion, func(
		ctx context.Context, c *adminclient.Client, ids []int,
	) (protocol.MembershipResponse, error) {
		return c.SetVoters(ctx, protocol.SetVotersRequest{Voters: ids, Force: force})
	})

	add(cli.WithConfirmation(&cobra.Command{
		Use:     "remove ID",
		Aliases: []string{"rm"},
		Short:   "Remove a node from the cluster",
		Example: "  queen cluster remove 3 --yes",
		Args:    cli.ExactArgs(0, "ID"),
	}), describeRemoval, func(
		ctx context.Context, c *adminclient.Client, ids []int,
	) (protocol.MembershipResponse, error) {
		return c.RemoveMember(ctx, ids[0])
	})

	parent.AddCommand(newConfirmCommand(environ))
	return parent
}

// confirmation returns the action that the user has to confirm, such as "remove node 3 from the
// cluster". It returns "" if the change needs no confirmation. ids are the command's arguments.
type confirmation func(current protocol.Membership, ids []int) string

func describeRemoval(_ protocol.Membership, ids []int) string {
	return fmt.Sprintf("remove node %d from the cluster", ids[0])
}

func describeDemotion(current protocol.Membership, voters []int) string {
	var demoted []string
	for _, id := range current.Voters {
		if !slices.Contains(voters, id) {
			demoted = append(demoted, strconv.Itoa(id))
		}
	}
	if len(demoted) == 0 {
		return ""
	}
	return fmt.Sprintf("take the vote from node %s, and leave %s, of which %d may fail",
		strings.Join(demoted, " and node "), human.Count(len(voters), "voter"), (len(voters)-1)/2)
}

// confirmChange checks that the nodes are members, and then asks for confirmation. Without the
// check, a mistyped ID would go unnoticed, because the broker reports success for the removal of an
// unknown node.
func confirmChange(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, ids []int, ask confirmation) error {
	resp, err := c.Members(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if !slices.ContainsFunc(resp.Membership.Members, func(m protocol.Member) bool { return m.NodeID == id }) {
			return fmt.Errorf(`node %d is not a member: "queen cluster list" shows the members`, id)
		}
	}
	if change := ask(resp.Membership, ids); change != "" {
		return cli.Confirm(ctx, cmd, change)
	}
	return nil
}

func parseNodeIDs(args []string) (ids []int, _ error) {
	for _, arg := range args {
		id, err := strconv.Atoi(arg)
		if err != nil || id < 1 {
			return nil, cli.Usagef("%q is not a node ID: use the node's QUEEN_RAFT_NODE_ID, such as 3", arg)
		}
		if slices.Contains(ids, id) {
			return nil, cli.Usagef("node %d is given twice", id)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

func printMembers(w io.Writer, m protocol.Membership) {
	t := terminal.NewTable(w, "NODE", "ROLE", "HTTP", "RAFT", "LIVE", "LAG")
	for _, member := range m.Members {
		role := "learner"
		if m.Leader != nil && *m.Leader == member.NodeID {
			role = "leader"
		} else if member.Voter {
			role = "voter"
		}
		t.Row(member.NodeID, role, member.HTTP, member.Raft, cli.Cell(member.Live), cli.Cell(member.Lag))
	}
	t.Flush()

	if m.Leader == nil {
		fmt.Fprintf(w, "\nnode %d knows no leader\n", m.NodeID)
	}
	if m.ChangeInFlight {
		fmt.Fprintln(w, "\na change is in progress")
	}
}
