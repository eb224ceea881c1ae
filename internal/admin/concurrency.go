package admin

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"queen/broker"
	"queen/broker/api"
	"queen/broker/protocol"
	"queen/broker/service"
	"queen/internal/config"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

// fetchConcurrencyKey is the KV entry with the override of QUEEN_S3_FETCH_CONCURRENCY. The entry is
// in the sink namespace of the default tenant, which clients cannot write.
const fetchConcurrencyKey = "override:fetch-concurrency"

// handleSetFetchConcurrency serves PUT /api/v1/system/s3/fetch-concurrency.
func (s *server) handleSetFetchConcurrency(w http.ResponseWriter, r *api.Request, _ []string) error {
	var req protocol.FetchConcurrencyRequest
	if err := r.Decode(w, &req); err != nil {
		return err
	}
	if err := s.overrideFetchConcurrency(r, &req.Override); err != nil {
		return err
	}
	r.LogChange().Int("fetch_concurrency", req.Override).Msg("fetch concurrency overridden")

	resp := protocol.FetchConcurrencyResponse{Override: &req.Override}
	if s.opts.Sinks != nil {
		resp.Node = s.opts.Sinks.ConcurrencyWith(req.Override)
	}
	return api.WriteJSON(w, http.StatusOK, resp)
}

// handleClearFetchConcurrency serves DELETE /api/v1/system/s3/fetch-concurrency.
func (s *server) handleClearFetchConcurrency(w http.ResponseWriter, r *api.Request, _ []string) error {
	if err := s.overrideFetchConcurrency(r, nil); err != nil {
		return err
	}
	r.LogChange().Msg("fetch concurrency override cleared")
	return api.WriteJSON(w, http.StatusOK, protocol.FetchConcurrencyResponse{})
}

// overrideFetchConcurrency replaces QUEEN_S3_FETCH_CONCURRENCY on all nodes, even if this node runs
// no sink. A nil value clears the override.
func (s *server) overrideFetchConcurrency(r *api.Request, value *int) error {
	op := sinkapi.Op{Kind: sinkapi.OpDelete, Key: fetchConcurrencyKey}
	if value != nil {
		if err := config.CheckFetchConcurrency(*value); err != nil {
			return service.NewError(protocol.CodeBadRequest, err.Error())
		}
		op = sinkapi.Op{Kind: sinkapi.OpPut, Key: op.Key, Value: []byte(strconv.Itoa(*value)), Forever: true}
	}

	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	_, _, err := s.opts.Broker.KV(record.DefaultTenant).Batch(ctx, []sinkapi.Op{op})
	if errors.Is(err, sinkapi.ErrOutcomeUnknown) {
		r.Logger().Warn().Interface("fetch_concurrency", value).Err(err).
			Msg("fetch concurrency override may have changed")
	}
	return err
}

// FetchConcurrencyOverride returns the override in this node's copy of the KV store, or 0 if none
// is set. An override that cannot be read counts as none, because mirroring is correct at any
// concurrency.
func FetchConcurrencyOverride(b *broker.Broker) int {
	entries, err := b.LocalKV(record.DefaultTenant).Entries(context.Background(), []string{fetchConcurrencyKey})
	if err != nil || len(entries) == 0 {
		return 0
	}
	value, err := strconv.Atoi(string(entries[0].Value))
	if err != nil {
		return 0
	}
	return value
}
