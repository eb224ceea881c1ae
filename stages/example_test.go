package stages_test

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"queen/stages"
)

// This example is the S3 sink in miniature: it reads records, groups them into windows, encodes
// each window and uploads it. Every step runs on its own goroutine, yet no step handles a channel,
// and order is preserved.
func Example() {
	upload := func(_ context.Context, object string) error {
		fmt.Println("uploaded", object)
		return nil
	}

	p := stages.NewPipeline(context.Background())
	stages.Source(p, "source", readRecords).
		Via(stages.Via(p, "window", &windowStage{size: 2}, 1)). // 1 is the size of the stage's input buffer
		Via(stages.Map(p, "encode", encodeWindow)).
		To(stages.Sink(p, "upload", upload)) // starts the pipeline
	fmt.Println("error:", p.Wait())

	// Output:
	// uploaded [a,b]
	// uploaded [c,d]
	// uploaded [e]
	// error: <nil>
}

// readRecords is a source. When it returns nil, the stages after it finish their work.
func readRecords(_ context.Context, emit func(string) error) error {
	for _, record := range []string{"a", "b", "c", "d", "e"} {
		// emit blocks while the next stage is busy, and fails if the pipeline has stopped.
		if err := emit(record); err != nil {
			return err
		}
	}
	return nil
}

// windowStage groups records. It needs no lock, because only one goroutine calls a stage.
type windowStage struct {
	size int
	open []string
}

// Do is called for each input, and may emit any number of outputs.
func (s *windowStage) Do(_ context.Context, record string, emit func([]string) error) error {
	s.open = append(s.open, record)
	if len(s.open) < s.size {
		return nil
	}
	window := s.open
	s.open = nil // an emitted value belongs to the next stage
	return emit(window)
}

// Drain is called after the last input, unless the pipeline has failed.
func (s *windowStage) Drain(_ context.Context, emit func([]string) error) error {
	if len(s.open) == 0 {
		return nil
	}
	return emit(s.open)
}

// encodeWindow turns each window into one object, so a function is enough.
func encodeWindow(_ context.Context, window []string) (string, error) {
	return "[" + strings.Join(window, ",") + "]", nil
}

// The first error cancels every stage. Wait returns it, prefixed with the name of the stage.
func Example_failure() {
	upload := func(_ context.Context, window []string) error {
		fmt.Println("uploading", window)
		return errors.New("bucket unavailable")
	}

	p := stages.NewPipeline(context.Background())
	stages.Source(p, "source", readRecords).
		Via(stages.Via(p, "window", &windowStage{size: 2}, 1)).
		To(stages.Sink(p, "upload", upload))
	fmt.Println("error:", p.Wait())

	// Output:
	// uploading [a b]
	// error: upload: bucket unavailable
}
