package deploy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/constant"
	"go/token"
	"go/types"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"queen/test/harness"
)

// These tests put the settings that the binary reports for a pod into the formulas of the reference.
// So they also fail if a default or a formula outgrows the chart. All sizes are in MiB.

// A node whose limits are all reached at once must neither collect its garbage without pause nor exceed its
// container.
func TestMemoryFitsTheWorstCase(t *testing.T) {
	size, env := broker(t, withBucket)
	setting := settingsOf(t, env)
	limit := mebibytes(t, size.Limits.Memory)
	if request := mebibytes(t, cmp.Or(size.Requests.Memory, size.Limits.Memory)); request < limit {
		t.Errorf("the pod requests %.0f of its %.0f MiB, so Kubernetes may evict it under load", request, limit)
	}

	filters := limit / 8
	claim := render(t, "StatefulSet")[0].Spec.VolumeClaimTemplates[0]
	worst := evaluate(t, "## All memory of a node", map[string]float64{
		"B": setting("QUEEN_BODY_MEMORY_MB"),
		"D": filters,
		"S": setting("QUEEN_S3_MEMORY_MB"),
		"C": 2 * setting("QUEEN_MAX_CONNECTIONS"), // HTTP and Kafka
		"P": setting("QUEEN_MAX_PARTITIONS"),
		"G": setting("QUEEN_MAX_PARTITIONS"),
		// Single records in 100,000 partitions give 1,500 per MiB, and the log may take four fifths of the volume.
		"F": 1500 * 0.8 * mebibytes(t, claim.Spec.Resources.Requests.Storage),
		"A": 256 * setting("QUEEN_MAX_QUEUES"), // see broker/state/seal.go
	})
	worst += setting("QUEEN_BODY_MEMORY_MB")                 // the members of Kafka groups
	worst += 8 * setting("QUEEN_MAX_BODY_BYTES") / (1 << 20) // the largest record, in Parquet

	outsideOfHeap := filters - 64
	heapLimit := mebibytes(t, strings.TrimSuffix(env["GOMEMLIMIT"], "B"))
	t.Logf("the worst case is %.0f of %.0f MiB", worst, limit)

	if heap := worst - outsideOfHeap; heapLimit < 1.25*heap {
		t.Errorf("GOMEMLIMIT is %.0f MiB, which is not a quarter above the %.0f MiB in use", heapLimit, heap)
	}
	if most := heapLimit + outsideOfHeap; most > 0.9*limit {
		t.Errorf("the process may take %.0f MiB, which leaves less than a tenth of %.0f MiB", most, limit)
	}
}

func TestVolumeFitsTheRetention(t *testing.T) {
	const hourlyRate = 1024 // as docs/tuning.md promises
	_, env := broker(t, withBucket)
	claim := render(t, "StatefulSet")[0].Spec.VolumeClaimTemplates[0]
	volume := mebibytes(t, claim.Spec.Resources.Requests.Storage)
	hours := settingsOf(t, env)("QUEEN_DEFAULT_RETENTION_SECONDS") / 3600
	if hours == 0 {
		t.Fatal("queues keep their records forever")
	}
	const defaultReserve = 512 // only a running node reports it
	need := evaluate(t, "## Disk space", map[string]float64{"R": hourlyRate, "T": hours, "V": defaultReserve})
	t.Logf("the retention needs %.0f of %.0f MiB", need, volume)
	if need > 0.8*volume {
		t.Errorf("the retention needs %.0f MiB, which leaves less than a fifth of %.0f MiB", need, volume)
	}
}

// settingsOf returns a function that looks up a number in the effective settings of a pod.
func settingsOf(t *testing.T, env harness.Env) func(name string) float64 {
	t.Helper()
	cmd := exec.Command(repoPath("bin/queen"), "settings", "--json")
	cmd.Env = env.With("HOSTNAME", "queen-0").List()
	out, _ := cmd.Output() // the command also reports that the files of the Secret are missing
	var settings []struct{ Name, Value string }
	check(t, json.Unmarshal(out, &settings))

	values := map[string]string{}
	for _, s := range settings {
		values[s.Name] = s.Value
	}

	return func(name string) float64 {
		t.Helper()
		value, err := strconv.ParseFloat(values[name], 64)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		return value
	}
}

// evaluate computes the first formula in bold after a heading of docs/reference/limits.md.
func evaluate(t *testing.T, heading string, variables map[string]float64) float64 {
	t.Helper()
	_, section, _ := strings.Cut(readFile(t, "docs/reference/limits.md"), "\n"+heading+"\n")
	match := regexp.MustCompile(`\*\*([^*]+)\*\* MiB`).FindStringSubmatch(section)
	if match == nil {
		t.Fatalf("limits.md has no formula under %q", heading)
	}
	pairs := []string{"×", "*", ",", ""}
	for name, value := range variables {
		pairs = append(pairs, name, fmt.Sprintf("%f", value))
	}
	result, err := types.Eval(token.NewFileSet(), nil, token.NoPos, strings.NewReplacer(pairs...).Replace(match[1]))
	if err != nil {
		t.Fatalf("%s: %v", match[1], err)
	}
	value, _ := constant.Float64Val(result.Value)
	return value
}

// mebibytes converts a quantity such as 6Gi.
func mebibytes(t *testing.T, quantity string) float64 {
	t.Helper()
	for unit, size := range map[string]float64{"Mi": 1, "Gi": 1 << 10, "Ti": 1 << 20} {
		if number, ok := strings.CutSuffix(quantity, unit); ok {
			value, err := strconv.ParseFloat(number, 64)
			check(t, err)
			return value * size
		}
	}
	t.Fatalf("%q is not a size in Mi, Gi or Ti", quantity)
	return 0
}
