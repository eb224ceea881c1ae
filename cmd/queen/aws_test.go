package main

import (
	"slices"
	"strings"
	"testing"

	"queen/internal/testutil/fakes3"
)

// The bucket accepts only the role, so a command that ignored the role would fail.
func TestCommandsAssumeTheRoleAndExpectTheOwner(t *testing.T) {
	t.Parallel()
	const role = "arn:aws:iam::123456789012:role/writer"
	store, bucket := startBucket(t)
	store.SetRole(fakes3.Role{ARN: role, ExternalID: "hunter3", Caller: "key"})
	i := slices.IndexFunc(bucket, func(v string) bool { return strings.HasPrefix(v, "QUEEN_S3_ENDPOINT=") })
	sh := shell{t: t, env: bucket}.with(strings.Replace(bucket[i], "QUEEN_S3_ENDPOINT", "AWS_ENDPOINT_URL_STS", 1),
		"QUEEN_S3_ROLE_ARN="+role, "QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012", "QUEEN_RAFT_DIR="+t.TempDir())
	sh.with("QUEEN_S3_EXTERNAL_ID=wrong").expect(exitFailed, "check",
		"FAILED bucket cannot assume role "+role+": STS: 403 AccessDenied", "QUEEN_S3_EXTERNAL_ID")
	sh = sh.with("QUEEN_S3_EXTERNAL_ID_FILE=" + writeFile(t, "hunter3\n"))
	sh.expect(exitOK, "check", "ok bucket")
	sh.expect(exitOK, "lake ls")
	for _, r := range store.Requests() {
		if r.Header.Get("X-Amz-Expected-Bucket-Owner") != "123456789012" {
			t.Errorf("%s %s has no expected owner", r.Op, r.Key)
		}
	}
}
