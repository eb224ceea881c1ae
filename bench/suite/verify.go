package main

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"

	"queen/bench"
)

// verifiedMB is the largest backlog whose output is verified. It is large enough to be
// encoded by several workers, and takes only seconds.
const verifiedMB = 50

// verifyOutput mirrors a small backlog in each selected format, and compares every record in the
// lake with the log. The timed backfills can only count records, because their stores discard the
// objects: keeping them would take CPU time from the broker.
func (b *suite) verifyOutput(ctx context.Context) error {
	bin := b.builds[0]
	bin.MemoryMiB = nil // saves the wait for the broker's idle memory
	setup := b.setup
	setup.Builds = []bench.Build{bin}
	setup.Dir = b.Work
	setup.SizeMB = min(b.SizeMB, verifiedMB)
	setup.Progress = io.Discard

	runner, err := bench.NewRunner(setup)
	if err != nil {
		return err
	}
	defer runner.Close()

	for _, f := range formats {
		if !b.selected(f.group) {
			continue
		}
		b.Logf("verifying the output of %d MB as %s", setup.SizeMB, f.name)
		if err := verifyFormat(ctx, runner, bin, f); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	return nil
}

func verifyFormat(ctx context.Context, runner *bench.Runner, bin bench.Build, f format) error {
	s := newMemoryStore(everyKey)
	defer s.Close()

	verify := func(ctx context.Context, p *bench.Process) error {
		dir := filepath.Join(runner.Work, f.group)
		if err := s.save(dir); err != nil {
			return err
		}

		// With --wait, a record that is not in the lake is an error.
		cmd := exec.CommandContext(ctx, bin.Path, "lake", "verify", dir, "--prefix", f.group,
			"--broker", p.URL, "--wait", "10s")
		if bin.Settings["QUEEN_S3_ALIGN"] == "none" {
			cmd.Args = append(cmd.Args, "--align", "none")
		}
		cmd.Env = []string{} // the user's variables may describe another broker
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("WRONG OUTPUT: queen lake verify: %w\n%.2000s", err, out)
		}
		return nil
	}

	settings := f.settings.With(s.settings(), bench.Settings{"QUEEN_S3_PREFIX": f.group})
	_, err := runner.Backfill(ctx, bench.Trial{Shape: bench.OneQueue, Settings: settings, After: verify}, bin)
	return err
}
