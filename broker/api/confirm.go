package api

import (
	"context"
	"net/http"

	"queen/broker/protocol"
)

// handleConfirm serves POST /api/v1/system/recovery/confirm.
func (s *server) handleConfirm(w http.ResponseWriter, r *request, _ []string) error {
	if s.opts.Confirm == nil {
		return badRequestf("this node cannot confirm a cluster")
	}
	var req protocol.ConfirmRequest
	if _, err := s.readSinkRequest(w, r, &req, new(string)); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(r.Context(), configureTimeout)
	defer cancel()
	resp, err := s.opts.Confirm(ctx, req.Answer)
	if resp.Answer != "" && !resp.Repeated {
		s.logChange(r).Str("answer", string(resp.Answer)).Msg("cluster confirmed")
	}
	if err != nil {
		return refusalToBadRequest(err)
	}
	return writeJSON(w, http.StatusOK, resp)
}

// needsSinks wraps the handler of a request that only a running sink can carry out, so that it is
// rejected while the cluster is unconfirmed.
func needsSinks(handle routeHandler) routeHandler {
	return func(s *server, w http.ResponseWriter, r *request, params []string) error {
		recovery := s.opts.Broker.State().Recovery
		if recovery().CheckConfirmed() != nil {
			if err := r.call.CatchUp(); err != nil { // another node may just have taken the answer
				return err
			}
		}
		if err := recovery().CheckConfirmed(); err != nil {
			return refusalToBadRequest(err)
		}
		return handle(s, w, r, params)
	}
}
