package raftnode

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"queen/stages/record"
)

// A node that lacks data asks other members for parts of their files. Each response is short, so an
// interruption loses little, and no request keeps a file for long.
const (
	filesPath       = "/files/"
	maxFileResponse = 128 << 20 // bytes; enough for the largest append, and for a snapshot's manifest
	// fileAnswerTimeout is how long a member may take to begin its response. It may have to read a whole
	// file first, or to take a snapshot.
	fileAnswerTimeout = 3 * stallTimeout
)

// The kinds of requests, which repair a segment or download a snapshot.
const (
	FileOffer   = "offer"   // takes a snapshot for the caller
	FileDigest  = "digest"  // of a file of that snapshot
	FileRead    = "read"    // part of a file of that snapshot
	FileSegment = "segment" // part of a segment of the node itself
	FileCheck   = "check"   // asks the node to verify one of its segments
	FileLogged  = "logged"  // asks whether the node's raft log has a part of a segment
)

// ReadAheadBytes is how much FetchFile returns, unless the file ends or the caller needs more.
const ReadAheadBytes = 1 << 20

// FileRequest has the arguments of all kinds of requests.
type FileRequest struct {
	From     string         // the node that asks; set by FetchFile
	Snapshot uint64         `json:",omitzero"` // index of an offer
	Path     string         `json:",omitzero"` // as in the offer's manifest
	Queue    record.QueueID `json:",omitzero"`
	Seg      uint32         `json:",omitzero"`
	// Applied is an index at which the caller had the requested bytes of a segment.
	Applied uint64 `json:",omitzero"`
	Off     int64  `json:",omitzero"`
	Length  int64  `json:",omitzero"`
}

// FileHandler returns the response to another member's FetchFile. The argument "request" is a
// FileRequest as JSON.
type FileHandler func(ctx context.Context, kind string, args url.Values) ([]byte, error)

// HandleFiles sets the handler for FetchFile. Requests fail until the handler is set.
func (n *Node) HandleFiles(handler FileHandler) {
	if n.forwarder != nil {
		n.forwarder.fileHandler.Store(&handler)
	}
}

// FetchFile calls the FileHandler of another member. It fails if the response stalls.
func (n *Node) FetchFile(ctx context.Context, id, kind string, req FileRequest) ([]byte, error) {
	req.From = n.opts.NodeID
	text, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}

	args := url.Values{"request": {string(text)}}
	body, err := n.forwarder.fetchFile(ctx, "http://"+hostPrefix+id+filesPath+kind+"?"+args.Encode())
	if urlErr, ok := errors.AsType[*url.Error](err); ok { // as in Query
		err = errors.New(strings.TrimPrefix(urlErr.Err.Error(), errNotSent.Error()+": "))
	}
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", id, err)
	}
	return body, nil
}

func (f *forwarder) fetchFile(ctx context.Context, address string) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := time.AfterFunc(fileAnswerTimeout, func() { cancel(errors.New("no response in time")) })
	defer timeout.Stop()

	r, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	resp, err := f.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	if resp.ContentLength < 0 || resp.ContentLength > maxFileResponse {
		return nil, fmt.Errorf("%s with %d bytes", resp.Status, resp.ContentLength)
	}
	body := make([]byte, resp.ContentLength)
	for rest := body; len(rest) > 0; {
		timeout.Reset(stallTimeout)
		n, err := io.ReadAtLeast(resp.Body, rest, 1)
		if err != nil {
			return nil, err
		}
		rest = rest[n:]
	}

	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%.512s", bytes.TrimSpace(body))
	}
	return body, nil
}

func (f *forwarder) handleFile(w http.ResponseWriter, r *http.Request) {
	var body []byte
	err := errors.New("the node is starting")
	if handler := f.fileHandler.Load(); handler != nil {
		body, err = (*handler)(r.Context(), r.PathValue("kind"), r.URL.Query())
	}
	status := http.StatusOK
	if err != nil {
		body = []byte(err.Error())
		status = http.StatusServiceUnavailable
	}
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // the caller may be gone
}
