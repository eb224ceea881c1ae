package root_test

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"queen/internal/cli"
	"queen/internal/cli/root"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

func TestShellCompletesQueuesGroupsAndOptions(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	sh, broker := clitest.StartBroker(t)
	sh.Expect(cli.ExitOK, "queue create orders")
	sh.Expect(cli.ExitOK, "queue create $(reboot)")
	clitest.Request(t, broker, "GET", "/api/v1/pop/queue/orders?consumerGroup=billing", "")

	// The number is cobra's directive: 0 offers files, 4 does not, and 6 also adds no space.
	offers := map[string]string{
		"sink flush o":                           "orders :4",
		"push orders f":                          ":0",
		"consume orders -g b":                    "billing :4",
		"dlq list --broker 127.0.0.1:1 --queue=": ":4",
		"tenant sink set acme buc":               "bucket= :6",
		"tenant quotas acme st":                  "stored_bytes= :6",
		"token --queues o":                       "orders :4",
		"lake replay --into o":                   "orders :4",
		"lake ls --tenant=":                      ":4",
		"status --token=":                        ":4",
		"status --token-file=":                   ":0",
		"restore --dir=":                         ":0",
		"tenant list --proxy=":                   ":4",
		"queue configure o":                      "orders :4",
		"queue configure orders retentionE":      "retentionEnabled= :6",
		"queue create new task=a retentionSe":    "retentionSeconds= :6",
		"queue create new retentionSeconds=":     ":6",
	}
	offers["lake ls --tenant 11111111-1111-1111-1111-111111111111 --queue="] = ":4"

	var addFlags func(*cobra.Command)
	addFlags = func(cmd *cobra.Command) {
		for flag, want := range map[string]string{"queue": "orders :4", "group": "billing :4"} {
			if cmd.Flag(flag) != nil {
				offers[strings.TrimPrefix(cmd.CommandPath(), "queen ")+" --"+flag+"="] = want
			}
		}
		for _, sub := range cmd.Commands() {
			addFlags(sub)
		}
	}
	addFlags(root.NewCommand(nil))

	for line, want := range offers {
		got, _ := sh.Run(cli.ExitOK, "", "__complete "+line)
		if strings.Join(strings.Fields(got), " ") != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}
