package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/sinkstate"
)

// handleEraseStatus serves GET /api/v1/sinks/erase.
func (s *server) handleEraseStatus(w http.ResponseWriter, r *api.Request, _ []string) error {
	resp := protocol.EraseResponse{Queue: r.URL.Query().Get("queue")}
	if err := checkQueue(r, resp.Queue); err != nil {
		return err
	}

	entries, err := s.opts.Broker.LocalKV(r.Call.Tenant()).Entries(r.Context(),
		[]string{sinkstate.ErasureKey(resp.Queue)})
	if err != nil {
		return err
	}
	if len(entries) > 0 {
		erasure, err := sinkstate.ParseErasure(entries[0].Value)
		if err != nil {
			return fmt.Errorf("read the erasure of queue %q: %w", resp.Queue, err)
		}
		resp.Erasure = &erasure.ErasureProgress
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleErase serves POST /api/v1/sinks/erase.
func (s *server) handleErase(w http.ResponseWriter, r *api.Request, _ []string) error {
	body, err := r.ReadBody(w) // the names of a million records need up to 29 MB, plus those of their partitions
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	select {
	case s.erasing <- struct{}{}:
		defer func() { <-s.erasing }()
	case <-ctx.Done():
		return service.NewError(protocol.CodeTimeout, "this node is busy with other requests to erase: try again")
	}

	req, err := decodeEraseRequest(body)
	if err != nil {
		return err
	}
	erasure, err := s.erase(ctx, r, req)
	if err != nil {
		return refusalToBadRequest(err)
	}

	message := "erasure requested"
	if req.Confirm != 0 {
		message = "erasure confirmed"
	}
	r.LogChange().Str("queue", req.Queue).Int64("erasure", int64(erasure.ID)).Int64("records", erasure.Named).
		Bool("trim_log", erasure.TrimLog).Msg(message)
	return api.WriteJSON(w, http.StatusOK, protocol.EraseResponse{Queue: req.Queue, Erasure: &erasure})
}

// erase passes a request to the sinks.
func (s *server) erase(
	ctx context.Context, r *api.Request, req protocol.EraseRequest,
) (none sinkstate.ErasureProgress, _ error) {
	if err := checkQueue(r, req.Queue); err != nil {
		return none, err
	}
	if s.opts.Sinks == nil {
		return none, sinkstate.Refusef("this node runs no sink, so it has no lake to erase records from: " +
			"use a node with a sink. Without one, only retention or deleting the queue removes records")
	}
	if req.Confirm != 0 {
		return s.opts.Sinks.ConfirmErasure(ctx, r.Call.Tenant(), req.Queue, req.Confirm)
	}

	named, err := req.Records.Runs()
	if err != nil {
		return none, api.BadRequestf("%v", err)
	}
	return s.opts.Sinks.Erase(ctx, r.Call.Tenant(), req.Queue, named, req.TrimLog)
}

func decodeEraseRequest(body []byte) (req protocol.EraseRequest, _ error) {
	if err := api.CheckFields(body, &req); err != nil {
		return req, err
	}
	if err := json.Unmarshal(body, &req); err != nil {
		return req, service.Errorf(protocol.CodeBadBody, "bad body: %.200s", err.Error())
	}

	if req.Confirm != 0 && (req.Records != nil || req.TrimLog) {
		return req, api.BadRequestf("confirm excludes records and trimLog: it carries out what was checked")
	}
	return req, nil
}
