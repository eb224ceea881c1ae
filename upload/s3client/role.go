package s3client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"queen/internal/base/secret"
)

const (
	roleSessionName = "queen" // appears in CloudTrail, and a trust policy may require it
	// roleDuration is the longest session that every role allows, even if another role assumes it.
	roleDuration = time.Hour
	stsTimeout   = 10 * time.Second
)

// assumedRole provides the temporary credentials of Options.RoleARN, and refreshes them before they expire.
type assumedRole struct {
	arn        string
	externalID Secret
	cache      *aws.CredentialsCache
}

// assumeRole returns a provider that signs its requests to STS with the credentials of base. The SDK
// takes the endpoint of STS from base: that is AWS_ENDPOINT_URL_STS, or else the endpoint of the region.
func (o *Options) assumeRole(base aws.Config, transport *http.Transport) *assumedRole {
	transport = transport.Clone()
	transport.DisableKeepAlives = true // there is one request an hour
	client := sts.NewFromConfig(base, func(s *sts.Options) {
		s.Retryer = aws.NopRetryer{} // SDK retries would multiply with ours
		s.HTTPClient = &http.Client{
			Transport:     transport,
			Timeout:       stsTimeout,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		}
		s.Credentials = aws.CredentialsProviderFunc(func(ctx context.Context) (aws.Credentials, error) {
			creds, err := retrieveTrimmed(ctx, base.Credentials)
			if err != nil {
				return creds, &credentialsError{err: err}
			}
			return creds, nil
		})
	})

	provider := stscreds.NewAssumeRoleProvider(client, o.RoleARN, func(r *stscreds.AssumeRoleOptions) {
		r.RoleSessionName = roleSessionName
		r.Duration = roleDuration
		r.ExternalID = optional(o.ExternalID.Reveal())
	})
	cache := aws.NewCredentialsCache(provider, func(c *aws.CredentialsCacheOptions) { c.ExpiryWindow = expiryWindow })
	return &assumedRole{arn: o.RoleARN, externalID: o.ExternalID, cache: cache}
}

// Retrieve implements aws.CredentialsProvider. Its error is a *roleError, unless there are no
// credentials with which to call STS.
func (r *assumedRole) Retrieve(ctx context.Context) (aws.Credentials, error) {
	creds, err := r.cache.Retrieve(ctx)
	if err == nil {
		return creds, nil
	}
	if base, ok := errors.AsType[*credentialsError](err); ok {
		return creds, base.err
	}
	answer, advice := describeSTSError(err)
	if r.externalID.Set() {
		answer = strings.ReplaceAll(answer, r.externalID.Reveal(), secret.Mask)
	}
	return creds, &roleError{arn: r.arn, answer: sanitize(answer, maxMessage), advice: advice, err: err}
}

// roleError means that STS has not issued credentials for a role.
type roleError struct {
	arn    string
	answer string // the response of STS, or why there was none; without secrets
	advice string
	err    error
}

func (e *roleError) Error() string {
	return fmt.Sprintf("cannot assume role %s: STS: %s", e.arn, e.answer)
}

func (e *roleError) Unwrap() error { return e.err }

// describeSTSError returns what happened to a request to STS, and advice for the operator.
func describeSTSError(err error) (answer, advice string) {
	const checkEndpoint = "check that STS can be reached from here, or set AWS_ENDPOINT_URL_STS to its URL"
	if send, ok := errors.AsType[*url.Error](err); ok {
		return "no response: " + send.Error(), checkEndpoint
	}
	resp, ok := errors.AsType[*smithyhttp.ResponseError](err)
	if !ok || resp.HTTPStatusCode() == 0 {
		return strings.TrimPrefix(err.Error(), "failed to refresh cached credentials, "), checkEndpoint
	}

	status := resp.HTTPStatusCode()
	api, ok := errors.AsType[smithy.APIError](err)
	if !ok || api.ErrorCode() == "UnknownError" {
		return fmt.Sprintf("%d %s, which is not a response of STS", status, http.StatusText(status)), checkEndpoint
	}

	// After its first line, the message about a wrong signature quotes the request with the session token.
	message, _, _ := strings.Cut(api.ErrorMessage(), "\n")
	answer = fmt.Sprintf("%d %s: %s", status, api.ErrorCode(), strings.TrimRight(message, "."))
	switch code := api.ErrorCode(); {
	case code == "InvalidClientTokenId", code == "SignatureDoesNotMatch", code == "ExpiredToken",
		strings.Contains(message, "request signature"): // MinIO reports that as AccessDenied
		return answer, "STS rejects the credentials that assume the role: check them, and this machine's clock"
	case code == "AccessDenied":
		return answer, "check QUEEN_S3_ROLE_ARN and QUEEN_S3_EXTERNAL_ID; the role's trust policy must allow the " +
			"caller, and the caller needs sts:AssumeRole on the role"
	case code == "RegionDisabledException":
		return answer, "activate STS in this region, or set AWS_REGION to a region in which it is active"
	case code == "Throttling", status >= 500:
		return answer, "STS is overloaded or failing; retrying"
	}
	return answer, "see `queen docs operations assume-a-role`"
}
