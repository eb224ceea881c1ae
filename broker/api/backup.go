package api

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strconv"

	"queen/broker/command"
	"queen/broker/protocol"
	"queen/broker/raftnode/snapshot"
	"queen/broker/service"
)

const backupChunkBytes = 256 << 10

// handleBackup serves GET /api/v1/system/backup. The backup has every write that was acknowledged
// before the request. With ?stale=true the backup has only what this node has applied, and needs no
// quorum.
func (s *server) handleBackup(w http.ResponseWriter, r *Request, _ []string) error {
	switch stale := r.URL.Query().Get("stale"); stale {
	case "true":
	case "", "false":
		// Propose an empty command. Once this node has applied it, the node has applied all earlier
		// writes too.
		if _, err := s.opts.Broker.Propose(r.Context(), command.KindTick, nil); err != nil {
			return err
		}
	default:
		return service.NewError(protocol.CodeBadRequest, "stale must be true or false, not "+strconv.Quote(stale))
	}

	stream, size, err := s.opts.Backup()
	switch {
	case errors.Is(err, snapshot.ErrBackupRunning):
		return service.NewError(protocol.CodeBackupRunning, "")
	case err != nil:
		return service.NewError(protocol.CodeInternal, err.Error())
	}
	defer stream.Close()

	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
	if r.Method == http.MethodHead {
		return nil
	}

	if err := s.sendBackup(w, stream); err != nil {
		// The client notices the failure, because the body is shorter than its Content-Length.
		r.Logger().Warn().Err(err).Msg("backup failed")
		return nil
	}

	r.LogChange().Int64("bytes", size).Msg("backup sent")
	return nil
}

// sendBackup copies the stream to the client. The server disconnects a client that stalls.
func (s *server) sendBackup(w http.ResponseWriter, stream io.Reader) error {
	var chunk bytes.Buffer
	for !s.stopping() {
		// Read a whole chunk before sending it. This way the stream reaches its end and releases
		// the snapshot before the client gets the last byte. The client can then ask for another
		// backup at once.
		n, err := chunk.ReadFrom(io.LimitReader(stream, backupChunkBytes))
		if err != nil {
			return err
		}
		if _, err := chunk.WriteTo(w); err != nil {
			return err
		}
		if n < backupChunkBytes {
			return http.NewResponseController(w).Flush()
		}
	}
	return errors.New("this node is shutting down")
}
