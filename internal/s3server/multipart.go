package s3server

import (
	"encoding/xml"
	"io"
	"net/http"
	"strconv"
)

// S3's limits for multipart uploads.
const (
	minPart  = 5 << 20 // bytes in every part but the last
	maxParts = 10_000
)

// maxPartList limits the body that completes an upload, in bytes. It has room for maxParts parts.
const maxPartList = 4 << 20

// Upload is a multipart upload that has not ended. Its parts are numbered from 1.
type Upload interface {
	// PutPart creates or replaces a part.
	PutPart(n int, body io.Reader) (Info, error)
	// Part describes a part, and reports whether it exists.
	Part(n int) (Info, bool)
	// Complete joins these parts into the object, like Bucket.Put, and ends the upload.
	Complete(parts []int) (Info, error)
	// Abort ends the upload, and drops its parts.
	Abort() error
}

type createResult struct {
	XMLName  xml.Name `xml:"InitiateMultipartUploadResult"`
	Key      string
	UploadID string `xml:"UploadId"`
}

type completeRequest struct {
	Parts []struct {
		PartNumber int
		ETag       string
	} `xml:"Part"`
}

type completeResult struct {
	XMLName xml.Name `xml:"CompleteMultipartUploadResult"`
	Key     string
	ETag    string
}

func createUpload(w http.ResponseWriter, r *http.Request, b Bucket, key string) error {
	id, err := b.CreateUpload(key, r.Header.Get("Content-Type"))
	if err == nil {
		writeXML(w, http.StatusOK, createResult{Key: key, UploadID: id})
	}
	return err
}

// continueUpload executes one of the operations that name an upload.
func continueUpload(w http.ResponseWriter, r *http.Request, b Bucket, key, op string) error {
	u, err := b.Upload(key, r.URL.Query().Get("uploadId"))
	switch {
	case err != nil:
		return err
	case op == "multipart_part":
		return putPart(w, r, u)
	case op == "multipart_complete":
		return completeUpload(w, r, u, key)
	}
	return noContent(w, u.Abort())
}

func putPart(w http.ResponseWriter, r *http.Request, u Upload) error {
	n, err := strconv.Atoi(r.URL.Query().Get("partNumber"))
	if err != nil || n < 1 || n > maxParts {
		return badRequest("InvalidArgument", "Part number must be an integer between 1 and 10000, inclusive")
	}
	info, err := u.PutPart(n, r.Body)
	if err == nil {
		w.Header().Set("ETag", info.ETag)
	}
	return err
}

func completeUpload(w http.ResponseWriter, r *http.Request, u Upload, key string) error {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxPartList))
	if err != nil {
		return err
	}
	var request completeRequest
	if err := xml.Unmarshal(body, &request); err != nil || len(request.Parts) == 0 {
		return badRequest("MalformedXML", "The XML you provided was not well-formed.")
	}

	var parts []int
	for i, p := range request.Parts {
		info, ok := u.Part(p.PartNumber)
		switch {
		case !ok || !sameETag(p.ETag, info.ETag):
			return badRequest("InvalidPart", "One or more of the specified parts could not be found.")
		case i > 0 && p.PartNumber <= parts[i-1]:
			return badRequest("InvalidPartOrder", "The list of parts was not in ascending order.")
		case i < len(request.Parts)-1 && info.Size < minPart:
			return badRequest("EntityTooSmall", "Your proposed upload is smaller than the minimum allowed size")
		}
		parts = append(parts, p.PartNumber)
	}

	info, err := u.Complete(parts)
	if err == nil {
		writeXML(w, http.StatusOK, completeResult{Key: key, ETag: info.ETag})
	}
	return err
}

func badRequest(code, message string) *Error {
	return &Error{Status: http.StatusBadRequest, Code: code, Message: message}
}
