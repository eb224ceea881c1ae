package fakes3

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"net/http"
	"strconv"
)

// minPart is S3's minimum size for every part but the last.
const minPart = 5 << 20

type upload struct {
	key         string
	contentType string
	parts       map[int]object
}

type createResult struct {
	XMLName  xml.Name `xml:"InitiateMultipartUploadResult"`
	Bucket   string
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
	Bucket  string
	Key     string
	ETag    string
}

func (s *Server) createUpload(rec *Request) response {
	s.nextID++
	id := fmt.Sprintf("upload-%d", s.nextID)
	s.uploads[id] = &upload{key: rec.Key, contentType: rec.Header.Get("Content-Type"), parts: map[int]object{}}
	return xmlResponse(createResult{Bucket: s.opts.Bucket, Key: rec.Key, UploadID: id})
}

func (s *Server) uploadPart(rec *Request, data []byte) response {
	u, ok := s.uploads[rec.Query.Get("uploadId")]
	if !ok || u.key != rec.Key {
		return errorResponse(404, "NoSuchUpload", "The specified upload does not exist.")
	}
	n, err := strconv.Atoi(rec.Query.Get("partNumber"))
	if err != nil || n < 1 || n > 10_000 {
		return errorResponse(400, "InvalidArgument", "Part number must be an integer between 1 and 10000, inclusive")
	}
	o := object{data: data, etag: s.etag(data)}
	u.parts[n] = o
	return response{status: 200, header: http.Header{"Etag": {o.etag}}}
}

func (s *Server) completeUpload(rec *Request, data []byte) response {
	id := rec.Query.Get("uploadId")
	u, ok := s.uploads[id]
	if !ok || u.key != rec.Key {
		return errorResponse(404, "NoSuchUpload", "The specified upload does not exist.")
	}
	var list completeRequest
	if err := xml.Unmarshal(data, &list); err != nil || len(list.Parts) == 0 {
		return errorResponse(400, "MalformedXML", "The XML you provided was not well-formed.")
	}
	var parts [][]byte
	for i, p := range list.Parts {
		o, ok := u.parts[p.PartNumber]
		if !ok || o.etag != p.ETag {
			return errorResponse(400, "InvalidPart", "One or more of the specified parts could not be found.")
		}
		if i > 0 && p.PartNumber <= list.Parts[i-1].PartNumber {
			return errorResponse(400, "InvalidPartOrder", "The list of parts was not in ascending order.")
		}
		if i < len(list.Parts)-1 && len(o.data) < minPart {
			return errorResponse(400, "EntityTooSmall", "Your proposed upload is smaller than the minimum allowed size")
		}
		parts = append(parts, o.data)
	}
	o := object{
		data:        bytes.Join(parts, nil),
		contentType: u.contentType,
		etag:        fmt.Sprintf(`"%s-%d"`, id, len(list.Parts)),
	}
	s.objects[u.key] = o
	delete(s.uploads, id)
	return xmlResponse(completeResult{Bucket: s.opts.Bucket, Key: u.key, ETag: o.etag})
}
