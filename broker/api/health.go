package api

import (
	"encoding/json"
	"fmt"
	"net/http"

	"queen/broker/raftnode"
	"queen/internal/jsontext"
)

// root is GET /.
func (s *server) root(w http.ResponseWriter, _ *http.Request, _ []string) error {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Write([]byte("Queen " + s.o.Version + "\n"))
	return nil
}

// stopping reports whether the node is shutting down.
func (s *server) stopping() bool {
	select {
	case <-s.o.Stop:
		return true
	default:
		return false
	}
}

// health is GET /health. It returns 200 if clients may send requests to this node.
func (s *server) health(w http.ResponseWriter, _ *http.Request, _ []string) error {
	st := s.o.Broker.Status()
	word := "healthy"
	status := http.StatusOK
	ready := st.Ready || st.Role != "leader" && st.Leader != "" // a leader must also be accepting proposals
	if !ready || !s.settled() || st.Failure != "" || s.stopping() {
		word = "settling"
		status = http.StatusServiceUnavailable
	}
	b := member([]byte("{"), "status", word)
	b = append(b, `,"engine":"raft"`...)
	b = member(append(b, ','), "version", s.o.Version)
	b = appendRaft(append(b, `,"raft":`...), st)
	writeJSON(w, status, append(b, '}'))
	return nil
}

// appendRaft appends the raft block of /health and /metrics. storageReady means that a push can be
// stored: there was no fatal error, and the disk has its reserve free.
func appendRaft(b []byte, st raftnode.Status) []byte {
	b = member(append(b, '{'), "role", st.Role)
	b = appendBool(append(b, `,"leader":`...), st.Role == "leader")
	b = appendInt(append(b, `,"term":`...), int64(st.Term))
	b = appendInt(append(b, `,"applied":`...), int64(st.Applied))
	b = appendInt(append(b, `,"commit":`...), int64(st.Commit))
	b = appendInt(append(b, `,"lag":`...), int64(st.Commit-min(st.Applied, st.Commit)))
	b = appendBool(append(b, `,"storageReady":`...), st.Failure == "" && !st.Full)
	b = append(b, `,"apply":{"failure":`...)
	if st.Failure == "" {
		b = append(b, "null"...)
	} else {
		b = jsontext.AppendQuoted(b, st.Failure)
	}
	return append(b, `,"skipped":[]}}`...)
}

// status is GET /status. The sink provides its own block, which contains no payloads.
func (s *server) status(w http.ResponseWriter, _ *http.Request, _ []string) error {
	b := []byte(`{"status":"ok","engine":"raft"`)
	if s.o.Status != nil {
		if block := s.o.Status(); block != nil {
			text, err := json.Marshal(block)
			if err != nil {
				return fmt.Errorf("status of the sink: %w", err)
			}
			b = append(append(b, `,"s3":`...), text...)
		}
	}
	writeJSON(w, http.StatusOK, append(b, '}'))
	return nil
}
