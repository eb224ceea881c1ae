package api

import (
	"encoding/json"
	"fmt"
	"net/http"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/service"
)

// stopping reports whether the node is shutting down.
func (s *server) stopping() bool {
	select {
	case <-s.shared.Stop:
		return true
	default:
		return false
	}
}

// handleHealth serves GET /health. It returns 200 if clients may send requests to this node.
func (s *server) handleHealth(w http.ResponseWriter, _ *request, _ []string) error {
	st := s.opts.Broker.Status()
	health := "healthy"
	status := http.StatusOK
	if st.Stalled {
		health = "stalled"
		status = http.StatusServiceUnavailable
	} else if !st.CaughtUp || !s.opts.Service.Ready() || st.Failure != "" || s.stopping() {
		health = "settling"
		status = http.StatusServiceUnavailable
	} else if st.DiskFull {
		// Still 200: a load balancer must keep sending reads, and the deletes that free space.
		health = string(protocol.CodeStorageFull)
	}

	return writeJSON(w, status, protocol.HealthResponse{
		Status:  health,
		Waiting: st.Waiting,
		Engine:  "raft",
		Version: s.opts.Version,
		Raft:    s.raftStatus(st),
	})
}

// handleLiveness serves GET /livez. It depends on neither a quorum, disk space nor the bucket,
// because a restart would fix none of them. After an error that needs a restart, the process exits.
func (s *server) handleLiveness(w http.ResponseWriter, _ *request, _ []string) error {
	return writeJSON(w, http.StatusOK, protocol.LivenessResponse{Status: "alive"})
}

func (s *server) raftStatus(st raftnode.Status) protocol.RaftStatus {
	apply := protocol.ApplyStatus{Skipped: []uint64{}}
	if failure := protocol.Text(st.Failure); failure != "" {
		apply.Failure = &failure
	}

	return protocol.RaftStatus{
		Role:              st.Role,
		Leader:            st.Role == "leader",
		Term:              st.Term,
		Applied:           st.Applied,
		Commit:            st.Commit,
		Lag:               st.Commit - min(st.Applied, st.Commit),
		StorageReady:      st.Failure == "" && !st.DiskFull,
		ClusterVersion:    s.opts.Broker.State().ClusterVersion(),
		MaxClusterVersion: command.MaxClusterVersion,
		Apply:             apply,
	}
}

// handleStatus serves GET /status. The sink provides the field "s3", which contains no payloads.
// That field names tenants and queues, so anonymous callers get a response without it.
func (s *server) handleStatus(w http.ResponseWriter, r *request, _ []string) error {
	if s.opts.Security.isAnonymous(w, r.Request, service.AccessReadOnly) || s.opts.Status == nil {
		return writeJSON(w, http.StatusOK, protocol.StatusResponse{Status: "ok", Engine: "raft"})
	}

	tenant := "" // the operator sees all sinks
	if !r.client.Operator {
		tenant = r.client.Tenant
	}

	body, err := loadReserved(r, func() ([]byte, int, error) {
		body, err := s.statuses.get(tenant, func() ([]byte, error) { return s.encodeStatus(tenant) })
		return body, cap(body), err
	})
	if err != nil {
		return err
	}
	writeRawJSON(w, http.StatusOK, body)
	return nil
}

func (s *server) encodeStatus(tenant string) ([]byte, error) {
	resp := protocol.StatusResponse{Status: "ok", Engine: "raft"}
	if block := s.opts.Status(tenant); block != nil {
		text, err := json.Marshal(block)
		if err != nil {
			return nil, fmt.Errorf("status of the sink: %w", err)
		}
		resp.S3 = text
	}
	return appendJSON(nil, resp)
}
