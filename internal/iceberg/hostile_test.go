package iceberg

import (
	"context"
	"errors"
	"testing"
)

func TestUnknownVersionIsParsedOnlyWithinTheBudget(t *testing.T) {
	f := newFixture(t)
	f.addDays(1)
	f.objects[f.table.MetadataKey(2)] = []byte(`{"snapshots":[{},{},{}]}`)
	errNoMemory := errors.New("no memory")
	p := f.publisher()
	p.WithMemory = func(context.Context, int64, func(context.Context) error) error { return errNoMemory }
	if _, err := p.Step(t.Context()); !errors.Is(err, errNoMemory) {
		t.Errorf("the error is %v", err)
	}
}

func TestVersionTakesNoManifestsWithoutEnd(t *testing.T) {
	f := newFixture(t)
	w := versionWriter{table: f.table, lake: f, hook: func(string) {}, list: make([]manifestFile, 2*maxManifests)}
	if err := w.flush(t.Context(), &manifestBuffer{summary: manifestFile{AddedFiles: 1}}); err == nil {
		t.Errorf("the list has grown to %d manifests", len(w.list))
	}
}
