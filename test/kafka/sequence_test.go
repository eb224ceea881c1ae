package kafka

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"queen/internal/testutil/freeport"
	"queen/test/harness"
)

// The package e2e checks what the other commands of the example print.
func TestKcatReadsTheExampleOfTheHistoryGuide(t *testing.T) {
	blocks := func(heading string) (commands []string) {
		_, text, _ := strings.Cut(readFile(t, "../../docs/history.md"), "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
		for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(text, -1) {
			commands = append(commands, block[1])
		}
		return commands
	}

	port := fmt.Sprint(freeport.Reserve(t))
	term := harness.NewTerminal(t)
	term.Env = term.Env.With("QUEEN_KAFKA_PORT", port)
	example := blocks("Try it")
	term.StartDev(example[0])
	term.Run(strings.Join(example[1:], ""))

	args := strings.Fields(strings.Replace(blocks("Read it")[0], "9092", port, 1))
	mustMatch(t, "kcat read", kcat.run(t, nil, args[1:]...), []string{`{"order":1}`, `{"order":2}`})
}
