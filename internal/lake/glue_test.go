package lake

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func (l *tableLake) pin(version int64) {
	l.t.Helper()
	if err := l.publisher.Table.Pin(l.t.Context(), l, version); err != nil {
		l.t.Fatal(err)
	}
}

func TestGCKeepsTheVersionsThatGlueMayName(t *testing.T) {
	l := newTableLake(t)
	l.publish(22)
	l.pin(19)
	if g := l.gc(0); g.GlueVersion != 19 || g.GlueKey != tableDir+pinName {
		t.Errorf("%+v", g)
	}
	if versions := l.checkVersionsAreComplete(); !slices.Equal(versions, []int{22, 21, 20, 19, 18}) {
		t.Errorf("versions %v are left", versions)
	}

	l.pin(3) // a late PUT names a version that is gone
	if g := l.gc(0); g.Files != 0 || g.Error != "" {
		t.Errorf("%+v", g)
	}
	l.replace(pinName, "3", "three")
	if g := l.gc(0); g.Files != 0 || !strings.Contains(g.Error, "not a version number") {
		t.Errorf("%+v", g)
	}
	l.pin(22)
	if g := l.gc(0); g.GlueVersion != 0 || l.memStore[tableDir+pinName] == nil {
		t.Errorf("%+v", g)
	}
	if versions := l.checkVersionsAreComplete(); !slices.Equal(versions, []int{22, 21}) {
		t.Errorf("versions %v are left", versions)
	}
}

func TestGCKeepsTheCompactedFilesOfADropUntilGlueHasIt(t *testing.T) {
	l := newTableLake(t)
	l.publish(3)
	compactor{tableLake: l}.compact()
	l.pin(4)
	l.now = l.now.Add(time.Minute)
	l.drop("2026-10-04")
	l.publish(3)
	if g := l.gc(0); g.Error != "" || len(l.compactedFiles()) != 1 {
		t.Errorf("gc has removed a compacted file that Glue's version lists: %+v", g)
	}
	l.pin(8)
	if l.gc(0); len(l.compactedFiles()) != 0 {
		t.Errorf("gc has left %q", l.compactedFiles())
	}
}
