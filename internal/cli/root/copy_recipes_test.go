package root_test

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"queen/internal/base/shell"
	"queen/internal/cli"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/rounds"
)

// runScript runs printed commands in a POSIX shell.
func runScript(sh clitest.Shell, script string) error {
	queen := clitest.Command(sh.T, slices.Clone(sh.Env)...)
	c := exec.CommandContext(sh.T.Context(), "sh", "-c", "queen() { "+shell.Quote(queen.Path)+` "$@"; }; `+script)
	c.Env = slices.Concat(queen.Env, []string{"PATH=" + os.Getenv("PATH")})
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return nil
}

// copyRecipes returns the commands that copy orders to orders-copy, by where they are printed.
func copyRecipes(sh clitest.Shell) map[string]string {
	page, err := os.ReadFile("../../../docs/reference/status.md")
	if err != nil {
		sh.T.Fatal(err)
	}
	recipes := map[string]string{
		"hidden": clitest.Between(clitest.Between(string(page), "`hidden_partitions`: ", "###"), "```sh\n", "```"),
	}

	const create = "queen queue create"
	for _, command := range []string{"tail", "push"} {
		help, _ := sh.Run(cli.ExitOK, "", "help "+command)
		recipes[command] = create + clitest.Between(help, create, "\n\n")
	}

	_, refusal := sh.Run(cli.ExitFailed, "", "push orders-copy --records")
	recipes["refusal"] = create + strings.Replace(clitest.Between(refusal, create, "\nTo "), "SOURCE", "orders", 1) +
		" && queen tail orders --json | queen push orders-copy --records"
	return recipes
}

func TestCopyRecipesKeepTheProtections(t *testing.T) {
	rounds.Slow(t)
	t.Parallel()
	l := clitest.StartLake(t, "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32),
		"QUEEN_DEFAULT_RETENTION_SECONDS=86400")
	sources := map[string]string{"plain": "false", "secret": "true"}
	for source, encrypted := range sources {
		l.Expect(cli.ExitOK, "queue create "+source+" encryptionEnabled="+encrypted)
		l.Run(cli.ExitOK, "0\n1", "push "+source)
	}
	l.Wait(4)
	l.Expect(cli.ExitOK, "queue configure secret sinkEnabled=false")

	for name, recipe := range copyRecipes(l.Shell) {
		for source, encrypted := range sources {
			target := source + "-" + name
			script := strings.NewReplacer("orders-copy", target, "orders", source).Replace(recipe)
			if err := runScript(l.Shell, script); err != nil {
				t.Error(err)
			}
			_ = runScript(l.Shell, script) // a repeat may fail, but must store nothing

			l.ExpectPayloads(target, clitest.Numbers(0, 2))
			l.Expect(cli.ExitOK, "queue describe "+target, "encryptionEnabled "+encrypted, "sinkEnabled false",
				"retentionEnabled false")
		}

		if err := runScript(l.Shell, recipe); err == nil {
			t.Errorf("%s: the recipe succeeds without a source", name)
		}
		l.Expect(cli.ExitFailed, "queue describe orders-copy")
	}
}
