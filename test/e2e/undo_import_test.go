package e2e

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"queen/test/harness"
)

// This test runs "Undo a wrong import" in docs/troubleshoot.md. It waits two and a half minutes for the remirror.
func TestWrongImportIsUndone(t *testing.T) {
	t.Parallel()
	term := harness.NewTerminal(t)
	b := term.StartDev("queen dev")

	term.WriteReviews("reviews.jsonl")

	// Good records come before and after the wrong ones, and share a partition with them.
	term.Run(`
		printf '%s\n' '{"n":1,"total":42.00}' '{"n":2,"id":9007199254740993,"payload":"a\\b"}' > earlier.jsonl
		printf '%s\n' '{"n":-1,"salary":100}' '{"n":-2,"salary":200}' > wrong.jsonl
		printf '%s\n' '{"n":5}' '{"n":6}' > right.jsonl
		queen queue create orders retryLimit=7 sinkEnabled=true
		queen queue columns add orders 'amount:decimal(18,2):total' --yes
		queen push orders earlier.jsonl
		queen push orders reviews.jsonl --partition-field shop
		queen push orders wrong.jsonl --id mistake
		queen sink flush orders
		queen push orders '{"n":3}'
		queen push orders '{"n":4,"cut":"\ud83d"}' --partition 'eu west'
		queen push orders-eu '{"n":7}'
		queen sink flush orders-eu`)

	const onlyReviews = ` | grep '"review":'`
	reviews := term.Records("queen tail orders --from start --json" + onlyReviews)

	// Each step runs twice, and step 1 runs once more when the old lake is gone.
	var printed string
	steps := harness.ReadSteps(t, "docs/troubleshoot.md", "Undo a wrong import")
	for _, step := range steps {
		commands := strings.Replace(step.Commands, "WRONG_ID", "mistake", 1)
		if strings.Contains(commands, "remirror") {
			// The first try creates the queue, but cannot pause it. The later steps must then push nothing.
			term.Repeat(strings.Replace(commands, "remirror", "remirror --sink unknown", 1))
			if out := term.Run(steps[3].Commands + steps[4].Commands); !strings.Contains(out, "Step 3 has failed") {
				t.Fatalf("the steps went on without a remirror:\n%s", out)
			}
		}
		printed += term.Run(commands)
		term.Repeat(commands)
		if strings.Contains(commands, "while read") {
			term.Repeat(steps[0].Commands)
			if old := term.Records("queen lake cat undo-orders/lake" + onlyReviews); !slices.Equal(old, reviews) {
				t.Errorf("the moved lake has %d reviews, which differ from the %d pushed", len(old), len(reviews))
			}
		}
	}

	got := term.Records("queen lake cat queen-dev/lake --queue orders" + onlyReviews)
	if len(got) != 2000 || !slices.Equal(got, reviews) {
		t.Errorf("the lake has %d reviews, which differ from the %d pushed", len(got), len(reviews))
	}
	if !strings.Contains(strings.Join(strings.Fields(printed), " "), "retryLimit 7") {
		t.Errorf("the steps do not show the option that differs:\n%s", printed)
	}
	if out := term.Run("queen queue describe orders | grep ^sinkEnabled"); !strings.Contains(out, "true") {
		t.Errorf("the queue has lost its own choice to be mirrored: %s", out)
	}
	if out := term.Run("queen queue columns list orders"); !strings.Contains(out, "decimal(18,2)") {
		t.Errorf("the declared column is gone:\n%s", out)
	}

	for partition, want := range map[string]string{
		"Default": `{"n":1,"total":42.00} {"n":2,"id":9007199254740993,"payload":"a\\b"} {"n":3} {"n":5} {"n":6}`,
		"eu west": `{"n":4,"cut":"\ud83d"}`,
	} {
		out := term.Run("queen tail orders --from start --raw --partition '" + partition + "'")
		if got := strings.Join(strings.Fields(out), " "); got != want {
			t.Errorf("partition %q has %s, want %s", partition, got, want)
		}
	}

	const query = `duckdb -csv -noheader -c "SELECT n::int FROM read_parquet(
		'queen-dev/lake/queen/*/queue=orders*/**/*.parquet', union_by_name = true) WHERE n NOT NULL ORDER BY n"`
	if got := strings.Join(strings.Fields(term.Run(query)), " "); got != "1 2 3 4 5 6 7" {
		t.Errorf("the lake has the records %s, want 1 to 7", got)
	}
	if status, err := b.QueueStatus("orders"); err != nil || status.Iceberg.Records != 2006 {
		t.Errorf("want 2006 records in the Iceberg table, got %+v, %v", status, err)
	}

	// Iceberg's metadata and the Parquet footers name each column in plain text.
	if files := term.Run("grep -rl salary queen-dev/lake || true"); files != "" {
		t.Errorf("these files still have a column of the wrong import:\n%s", files)
	}
	mustStop(t, b, syscall.SIGINT)
}
