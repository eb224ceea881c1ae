package api

import (
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/service"
)

// startupWait is how long a request waits for a node that is starting.
const startupWait = 5 * time.Second

// Startup is the handler of a port from the moment the port is bound. Opening the data directory
// may take a long time after a crash. If liveness probes got no response meanwhile, the node would
// be restarted before the directory is open.
//
// Until Finish is called, /livez returns 200 and /health returns 503. Other requests wait for up to
// 5 s, and then get 503 no_leader. If too many requests are waiting, the rest get the 503 at once,
// because each waiting request occupies a connection, and the probes need connections too.
type Startup struct {
	version  string
	stop     <-chan struct{}
	waiting  *semaphore.Weighted
	finished chan struct{}
	handler  http.Handler // valid once finished is closed
}

// NewStartup returns the handler of a node that is starting. At most maxWaiting requests may wait
// at once. version and stop are as in Options.
func NewStartup(version string, stop <-chan struct{}, maxWaiting int) *Startup {
	return &Startup{
		version:  version,
		stop:     stop,
		waiting:  semaphore.NewWeighted(int64(maxWaiting)),
		finished: make(chan struct{}),
	}
}

// Finish passes all waiting and future requests to handler. It must be called at most once.
func (s *Startup) Finish(handler http.Handler) {
	s.handler = handler
	close(s.finished)
}

// ServeHTTP implements http.Handler.
func (s *Startup) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-s.finished:
		s.handler.ServeHTTP(w, r)
	default:
		s.serveWhileStarting(w, r)
	}
}

func (s *Startup) serveWhileStarting(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case protocol.LivenessPath:
		_ = WriteJSON(w, http.StatusOK, protocol.LivenessResponse{Status: "alive"}) // encoding cannot fail
		return
	case protocol.HealthPath:
		_ = WriteJSON(w, http.StatusServiceUnavailable, protocol.HealthResponse{
			Status:  "settling",
			Engine:  "raft",
			Version: s.version,
			Raft: protocol.RaftStatus{
				Role:              "follower",
				MaxClusterVersion: command.MaxClusterVersion,
				Apply:             protocol.ApplyStatus{Skipped: []uint64{}},
			},
		})
		return
	}

	if s.wait(r) {
		s.handler.ServeHTTP(w, r)
		return
	}
	formatStandard.write(w, r,
		service.NewError(protocol.CodeNoLeader, "the node is still opening its data directory: try again"))
}

// wait waits for Finish, and reports whether Finish was called in time.
func (s *Startup) wait(r *http.Request) bool {
	if !s.waiting.TryAcquire(1) {
		return false
	}
	defer s.waiting.Release(1)
	select {
	case <-s.finished:
		return true
	case <-time.After(startupWait):
	case <-s.stop:
	case <-r.Context().Done():
	}
	return false
}
