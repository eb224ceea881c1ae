package resume

import (
	"fmt"
	"testing"

	"queen/stages/record"
	"queen/upload"
)

// Window 1 is committed, and the lake ends with window 6. Window k has records from 10k to 10k+9.
func TestHistoryExcludesWhatTheLogDoesNotShare(t *testing.T) {
	for name, c := range map[string]struct {
		shared []record.Micros
		want   string
	}{
		"nothing":                   {want: "[{2 6 0}]"},
		"a backup during a window":  {shared: []record.Micros{21, 29, 34}, want: "[{3 6 35}]"},
		"a backup before a resume":  {shared: []record.Micros{24, 59}, want: "[{2 4 25} {5 6 60}]"},
		"a foreign end of a window": {shared: []record.Micros{24, 31}, want: "[{2 2 25} {3 6 32}]"},
		"a foreign first window":    {shared: []record.Micros{31}, want: "[{2 2 0} {3 6 32}]"},
	} {
		f := newForeignWindows(1, 6)
		for _, ts := range c.shared {
			f.share(&upload.Manifest{K: uint64(ts / 10), MaxTS: new(ts/10*10 + 9)}, ts)
		}
		if got := fmt.Sprintf("%d", f.list); got != c.want {
			t.Errorf("%s: excluded %s, want %s", name, got, c.want)
		}
	}
}
