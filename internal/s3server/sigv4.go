package s3server

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

const (
	algorithm = "AWS4-HMAC-SHA256"
	// PayloadHashHeader carries the SHA-256 of a request's body, in hex. The signature covers it.
	PayloadHashHeader = "X-Amz-Content-Sha256"
)

// CheckSignature verifies the AWS Signature Version 4 in the Authorization header of r, and returns
// an *Error if it was not made with the secret key. It does not read the body, so the caller must
// compare the body with PayloadHashHeader.
func CheckSignature(r *http.Request, secretKey string) error {
	fields, ok := strings.CutPrefix(r.Header.Get("Authorization"), algorithm+" ")
	if !ok {
		return Errorf(http.StatusForbidden, "AccessDenied",
			"The request is not signed: give your client the access key and the secret key of this store.")
	}

	auth := map[string]string{}
	for field := range strings.SplitSeq(fields, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(field), "=")
		auth[name] = value
	}
	_, scope, _ := strings.Cut(auth["Credential"], "/")

	canonical := strings.Join([]string{
		r.Method, escapePath(r.URL.Path), canonicalQuery(r.URL.Query()), canonicalHeaders(r, auth["SignedHeaders"]),
		auth["SignedHeaders"], r.Header.Get(PayloadHashHeader),
	}, "\n")
	canonicalSum := sha256.Sum256([]byte(canonical))
	text := strings.Join([]string{
		algorithm, r.Header.Get("X-Amz-Date"), scope, hex.EncodeToString(canonicalSum[:]),
	}, "\n")

	key := []byte("AWS4" + secretKey)
	for part := range strings.SplitSeq(scope, "/") {
		key = sign(key, part)
	}
	if !hmac.Equal([]byte(hex.EncodeToString(sign(key, text))), []byte(auth["Signature"])) {
		return Errorf(http.StatusForbidden, "SignatureDoesNotMatch",
			"The signature does not match the request: check the secret key.")
	}
	return nil
}

func sign(key []byte, text string) []byte {
	m := hmac.New(sha256.New, key)
	m.Write([]byte(text))
	return m.Sum(nil)
}

func canonicalQuery(q url.Values) string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(q)) {
		for _, v := range q[name] {
			pairs = append(pairs, escape(name)+"="+escape(v))
		}
	}
	return strings.Join(pairs, "&")
}

// escape percent-encodes as AWS does: everything but letters, digits and "-._~".
func escape(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

// escapePath is like escape, but keeps the slashes.
func escapePath(s string) string { return strings.ReplaceAll(escape(s), "%2F", "/") }

func canonicalHeaders(r *http.Request, signed string) string {
	var b strings.Builder
	for name := range strings.SplitSeq(signed, ";") {
		value := strings.Join(r.Header.Values(name), ",")
		switch name {
		case "host":
			value = r.Host
		case "content-length":
			value = fmt.Sprint(r.ContentLength)
		}
		fmt.Fprintf(&b, "%s:%s\n", name, strings.Join(strings.Fields(value), " "))
	}
	return b.String()
}
