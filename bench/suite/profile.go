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

	"queen/bench"
)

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
	address, err := freeAddress()
	if err != nil {
		return err
	}

	t.Settings = t.Settings.With(bench.Settings{"QUEEN_PPROF_ADDR": address})
	url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", address, seconds)
	t.Alongside = func(ctx context.Context) error {
		profile, err := bench.Request(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		return os.WriteFile(file, profile, 0o644)
	}
	return nil
}

// freeAddress returns a loopback address that nothing listens on.
func freeAddress() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}
