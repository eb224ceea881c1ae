package s3server

import (
	"encoding/base64"
	"encoding/xml"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// maxKeys is the size of the largest page of a listing.
const maxKeys = 1000

type listResult struct {
	XMLName               xml.Name `xml:"ListBucketResult"`
	Prefix                string
	Delimiter             string `xml:",omitempty"`
	EncodingType          string `xml:",omitempty"`
	KeyCount              int
	MaxKeys               int
	IsTruncated           bool
	NextContinuationToken string `xml:",omitempty"`
	Contents              []listEntry
	CommonPrefixes        []commonPrefix
}

type listEntry struct {
	Key          string
	LastModified string `xml:",omitempty"`
	ETag         string
	Size         int64
}

type commonPrefix struct{ Prefix string }

// list answers ListObjectsV2.
func list(w http.ResponseWriter, query url.Values, b Bucket) error {
	after := query.Get("start-after")
	if token := query.Get("continuation-token"); token != "" {
		decoded, err := base64.RawURLEncoding.DecodeString(token)
		if err != nil {
			return badRequest("InvalidArgument", "The continuation token is not one of this store.")
		}
		after = string(decoded)
	}

	limit, err := strconv.Atoi(query.Get("max-keys"))
	if err != nil || limit < 1 || limit > maxKeys {
		limit = maxKeys
	}

	result := listResult{MaxKeys: limit}
	encode := func(key string) string { return key }
	if query.Get("encoding-type") == "url" {
		result.EncodingType = "url"
		encode = escapePath
	}
	prefix := query.Get("prefix")
	delimiter := query.Get("delimiter")
	result.Prefix = encode(prefix)
	result.Delimiter = encode(delimiter)

	for item, err := range listItems(b, prefix, delimiter, after) {
		if err != nil {
			return err
		}
		if result.KeyCount == limit {
			result.IsTruncated = true
			result.NextContinuationToken = base64.RawURLEncoding.EncodeToString([]byte(after))
			break
		}

		result.KeyCount++
		after = item.end()
		if item.isPrefix {
			result.CommonPrefixes = append(result.CommonPrefixes, commonPrefix{Prefix: encode(item.Key)})
			continue
		}

		entry := listEntry{Key: encode(item.Key), ETag: item.ETag, Size: item.Size}
		if !item.Modified.IsZero() {
			entry.LastModified = item.Modified.UTC().Format("2006-01-02T15:04:05.000Z")
		}
		result.Contents = append(result.Contents, entry)
	}

	writeXML(w, http.StatusOK, result)
	return nil
}

// listItem is an object, or a common prefix that stands for all keys that begin with it.
type listItem struct {
	Info
	isPrefix bool
}

// end returns the string after which a listing continues. No valid UTF-8 has the byte 0xff.
func (item listItem) end() string {
	if item.isPrefix {
		return item.Key + "\xff"
	}
	return item.Key
}

// listItems is like Bucket.List, but folds the keys that have the delimiter after the prefix into
// common prefixes. It reads only one key of each common prefix.
func listItems(b Bucket, prefix, delimiter, after string) iter.Seq2[listItem, error] {
	return func(yield func(listItem, error) bool) {
		for more := true; more; {
			more = false
			for info, err := range b.List(prefix, after) {
				item := listItem{Info: info}
				name, _, found := strings.Cut(strings.TrimPrefix(info.Key, prefix), delimiter)
				if found && delimiter != "" {
					item = listItem{Info: Info{Key: prefix + name + delimiter}, isPrefix: true}
				}

				if !yield(item, err) {
					return
				}
				if item.isPrefix {
					after = item.end()
					more = true
					break
				}
			}
		}
	}
}
