package s3client

import (
	"crypto/x509"
	"encoding/xml"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// hint returns advice for the operator, which is printed after the store's message, and sets
// e.Cause. The advice is "" unless the failure identifies its cause, because wrong advice is worse
// than none.
func (c *Client) hint(e *Error, resp *smithyhttp.ResponseError) string {
	if e.Status == 0 {
		return c.transportHint(e)
	}
	if hint := c.awsHint(e); hint != "" {
		return hint
	}

	switch e.standardCode() {
	case "RequestTimeTooSkewed":
		return clockHint(e.skew)
	case "InvalidAccessKeyId", "UnknownAccessKey", "XAdminUserNotFound":
		e.Cause = CauseCredentials
		return "unknown access key: correct it or create it in the store"
	case "ExpiredToken", "TokenRefreshRequired", "InvalidToken", "InvalidTokenId":
		e.Cause = CauseCredentials
		return "the credentials have expired or the session token is invalid: provide new credentials"
	case "SignatureDoesNotMatch":
		e.Cause = CauseCredentials
		return "the secret key is wrong, or a proxy modifies requests"
	case "AccessDenied":
		e.Cause = CausePermission
		return c.accessDeniedHint(e)
	case "InvalidBucketName":
		return "correct the bucket name" + c.virtualHostHint(requestHost(resp))
	case "NoSuchBucket":
		e.Cause = CauseNoBucket
		return fmt.Sprintf("there is no bucket %q at %s: create it or correct its name%s",
			c.opts.Bucket, c.opts.Endpoint, c.virtualHostHint(requestHost(resp)))
	case "NoSuchKey":
		if e.Op == OpList {
			return c.listedAsKeyHint(e.Key)
		}
	case "KeyTooLongError", "InvalidObjectName", "XMinioInvalidObjectName":
		return "the key is too long or not allowed in this store: use a shorter prefix or queue name"
	case "ObjectParentIsFile", "XMinioParentIsObject":
		return "a parent directory of this key is an object that queen did not write: use another prefix"
	case "XMinioStorageFull", "QuotaExceeded", "XMinioAdminBucketQuotaExceeded", "InsufficientStorage":
		return "the store is full: free up space or raise the quota; no data is lost"
	case "PermanentRedirect", "IllegalLocationConstraintException", "TemporaryRedirect":
		return c.regionHint(e, resp)
	case "AuthorizationHeaderMalformed":
		// A message with "mal-formed" is about the access key, even if it mentions the region.
		if mentions(e, "region") && !mentions(e, "mal-formed") {
			return c.regionHint(e, resp)
		}
		if mentions(e, "unexpected scope") { // Garage, which has a single region and a single endpoint
			e.Cause = CauseRegion
			return fmt.Sprintf("the store's region is not %s: set the region to s3_region of garage.toml, "+
				"which is usually \"garage\"", c.opts.Region)
		}
	case "InvalidRequest", "InvalidArgument":
		if hint := c.cephEncryptionHint(e); hint != "" {
			return hint
		}
	case "KMS.NotFoundException", "KMS.DisabledException", "KMS.KMSInvalidStateException":
		key := "the default KMS key"
		if c.opts.KMSKeyID != "" {
			key = "the key in QUEEN_S3_SSE_KMS_KEY_ID"
		}
		return key + " does not exist, is disabled, or is not in the bucket's region"
	case "RequestTimeout", "BadDigest", "IncompleteBody", "XAmzContentSHA256Mismatch":
		return "the request was corrupted or stalled in transit; retrying"
	case "OperationAborted", "ConditionalRequestConflict":
		return "conflict with a concurrent request for the same key; retrying"
	}

	switch {
	case e.UploadLost():
		return "the store has lost the multipart upload; restarting it; if this repeats, check that no job or " +
			"lifecycle rule aborts running uploads, and that all servers behind the endpoint share their uploads"
	case isThrottlingCode(e.Code):
		return "throttled by the store; retrying at a lower rate"
	}
	return c.statusHint(e, resp)
}

// mentions reports whether the store's message contains text, ignoring case. text must be in lower
// case.
func mentions(e *Error, text string) bool { return strings.Contains(strings.ToLower(e.Message), text) }

func (c *Client) accessDeniedHint(e *Error) string {
	switch {
	case mentions(e, "explicit deny"), mentions(e, "object lock"), mentions(e, "not signed"):
		return "" // granting a permission would not help
	case e.deniedByKMS:
		return kmsHint
	case mentions(e, "storage.objects."), mentions(e, "storage.multipartuploads."):
		return googleHint(e.Op)
	case mentions(e, "not allowed for this key"): // Garage, which has no IAM policies
		return "the access key needs access to this bucket: run `garage bucket allow --read --write " +
			c.opts.Bucket + " --key ACCESS_KEY`"
	}
	return c.permissionHint(e.Op)
}

// googleHint returns the hint for a permission that Google Cloud Storage has denied.
func googleHint(op Op) string {
	if op == OpGet || op == OpHead || op == OpList {
		return "grant the service account roles/storage.objectViewer on the bucket, or roles/storage.objectUser " +
			"if it also writes"
	}
	return "grant the service account roles/storage.objectUser on the bucket; " +
		"to overwrite an object, Google also requires storage.objects.delete"
}

// cephEncryptionHint returns the hint for an upload that Ceph rejects because of QUEEN_S3_SSE. Ceph uses
// general error codes for that, often without a message.
func (c *Client) cephEncryptionHint(e *Error) string {
	if !createsObject(e.Op) {
		return ""
	}

	switch {
	case c.opts.SSE != "" && e.Code == "InvalidRequest" && e.Message == "":
		return "the store seems to refuse server-side encryption, for which Ceph needs TLS and a key server: " +
			"set up both, or unset QUEEN_S3_SSE"
	case mentions(e, "failed to retrieve the actual key"):
		return "the store cannot get the key from its key server: correct QUEEN_S3_SSE_KMS_KEY_ID, " +
			"set up the key server, or unset QUEEN_S3_SSE and QUEEN_S3_SSE_KMS_KEY_ID"
	case mentions(e, "requires http header x-amz-server-side-encryption"):
		return "the store encrypts only with a named KMS key: set QUEEN_S3_SSE=aws:kms and " +
			"QUEEN_S3_SSE_KMS_KEY_ID, or unset QUEEN_S3_SSE"
	}
	return ""
}

const proxyLoginHint = "the proxy requires a valid login: put user:password@ in HTTPS_PROXY or HTTP_PROXY"

// statusHint returns the hint for a response without a specific error code.
func (c *Client) statusHint(e *Error, resp *smithyhttp.ResponseError) string {
	switch {
	case e.Status < 300:
		if _, unparsable := errors.AsType[*xml.SyntaxError](e.Err); unparsable || errors.Is(e.Err, errNoETag) ||
			errors.Is(e.Err, errNotAListing) {
			return "the response may not be from the store: check any proxy in front of " + c.opts.Endpoint
		}
	case e.Status < 400 && bucketRegion(resp) != "":
		return c.regionHint(e, resp)
	case e.Status < 400:
		return "redirects are not followed: set QUEEN_S3_ENDPOINT to the address of the S3 API"
	case mentions(e, "must be made to api port"):
		return "this is the port of MinIO's console: set QUEEN_S3_ENDPOINT to its API port"
	case e.Status == http.StatusProxyAuthRequired:
		return proxyLoginHint
	case e.Status == http.StatusRequestEntityTooLarge, e.Code == "EntityTooLarge":
		return "the store or a proxy limits the size of request bodies: raise that limit to 64 MiB"
	case e.Status == http.StatusPreconditionFailed && e.Op == OpGet:
		return "the object was overwritten while being read: run the command again"
	case e.Status == http.StatusNotImplemented:
		if c.opts.SSE != "" && (e.Op == OpPut || e.Op == OpMultipartCreate) {
			return "enable server-side encryption in the store, or unset QUEEN_S3_SSE"
		}
	case e.Status >= 500, e.Status == http.StatusTooManyRequests:
		return "the store or a proxy is overloaded or failing; retrying"
	case e.Code == "" && e.Op != OpHead: // a HEAD response never has an error document
		return c.nonS3Hint(e)
	}
	return ""
}

// nonS3Hint returns the hint for a 4xx response without an S3 error document.
func (c *Client) nonS3Hint(e *Error) string {
	if e.Status == http.StatusBadRequest && strings.HasPrefix(c.opts.Endpoint, "http://") {
		return "not an S3 response: if " + c.opts.Endpoint + " expects TLS, use https://"
	}
	return "not an S3 response: a proxy or another service responded for " + c.opts.Endpoint +
		"; if the store is running, make the proxy pass on its responses unchanged, errors too"
}

// transportHint returns the hint for a request without a response.
func (c *Client) transportHint(e *Error) string {
	text := e.Err.Error()
	op, _ := errors.AsType[*net.OpError](e.Err)
	dns, _ := errors.AsType[*net.DNSError](e.Err)
	hostname, wrongHost := errors.AsType[x509.HostnameError](e.Err)

	switch hint := connectionHint(e.Err); {
	case hint != "":
		return hint
	case errors.Is(e.Err, errThrottled):
		return "retrying; no data is lost"
	case dns != nil:
		return "cannot resolve the endpoint " + c.opts.Endpoint + ": check its name and DNS" +
			c.virtualHostHint(dns.Name)
	case wrongHost:
		return "use a host name that the certificate is valid for" + c.virtualHostHint(hostname.Host)
	case errors.Is(e.Err, http.ErrSchemeMismatch):
		return fmt.Sprintf("the server at %s uses plain HTTP: use http:// or correct the port", c.opts.Endpoint)
	case errors.Is(e.Err, errAttemptTimeout):
		return "the store or the network to " + c.opts.Endpoint + " is too slow; retrying; no data is lost"
	case strings.Contains(text, "tls:") && strings.Contains(text, "protocol version"):
		return "TLS handshake failed: check that " + c.opts.Endpoint + " supports TLS 1.2 or newer"
	case op != nil && op.Op == "dial" && !errors.Is(op, syscall.EMFILE):
		return "check that " + c.opts.Endpoint + " can be reached from here"
	case e.Retryable:
		// There is no advice. Name the endpoint, because the error itself may not.
		e.endpoint = c.opts.Endpoint
	}
	return ""
}

// connectionHint returns the hint for a problem with the proxy or the CA, which can affect any service.
func connectionHint(err error) string {
	op, _ := errors.AsType[*net.OpError](err)
	tunnel, _ := errors.AsType[*tunnelError](err)
	switch {
	case tunnel != nil && tunnel.status == http.StatusProxyAuthRequired:
		return proxyLoginHint
	case tunnel != nil && tunnel.status == http.StatusForbidden:
		return "allow this host in the proxy, or add it to NO_PROXY"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "set AWS_CA_BUNDLE to a PEM file that includes the certificate's CA"
	case op != nil && op.Op == "proxyconnect":
		return "cannot connect to the proxy: correct HTTPS_PROXY or HTTP_PROXY, or bypass it with NO_PROXY"
	}
	return ""
}

const removeBucketAdvice = "remove the bucket's name from the endpoint, as in QUEEN_S3_ENDPOINT="

// virtualHostHint returns advice to append to a hint if the request had the bucket in its host name,
// and otherwise "". AWS supports such host names, but many other stores do not.
//
// Some providers display an endpoint that already contains the bucket's name. Path style makes the
// requests to such an endpoint succeed, but the store then takes the bucket in the path for a directory.
func (c *Client) virtualHostHint(host string) string {
	if c.opts.PathStyle || !strings.HasPrefix(host, c.opts.Bucket+".") {
		return ""
	}
	if endpoint, found := c.endpointWithoutBucket(); found {
		return "; " + removeBucketAdvice + endpoint +
			" (use path style instead only if the store itself is named like the bucket)"
	}
	if strings.Contains(host, ".amazonaws.com") {
		return ""
	}
	return "; if the store does not support buckets in host names, set QUEEN_S3_PATH_STYLE=true"
}

// listedAsKeyHint returns the hint for a listing that got NoSuchKey. The store has probably read the
// bucket's name in the path as the key of an object. But some stores also answer NoSuchKey for a prefix
// without objects, so a listing with a prefix is not enough evidence by itself.
func (c *Client) listedAsKeyHint(prefix string) string {
	advice := "set QUEEN_S3_ENDPOINT to the address of the store itself"
	endpoint, found := c.endpointWithoutBucket()
	if found {
		advice = removeBucketAdvice + endpoint
	} else if prefix != "" {
		return ""
	}
	return fmt.Sprintf("the endpoint already selects a bucket, so objects land in its directory %s/: %s; if a broker "+
		"has written a lake there, first stop it and move that directory's contents to the top of the bucket",
		c.opts.Bucket, advice)
}

// endpointWithoutBucket returns https://example.com for the bucket lake at https://lake.example.com.
// found is false if the endpoint's host does not begin with the bucket's name.
func (c *Client) endpointWithoutBucket() (endpoint string, found bool) {
	scheme, host, _ := strings.Cut(strings.ToLower(c.opts.Endpoint), "://")
	host, found = strings.CutPrefix(host, c.opts.Bucket+".")
	return scheme + "://" + host, found
}

func requestHost(resp *smithyhttp.ResponseError) string {
	if resp == nil || resp.Response == nil || resp.Response.Request == nil {
		return ""
	}
	return resp.Response.Request.URL.Host
}

// clockHint describes the clock skew.
func clockHint(offset time.Duration) string {
	const advice = "the allowed skew is about 15 minutes: set this machine's clock, with NTP for example"
	switch {
	case offset < 0:
		return fmt.Sprintf("this machine's clock is %v behind the store's; %s", -offset, advice)
	case offset > 0:
		return fmt.Sprintf("this machine's clock is %v ahead of the store's; %s", offset, advice)
	}
	return "this machine's clock and the store's are too far apart; " + advice
}

// clockSkew returns the request's signing time minus the response's Date, or 0 if either is
// missing.
func clockSkew(resp *smithyhttp.Response) time.Duration {
	if resp.Response == nil || resp.Request == nil {
		return 0
	}
	ours, err1 := time.Parse("20060102T150405Z", resp.Request.Header.Get("X-Amz-Date"))
	theirs, err2 := http.ParseTime(resp.Header.Get("Date"))
	if err1 != nil || err2 != nil {
		return 0
	}
	return ours.Sub(theirs).Round(time.Second)
}

// bucketRegion returns the region that the response names for the bucket, if any.
func bucketRegion(resp *smithyhttp.ResponseError) string {
	if resp == nil || resp.Response == nil {
		return ""
	}
	return sanitize(resp.Response.Header.Get("x-amz-bucket-region"), maxField)
}

func (c *Client) regionHint(e *Error, resp *smithyhttp.ResponseError) string {
	e.Cause = CauseRegion
	switch region := bucketRegion(resp); {
	case region == c.opts.Region:
		return "set QUEEN_S3_ENDPOINT to the endpoint of region " + region
	case region != "":
		return fmt.Sprintf("the bucket is in region %s, requests are signed for %s: set the region and its endpoint",
			region, c.opts.Region)
	}
	return fmt.Sprintf("the bucket is not in region %s or has a different endpoint: set the region and endpoint",
		c.opts.Region)
}

// requiredPermission returns the IAM permission that op needs.
func requiredPermission(op Op) string {
	switch op {
	case OpGet, OpHead:
		return "s3:GetObject"
	case OpList:
		return "s3:ListBucket"
	case OpDelete:
		return "s3:DeleteObject"
	case OpMultipartAbort:
		return "s3:AbortMultipartUpload"
	default:
		return "s3:PutObject"
	}
}
