package kafka

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// The commands of the guides that need kcat must work in the directory in which the user has followed the README and
// the earlier guides. The package e2e checks the other guides in the same way.
func TestKcatFollowsTheGuidesInSequence(t *testing.T) {
	port := fmt.Sprint(freeport.Reserve(t))
	term := harness.NewTerminal(t)
	term.Env = term.Env.With("QUEEN_KAFKA_PORT", port)
	for _, steps := range [][]harness.Step{
		harness.ReadSteps(t, "README.md", "Try it"),
		harness.ReadSteps(t, "docs/get-started.md", ""),
	} {
		broker := term.Follow(steps)
		broker.Signal(syscall.SIGINT)
		<-broker.Done()
	}
	term.Follow(harness.ReadSteps(t, "docs/history.md", "Try it"))

	program, err := filepath.Abs(kcat.command[0])
	check(t, err)
	installed := strings.NewReplacer("kcat ", program+" ", "9092", port)
	history := term.Run(installed.Replace(harness.ReadSteps(t, "docs/history.md", "Read it")[0].Commands))
	mustMatch(t, "kcat read", strings.Fields(history), []string{`{"page":"home"}`, `{"page":"cart"}`})

	for _, step := range harness.ReadSteps(t, "docs/kafka.md", "Produce and query") {
		step.Check(t, term.Run(installed.Replace(step.Commands)))
	}
}
