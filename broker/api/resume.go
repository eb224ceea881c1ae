package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/google/uuid"

	"queen/internal/record"
	"queen/internal/sinkapi"
)

// handleResume serves POST /api/v1/system/s3/resume.
func (s *server) handleResume(w http.ResponseWriter, r *http.Request, _ []string) error {
	if s.opts.Resume == nil {
		return newError(codeBadRequest, "this node runs no S3 sink: use a node with QUEEN_S3_EMBEDDED=true")
	}
	body, err := s.readBody(w, r)
	if err != nil {
		return err
	}
	var req sinkapi.ResumeRequest
	decoder := json.NewDecoder(io.LimitReader(bytes.NewReader(body), maxChangeBody))
	decoder.DisallowUnknownFields() // a misspelled dryRun must not become a real run
	if err := decoder.Decode(&req); err != nil {
		return badBody(err)
	}
	if r.URL.RawQuery != "" {
		return newError(codeBadRequest, "this route takes no query parameters: put queue and dryRun in the body")
	}
	tenant, ok := parseUUID([]byte(cmp.Or(req.Tenant, record.DefaultTenant)))
	if !ok {
		return newError(codeBadRequest, fmt.Sprintf("tenant %q is not a UUID", req.Tenant))
	}
	resp, err := s.opts.Resume(r.Context(), uuid.UUID(tenant).String(), req)
	if err != nil {
		return newError(codeBadRequest, err.Error())
	}
	return writeJSON(w, http.StatusOK, resp)
}
