package api

import (
	"encoding/json"
	"fmt"
	"net/http"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode"
	"queen/broker/service"
	"queen/stages/record"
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
func (s *server) handleHealth(w http.ResponseWriter, _ *Request, _ []string) error {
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

	if st.Waiting == "" && s.opts.Waiting != nil {
		st.Waiting = s.opts.Waiting()
	}

	return WriteJSON(w, status, protocol.HealthResponse{
		Status:  health,
		Waiting: st.Waiting,
		Engine:  "raft",
		Version: s.opts.Version,
		Raft:    s.raftStatus(st),
	})
}

// handleLiveness serves GET /livez. It depends on neither a quorum, disk space nor the bucket,
// because a restart would fix none of them. After an error that needs a restart, the process exits.
func (s *server) handleLiveness(w http.ResponseWriter, _ *Request, _ []string) error {
	return WriteJSON(w, http.StatusOK, protocol.LivenessResponse{Status: "alive"})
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

// StatusHandler returns the handler of GET /status. report returns the field "s3" for one tenant, or
// for all with record.NoTenant. The field contains no payloads, but names tenants and queues, so
// it is left out for anonymous callers. It is also left out if report is nil.
func StatusHandler[T any](report func(tenant record.TenantID) T) HandlerFunc {
	return func(w http.ResponseWriter, r *Request, _ []string) error {
		if r.server.opts.Security.isAnonymous(w, r.Request, service.AccessReadOnly) || report == nil {
			return WriteJSON(w, http.StatusOK, protocol.StatusResponse{Status: "ok", Engine: "raft"})
		}

		tenant := record.NoTenant // the operator sees all sinks
		if !r.Client.Operator {
			tenant = r.Client.Tenant
		}

		body, err := LoadReserved(r, func() ([]byte, int, error) {
			body, err := r.server.statuses.get(tenant.String(), func() ([]byte, error) {
				return encodeStatus(report(tenant))
			})
			return body, cap(body), err
		})
		if err != nil {
			return err
		}
		WriteRawJSON(w, http.StatusOK, body)
		return nil
	}
}

func encodeStatus(report any) ([]byte, error) {
	text, err := json.Marshal(report)
	if err != nil {
		return nil, fmt.Errorf("status of the sink: %w", err)
	}
	return AppendJSON(nil, protocol.StatusResponse{Status: "ok", Engine: "raft", S3: text})
}
