package api

import (
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

const (
	// pauseFactor sets the pause after a report is built: a build of 100 ms is followed by a pause
	// of 400 ms. So clients that ask for a report in a loop use at most a fifth of a core.
	pauseFactor = 4
	// maxReportPause keeps the wait well below the 10 s after which Prometheus gives up.
	maxReportPause = 2 * time.Second
)

// reportBuilder limits the work for reports that describe every queue: the metrics and /status.
//
// With 10,000 queues, a report takes a tenth of a second or more, and many times the memory of its
// text. A report cannot be split into pages like other long reads. So concurrent requests for a
// report share one build, and a pause follows each build. A request during the pause waits for the
// next build.
type reportBuilder struct {
	now     func() time.Time
	running singleflight.Group
	pauses  sync.Map // maps the key of a report to a channel that is closed when its pause ends
}

// get returns the report with this key. The caller must not modify the text.
func (b *reportBuilder) get(key string, build func() ([]byte, error)) ([]byte, error) {
	text, err, _ := b.running.Do(key, func() (any, error) {
		if ended, paused := b.pauses.Load(key); paused {
			<-ended.(chan struct{})
		}
		start := b.now()
		text, err := build()
		b.startPause(key, min(pauseFactor*b.now().Sub(start), maxReportPause))
		return text, err
	})
	return text.([]byte), err
}

func (b *reportBuilder) startPause(key string, length time.Duration) {
	ended := make(chan struct{})
	b.pauses.Store(key, ended)
	time.AfterFunc(length, func() {
		b.pauses.Delete(key)
		close(ended)
	})
}
