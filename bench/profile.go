package main

import (
	"context"
	"fmt"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"queen/internal/cli/bench"
)

// repeat runs the trials as often as -runs and -time allow, and then takes the profiles.
func (b *suite) repeat(ctx context.Context, trials []bench.Trial, builds []bench.Build) error {
	if err := b.RunRounds(ctx, trials, builds, b.runs, b.started.Add(b.time)); err != nil {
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
		address, err := freeAddresses(1)
		if err != nil {
			return err
		}
		t.Settings = t.Settings.With(bench.Settings{"QUEEN_PPROF_ADDR": address[0]})
		seconds := math.Ceil(b.Samples[measuredBuild].Summary(t.Name).Seconds)
		url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", address[0], seconds)
		file := filepath.Join(b.profile, strings.NewReplacer(", ", "-", " ", "-").Replace(t.Name)+".pprof")
		b.Logf("writing %s", file)
		t.Alongside = func(ctx context.Context) error {
			profile, err := bench.Request(ctx, http.MethodGet, url, nil, nil)
			if err != nil {
				return err
			}
			return os.WriteFile(file, profile, 0o644)
		}
		if _, err := b.Backfill(ctx, t, b.builds[0]); err != nil {
			return fmt.Errorf("profile of %s: %w", t.Name, err)
		}
	}
	return nil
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
