package s3client

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// hint returns advice for the operator, which is printed after the store's message (contract B8).
func (c *Client) hint(e *Error, resp *smithyhttp.ResponseError) string {
	if e.Status == 0 {
		return c.transportHint(e)
	}
	switch e.Code {
	case "RequestTimeTooSkewed":
		return clockHint(e.skew)
	case "InvalidAccessKeyId", "UnknownAccessKey", "XAdminUserNotFound":
		return "unknown access key: correct it or create it in the store"
	case "ExpiredToken", "TokenRefreshRequired", "InvalidToken":
		return "the credentials have expired or the session token is invalid: provide new credentials"
	case "SignatureDoesNotMatch":
		return "the secret key is wrong, the region does not match the bucket, or a proxy modifies requests"
	case "NoSuchBucket":
		return fmt.Sprintf("there is no bucket %q at %s: create it or correct its name", c.opts.Bucket, c.opts.Endpoint)
	case "KeyTooLongError", "XMinioInvalidObjectName":
		return "the key is too long or not allowed in this store: use a shorter prefix or queue name"
	case "ObjectParentIsFile", "XMinioParentIsObject":
		return "a parent directory of this key is an object that queen did not write: use another prefix"
	case "XMinioStorageFull", "QuotaExceeded", "XMinioAdminBucketQuotaExceeded", "InsufficientStorage":
		return "the store is full: free up space or raise the quota; no data is lost"
	case "PermanentRedirect", "AuthorizationHeaderMalformed", "IllegalLocationConstraintException", "TemporaryRedirect":
		return c.regionHint(resp)
	case "NoSuchUpload":
		return "the multipart upload was aborted externally, for example by a lifecycle rule; restarting it"
	case "SlowDown", "QpsLimitExceeded":
		return "throttled by the store; retrying at a lower rate"
	}
	return c.statusHint(e, resp)
}

// statusHint returns the hint for a response without a specific error code.
func (c *Client) statusHint(e *Error, resp *smithyhttp.ResponseError) string {
	switch {
	case strings.HasPrefix(e.Code, "KMS"):
		return "the key in QUEEN_S3_SSE_KMS_KEY_ID does not exist, is disabled, or is not in the bucket's region"
	case e.Status < 300:
		return "the response may not be from the store: check any proxy in front of " + c.opts.Endpoint
	case e.Status == http.StatusMovedPermanently, e.Status == http.StatusTemporaryRedirect:
		return c.regionHint(resp)
	case e.Status == http.StatusForbidden && strings.Contains(strings.ToLower(e.Message), "kms"):
		return "the key must allow kms:GenerateDataKey and, for multipart uploads, kms:Decrypt"
	case e.Status == http.StatusForbidden && e.Code == "" && e.Op != OpHead:
		return "no reason given: the access key may lack " + requiredPermission(e.Op) +
			", or a proxy in front of " + c.opts.Endpoint + " rejected the request"
	case e.Status == http.StatusForbidden:
		return "the access key needs " + requiredPermission(e.Op) +
			" on this bucket and prefix; also check the secret key and the clock"
	case e.Status == http.StatusNotFound:
		return fmt.Sprintf("check that bucket %q exists at %s and that QUEEN_S3_PATH_STYLE is correct",
			c.opts.Bucket, c.opts.Endpoint)
	case e.Status == http.StatusPreconditionFailed && e.Op == OpGet:
		return "the object was overwritten while being read: run the command again"
	case e.Status == http.StatusNotImplemented:
		return "not supported by the store: unset QUEEN_S3_SSE if it is set, or use another store"
	case e.Status >= 500, e.Status == http.StatusTooManyRequests:
		return "the store or a proxy is overloaded or failing; retrying"
	case e.Status == http.StatusConflict && e.Retryable:
		return "conflict with a concurrent request for the same key; retrying"
	case e.Retryable:
		return "the request was corrupted or stalled in transit; retrying"
	case e.Code == "" && e.Op != OpHead:
		return "not an S3 response: check the scheme and the port of " + c.opts.Endpoint
	}
	return "the store rejected the request: check its supported features and the bucket's settings"
}

func (c *Client) transportHint(e *Error) string {
	var dns *net.DNSError
	text := e.Err.Error()
	switch {
	case errors.As(e.Err, new(*credentialsError)):
		return "set QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY, or give this process AWS credentials: " +
			"see docs/operate.md"
	case errors.Is(e.Err, errThrottled):
		return "retrying; no data is lost"
	case errors.As(e.Err, &dns):
		return fmt.Sprintf("cannot resolve the endpoint %s: check the endpoint, path style and DNS",
			c.opts.Endpoint)
	case strings.Contains(text, "HTTP response to HTTPS client"):
		return fmt.Sprintf("the server at %s uses plain HTTP: use http:// or correct the port", c.opts.Endpoint)
	case errors.Is(e.Err, errAttemptTimeout):
		return "the store or the network to " + c.opts.Endpoint + " is too slow; retrying; no data is lost"
	case strings.Contains(text, "tls:") && !strings.Contains(text, "certificate"):
		return "TLS handshake failed: check that " + c.opts.Endpoint + " supports TLS 1.2 or newer"
	case strings.Contains(text, "x509:"), strings.Contains(text, "tls:"):
		return "certificate verification failed: check the endpoint, or set SSL_CERT_FILE to a CA bundle"
	case !e.Retryable:
		return "invalid request settings: check the endpoint, region and bucket name"
	}
	return "check that " + c.opts.Endpoint + " can be reached from here"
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

func (c *Client) regionHint(resp *smithyhttp.ResponseError) string {
	if resp != nil && resp.Response != nil {
		if r := sanitize(resp.Response.Header.Get("x-amz-bucket-region"), maxField); r != "" {
			return fmt.Sprintf("the bucket is in region %s, requests are signed for %s: "+
				"set the region and its endpoint", r, c.opts.Region)
		}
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
	case OpMultipartAbort:
		return "s3:AbortMultipartUpload"
	default:
		return "s3:PutObject"
	}
}
