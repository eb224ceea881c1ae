package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"queen/internal/base/secret"
)

// awsSettings returns the settings for features of AWS. They are not for tenants: a tenant must never
// make this process assume a role.
func awsSettings() []Setting {
	return []Setting{
		{
			Env: "QUEEN_S3_ROLE_ARN", Scope: PerSink, NotForTenants: true,
			Purpose: "the IAM role to assume for the bucket and for Glue, such as " +
				"arn:aws:iam::123456789012:role/lake; the keys above, or else the AWS credentials of this process, " +
				"then sign only the requests to STS",
			parse: parseRoleARN,
		},
		{
			Env: "QUEEN_S3_EXTERNAL_ID", Scope: PerSink, NotForTenants: true, FromFile: true,
			Purpose: "the external ID that the trust policy of QUEEN_S3_ROLE_ARN requires; it is never logged " +
				"or returned",
			parse: parseExternalID,
		},
		{
			Env: "QUEEN_S3_EXPECTED_BUCKET_OWNER", Scope: PerSink, NotForTenants: true, Shared: true,
			Purpose: "the ID of the AWS account that must own the bucket, such as 123456789012; AWS rejects every " +
				"request if another account owns it, but other stores may ignore this setting",
			parse:     parseBucketOwner,
			effective: func(c *Config) any { return &c.Sink.ExpectedOwner },
		},
		{
			Env: "QUEEN_S3_STORAGE_CLASS", Scope: PerSink, NotForTenants: true, Shared: true,
			DefaultDoc: "the store's default",
			Purpose: "the storage class of data objects, such as STANDARD_IA, INTELLIGENT_TIERING or GLACIER_IR; " +
				"manifests and other metadata keep the store's default. Archive classes are refused",
			parse:     parseStorageClass,
			effective: func(c *Config) any { return &c.Sink.StorageClass },
		},
		{
			Env: "QUEEN_S3_ACL", Scope: PerSink, NotForTenants: true, Shared: true,
			Kind: Choice, Noun: "canned ACL that keeps the lake private",
			Options: []Option{
				{Value: "bucket-owner-full-control", Description: "the bucket's owner gets full control too"},
				{Value: "bucket-owner-read", Description: "the bucket's owner may read"},
				{Value: "private", Description: "only the writer's account has access"},
			},
			Purpose: "the canned ACL of every object; unset sends no header",
			field:   func(c *Config) any { return &c.Sink.ACL },
		},
	}
}

var (
	// The ARN of a role in Ceph or MinIO may have a region, and a name or nothing in place of the account.
	roleARN      = regexp.MustCompile(`^arn:[\w-]+:iam:[\w-]*:\w*:role/[!-~]+$`)
	externalID   = regexp.MustCompile(`^[\w+=,.@:/-]{2,}$`)
	accountID    = regexp.MustCompile(`^\d{12}$`)
	storageClass = regexp.MustCompile(`^[\w.-]{1,64}$`)
)

const maxExternalID = 1224 // the limit of STS

func parseRoleARN(s *Setting, c *Config, _ environment, v string) error {
	if !roleARN.MatchString(v) {
		return fmt.Errorf("%s=%s is not the ARN of a role. %s", s.Env, oneLine(v), s.explain())
	}
	c.Sink.RoleARN = v
	return nil
}

func parseExternalID(s *Setting, c *Config, env environment, v string) error {
	switch {
	case env["QUEEN_S3_ROLE_ARN"] == "":
		return fmt.Errorf("%s is set but QUEEN_S3_ROLE_ARN is not: the external ID would be ignored", s.Env)
	case !externalID.MatchString(v) || len(v) > maxExternalID:
		return fmt.Errorf("%s is not an external ID: it must have 2 to %d letters, digits and characters of "+
			"_+=,.@:/-", s.Env, maxExternalID)
	}
	c.Sink.ExternalID = secret.String(v)
	return nil
}

func parseBucketOwner(s *Setting, c *Config, _ environment, v string) error {
	if !accountID.MatchString(v) {
		return fmt.Errorf("%s=%s is not the ID of an AWS account: use its 12 digits, with any leading zeros",
			s.Env, oneLine(v))
	}
	c.Sink.ExpectedOwner = v
	return nil
}

// parseStorageClass refuses the classes whose objects must be restored before they can be read. Other
// stores have names of their own, and Ceph lets its operator define them. So an unknown name is accepted
// as it is written, unless it looks like an archive class, such as Alibaba's ColdArchive.
func parseStorageClass(s *Setting, c *Config, _ environment, v string) error {
	readable := []string{
		"STANDARD", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "REDUCED_REDUNDANCY",
	}
	switch upper := strings.ToUpper(v); {
	case slices.Contains(readable, upper):
		v = upper
	case !storageClass.MatchString(v):
		return fmt.Errorf("%s=%s is not the name of a storage class. %s", s.Env, oneLine(v), s.explain())
	case strings.Contains(upper, "GLACIER"), strings.Contains(upper, "ARCHIVE"):
		return fmt.Errorf("%s=%s is an archive class, but queries, audits and the sink itself must be able to read "+
			"an object at once: use a class such as STANDARD_IA or GLACIER_IR", s.Env, v)
	}

	c.Sink.StorageClass = v
	return nil
}
