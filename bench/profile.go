package main

import (
	"context"
	"fmt"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"queen/internal/cli/bench"
)

// repeat runs the trials as often as -runs and -time allow, and then takes the profiles.
func (b *suite) repeat(ctx context.Context, trials []bench.Trial, builds []bench.Build) error {
	if err := b.RunRounds(ctx, trials, builds, b.runs, b.deadline()); err != nil {
		return err
	}
	if b.profile == "" || builds[0].Name != measuredBuild {
		return nil
	}
	return b.saveProfiles(ctx, trials)
}

// saveProfiles runs each backfill once more, and saves its CPU profile. The extra run is needed
// because the length of a profile must be known in advance, from the earlier runs.
func (b *suite) saveProfiles(ctx context.Context, trials []bench.Trial) error {
	if err := os.MkdirAll(b.profile, 0o755); err != nil {
		return err
	}
	for _, t := range trials {
		if t.Run != nil {
			continue
		}
		seconds := math.Ceil(b.Samples[measuredBuild].Summary(t.Name).Seconds)
		file := filepath.Join(b.profile, strings.NewReplacer(", ", "-", " ", "-").Replace(t.Name)+".pprof")
		b.Logf("writing %s", file)
		if err := addProfile(&t, seconds, file); err != nil {
			return err
		}
		if _, err := b.Backfill(ctx, t, b.builds[0]); err != nil {
			return fmt.Errorf("profile of %s: %w", t.Name, err)
		}
	}
	return nil
}

// addProfile makes a backfill write the CPU profile of its first seconds to a file.
func addProfile(t *bench.Trial, seconds float64, file string) error {
	address, err := freeAddresses(1)
	if err != nil {
		return err
	}
	t.Settings = t.Settings.With(bench.Settings{"QUEEN_PPROF_ADDR": address[0]})
	url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", address[0], seconds)
	t.Alongside = func(ctx context.Context) error {
		profile, err := bench.Request(ctx, http.MethodGet, url, nil, nil)
		if err != nil {
			return err
		}
		return os.WriteFile(file, profile, 0o644)
	}
	return nil
}

var pprofSummary = regexp.MustCompile(`accounting for \S+, ([\d.e+]+)% of`)

// profilePercent returns the percentage of a CPU profile that pprof's filters select.
func profilePercent(ctx context.Context, file string, filters ...string) (float64, error) {
	args := slices.Concat([]string{"tool", "pprof", "-top", "-nodefraction=0"}, filters, []string{file})
	out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("go tool pprof: %w: %.300s", err, out)
	}
	m := pprofSummary.FindSubmatch(out)
	if m == nil {
		return 0, fmt.Errorf("go tool pprof printed no summary: %.300s", out)
	}
	return parseFloat(string(m[1])), nil
}

// freeAddresses returns n different loopback addresses that nothing listens on.
func freeAddresses(n int) ([]string, error) {
	var addresses []string
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}
