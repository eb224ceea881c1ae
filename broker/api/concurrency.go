package api

import (
	"context"
	"errors"
	"net/http"

	"queen/broker/protocol"
	"queen/broker/service"
	"queen/stages/sinkapi"
)

// handleSetFetchConcurrency serves PUT /api/v1/system/s3/fetch-concurrency.
func (s *server) handleSetFetchConcurrency(w http.ResponseWriter, r *request, _ []string) error {
	var req protocol.FetchConcurrencyRequest
	if _, err := s.readSinkRequest(w, r, &req, new(string)); err != nil {
		return err
	}
	if err := s.overrideFetchConcurrency(r, &req.Override); err != nil {
		return err
	}
	s.logChange(r).Int("fetch_concurrency", req.Override).Msg("fetch concurrency overridden")
	return writeJSON(w, http.StatusOK, protocol.FetchConcurrencyResponse{Override: &req.Override})
}

// handleClearFetchConcurrency serves DELETE /api/v1/system/s3/fetch-concurrency.
func (s *server) handleClearFetchConcurrency(w http.ResponseWriter, r *request, _ []string) error {
	if err := s.overrideFetchConcurrency(r, nil); err != nil {
		return err
	}
	s.logChange(r).Msg("fetch concurrency override cleared")
	return writeJSON(w, http.StatusOK, protocol.FetchConcurrencyResponse{})
}

func (s *server) overrideFetchConcurrency(r *request, value *int) error {
	if s.opts.OverrideFetchConcurrency == nil {
		return service.NewError(protocol.CodeBadRequest, "this node cannot override the fetch concurrency")
	}
	ctx, cancel := context.WithTimeout(r.Context(), configureTimeout)
	defer cancel()
	err := s.opts.OverrideFetchConcurrency(ctx, value)
	if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		s.logFor(r).Warn().Interface("fetch_concurrency", value).Err(err).
			Msg("fetch concurrency override may have changed")
	}
	return err
}
