package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/bench"
)

// report is the result of a run, and the content of results.json.
type report struct {
	Date    string                   `json:"date"`
	CPU     string                   `json:"cpu"`
	Cores   int                      `json:"cores"`
	Options options                  `json:"options"`
	Notes   []string                 `json:"notes,omitempty"`
	Rows    []row                    `json:"rows,omitempty"`
	Samples map[string]bench.Samples `json:"samples"` // by build
}

// row is a measured value and its target. Zero fields do not apply.
type row struct {
	Name      string  `json:"name"`
	Baseline  bool    `json:"baseline,omitzero"`
	Runs      int     `json:"runs,omitzero"`
	Value     float64 `json:"value"`
	Unit      string  `json:"unit"`
	Cores     float64 `json:"cores,omitzero"`
	MemoryMiB float64 `json:"memoryMiB,omitzero"`
	BoundMiB  float64 `json:"boundMiB,omitzero"`
	Against   string  `json:"against,omitzero"` // what the value is compared with
	Reference float64 `json:"reference,omitzero"`
	Ratio     float64 `json:"ratio,omitzero"`
	Min       float64 `json:"min,omitzero"` // Min and Max are the target for Ratio
	Max       float64 `json:"max,omitzero"`
}

func (r row) compare(reference float64, name string) row {
	r.Against = name
	r.Reference = reference
	r.Ratio = bench.Ratio(r.Value, reference)
	return r
}

func (r row) atLeast(factor, reference float64, name string) row {
	r.Min = factor
	return r.compare(reference, name)
}

func (r row) atMost(factor, reference float64, name string) row {
	r.Max = factor
	return r.compare(reference, name)
}

// hasTarget reports whether the row can be judged. A value of 0 misses a minimum. Against a maximum it has
// no verdict, because it may mean that nothing was measured.
func (r row) hasTarget() bool { return (r.Min > 0 && r.Reference > 0) || (r.Max > 0 && r.Ratio > 0) }

func (r row) missed() bool {
	return r.hasTarget() && (r.Ratio < r.Min || (r.Max > 0 && r.Ratio > r.Max))
}

func (r row) overMemory() bool { return r.BoundMiB > 0 && r.MemoryMiB > r.BoundMiB }

// dropTargets removes the targets that are not to be judged: all of them unless checkSpeed is set,
// and otherwise those of rows with too few runs, as after an interrupt.
func (r *report) dropTargets(checkSpeed bool) {
	for i := range r.Rows {
		row := &r.Rows[i]
		if !checkSpeed || row.Runs < minRuns {
			row.Min = 0
			row.Max = 0
		}
	}
}

// check fails if a row of the measured build is over its memory bound, or has missed its target.
func (r *report) check() error {
	var errs []error
	for _, row := range r.Rows {
		if !row.Baseline && (row.overMemory() || row.missed()) {
			errs = append(errs, fmt.Errorf("%s: %s", row.Name, row.verdict()))
		}
	}
	return errors.Join(errs...)
}

func (r row) verdict() string {
	var problems []string
	if r.missed() {
		problems = append(problems, "MISSED")
	}
	if r.overMemory() {
		problems = append(problems, "OVER MEMORY")
	}
	if len(problems) == 0 && (r.hasTarget() || r.BoundMiB > 0) {
		return "ok"
	}
	return strings.Join(problems, ", ")
}

// cells returns the columns of the table.
func (r row) cells() []string {
	var cores, memory, ratio, target, against string
	if r.Cores > 0 {
		cores = fmt.Sprintf("%.2f", r.Cores)
	}
	if r.BoundMiB > 0 {
		memory = fmt.Sprintf("%.0f/%.0f", r.MemoryMiB, r.BoundMiB)
	}
	if r.Ratio > 0 {
		ratio = fmt.Sprintf("%.2f", r.Ratio)
		against = r.Against
	}
	if r.Reference > 0 {
		against = r.Against + " (" + bench.Number(r.Reference) + ")"
	}

	result := bench.Number(r.Value) + " " + r.Unit
	switch {
	case r.Baseline:
		return []string{"  " + baselineBuild, result, cores, memory, ratio, "", "", ""}
	case r.Min > 0:
		target = fmt.Sprint(">= ", r.Min)
	case r.Max > 0:
		target = fmt.Sprint("<= ", r.Max)
	}
	return []string{r.Name, result, cores, memory, ratio, target, against, r.verdict()}
}

func newReport(o options) report {
	r := report{
		Date:    time.Now().UTC().Format(time.DateOnly),
		CPU:     bench.CPUModel(),
		Cores:   runtime.NumCPU(),
		Options: o,
	}

	if !o.checkSpeed {
		r.notef(`Speed is reported, not judged: "ok" means that the memory stayed within its bound.`)
	}
	if o.SizeMB < 1000 {
		r.notef("A backfill of less than 1000 MB has few windows, and is slower than a long one.")
	}

	loadavg, _ := os.ReadFile("/proc/loadavg") // an unreadable file only omits the warning
	if load, _, _ := strings.Cut(string(loadavg), " "); parseFloat(load) > float64(r.Cores)/2 {
		r.notef("The load average was %s at the start: other work may have distorted the results.", load)
	}
	return r
}

// parseFloat returns 0 for anything but a number.
func parseFloat(text string) float64 {
	v, _ := strconv.ParseFloat(strings.TrimSpace(text), 64)
	return v
}

func (r *report) notef(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// add appends the rows of the measured build, each followed by the same row of the baseline.
func (r *report) add(byBuild ...[]row) {
	baseline := slices.Concat(byBuild[1:]...)
	for _, measured := range byBuild[0] {
		r.Rows = append(r.Rows, measured)
		for _, other := range baseline {
			if other.Name == measured.Name {
				other.Baseline = true
				r.Rows = append(r.Rows, other)
			}
		}
	}
}

// conditions says on one line what the numbers apply to.
func (r *report) conditions() string {
	text := fmt.Sprintf("%s, %s, %d cores, %d MB of payload, %d MiB budget",
		r.Date, r.CPU, r.Cores, r.Options.SizeMB, r.Options.MemoryMB)
	return strings.Join(append([]string{text}, r.Options.Settings.List()...), ", ")
}

func (r *report) text() string {
	var out strings.Builder
	fmt.Fprintln(&out, r.conditions())
	if len(r.Rows) > 0 {
		table := [][]string{{"case", "result", "cores", "MiB/bound", "ratio", "target", "compared with", ""}}
		for _, row := range r.Rows {
			table = append(table, row.cells())
		}
		fmt.Fprint(&out, "\n", bench.Align(withoutEmptyColumns(table)))
		if runs := r.Rows[0].Runs; runs > 0 {
			fmt.Fprintf(&out, "\nRuns of each case: %d. Memory is their maximum, all else their median.\n", runs)
		}
	}

	fmt.Fprint(&out, "\n", strings.Join(r.Notes, "\n"), "\n")
	fmt.Fprint(&out, r.throughputText())
	return out.String()
}

// withoutEmptyColumns removes the columns that have nothing below their heading.
func withoutEmptyColumns(table [][]string) [][]string {
	kept := make([][]string, len(table))
	for column := range table[0] {
		if slices.ContainsFunc(table[1:], func(cells []string) bool { return cells[column] != "" }) {
			for i, cells := range table {
				kept[i] = append(kept[i], cells[column])
			}
		}
	}
	return kept
}

// throughputText returns the throughput of each format that was measured, or "" if none was.
func (r *report) throughputText() string {
	samples := r.Samples[measuredBuild]
	speed := func(name string) string { return bench.Number(samples.Summary(name).MBPerSecond) + " MB/s" }

	var table [][]string
	for _, f := range formats {
		if len(samples[f.name]) == 0 {
			continue
		}

		cells := []string{"  " + f.name, speed(f.name), ""}
		if len(samples[f.name+distantSuffix]) > 0 {
			cells[2] = "(" + speed(f.name+distantSuffix) + " to the distant store)"
		}
		table = append(table, cells)
		if name := f.name + scatteredSuffix; len(samples[name]) > 0 {
			table = append(table, []string{"  " + name, speed(name), "(single records in 100,000 partitions)"})
		}
	}

	if len(table) == 0 {
		return ""
	}
	return "\nBackfill throughput, in MB of payload per second:\n" + bench.Align(table)
}

// save writes the results and their chart into a directory, and returns lines that name the files.
func (r *report) save(dir string) (string, error) {
	results, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return "", err
	}

	files := map[string]string{
		"results.json": string(results) + "\n",
		"results.txt":  r.text(),
		"backfill.svg": r.plot(),
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			return "", err
		}
	}

	return bench.Align([][]string{
		{"Results:", filepath.Join(dir, "results.txt")},
		{"Chart:", filepath.Join(dir, "backfill.svg")},
	}), nil
}
