package dev

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"queen/internal/base/shell"
	"queen/internal/brokerhttp"
	"queen/internal/node"
	"queen/internal/sinkstate"
)

// exampleQueue is the queue of the banner's commands.
const exampleQueue = "orders"

// printBanner says where everything is, and shows the commands from a push to a query. The commands
// work when they are pasted together, in any directory and without any variable.
func (e *environment) printBanner(w io.Writer, n *node.Node, demo bool) {
	sink := e.config.Sink
	queues := "every queue"
	if !sink.All {
		queues = "the queues " + lookup(e.Environ, "QUEEN_S3_QUEUES")
	}
	format := map[string]string{"jsonl": "JSONL", "parquet": "Parquet"}[sink.Format]
	if sink.Iceberg {
		format += " with Iceberg tables"
	}
	fmt.Fprintf(w, "Queen is running. It mirrors %s as %s, in windows of %v.\n\n", queues, format, sink.MaxWindow)

	row := func(name, format string, args ...any) {
		fmt.Fprintf(w, "  %-9s %s\n", name, fmt.Sprintf(format, args...))
	}
	row("Console", "%s/", n.URL())
	row("Kafka", "%s", n.KafkaAddr())
	row("S3 store", "%s (bucket %s, access key %s, secret key %s)", sink.Endpoint, bucketName, accessKey, secretKey)
	row("Lake", "%s", e.LakeDir)
	row("Log", "%s", e.config.Dir)
	if len(e.overridden) > 0 {
		row("Settings", "%s from your environment", strings.Join(e.overridden, ", "))
	}
	if demo {
		row("Demo", "a small shop pushes and consumes records for the next %.0f minutes", demoTime.Minutes())
	}

	if sink.Selects(exampleQueue) != sinkstate.NotSelected {
		e.printCommands(w, n)
	}
	fmt.Fprintln(w, "\nPress Ctrl-C to stop. The next start continues with the same data.")
}

func (e *environment) printCommands(w io.Writer, n *node.Node) {
	queen := commandName()
	broker := ""
	if address := strings.TrimPrefix(n.URL(), "http://"); address != brokerhttp.DefaultAddress {
		broker = " --broker " + shell.Quote(address)
	}

	fmt.Fprint(w, "\nIn a second terminal, push a record and wait until it is in the lake:\n\n")
	fmt.Fprintf(w, `  %s push %s '{"order":1,"customer":"ada","status":"new","total":42.00}'%s`+"\n",
		queen, exampleQueue, broker)
	fmt.Fprintf(w, "  %s sink flush %s%s\n", queen, exampleQueue, broker)

	lake := shell.Quote(e.LakeDir) + " --queue " + exampleQueue
	if prefix := e.config.Sink.Prefix; prefix != "queen" {
		lake += " --prefix " + shell.Quote(prefix)
	}
	fmt.Fprintf(w, "\nPrint the records in the lake:\n\n  %s lake cat %s\n", queen, lake)

	if _, err := exec.LookPath("duckdb"); err != nil {
		fmt.Fprintln(w, "\nFor SQL, install DuckDB (https://duckdb.org). The console has a query to copy.")
		return
	}
	fmt.Fprintf(w, "\nOr query them with SQL:\n\n"+
		`  duckdb -c "$(%s lake ddl --for duckdb %s) SELECT ts, payload FROM %s ORDER BY ts DESC LIMIT 10"`+"\n",
		queen, lake, exampleQueue)
}

// commandName returns the word that runs this program in any directory.
func commandName() string {
	self, err := os.Executable()
	if err != nil {
		return "queen"
	}
	if found, err := exec.LookPath("queen"); err == nil && isSameFile(found, self) {
		return "queen"
	}
	return shell.Quote(self)
}

func isSameFile(a, b string) bool {
	first, err := os.Stat(a)
	if err != nil {
		return false
	}
	second, err := os.Stat(b)
	return err == nil && os.SameFile(first, second)
}
