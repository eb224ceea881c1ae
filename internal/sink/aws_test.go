package sink

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"queen/internal/testutil/fakes3"
)

const testRole = "arn:aws:iam::123456789012:role/writer"

// awsCases returns the cases of TestEverySetting for the features of AWS.
func awsCases() map[string][]settingCase {
	const owner = "123456789012"
	// assumes returns an observer that reports whether the sink assumes a role with this external ID.
	assumes := func(externalID string) observer {
		return func(r *settingsFixture) string {
			fakes3.IsolateCredentials(r.t)
			r.t.Setenv("AWS_ENDPOINT_URL_STS", "http://sts.test")
			r.s3.SetRole(fakes3.Role{ARN: testRole, ExternalID: externalID, Caller: "key"})
			defer r.run().killAndWait()
			elapse(time.Second)
			return fmt.Sprint(r.s3.Sessions() > 0)
		}
	}
	role := []string{"QUEEN_S3_ROLE_ARN=" + testRole}
	return map[string][]settingCase{
		"QUEEN_S3_ROLE_ARN":    {{nil, "", "false", assumes("")}, {nil, testRole, "true", assumes("")}},
		"QUEEN_S3_EXTERNAL_ID": {{role, "", "false", assumes("id")}, {role, "id", "true", assumes("id")}},
		"QUEEN_S3_EXPECTED_BUCKET_OWNER": {{nil, "", "", header("X-Amz-Expected-Bucket-Owner")},
			{nil, owner, owner, header("X-Amz-Expected-Bucket-Owner")}},
		"QUEEN_S3_STORAGE_CLASS": {{nil, "", "", header("X-Amz-Storage-Class")},
			{nil, "standard_ia", "STANDARD_IA", header("X-Amz-Storage-Class")}},
		"QUEEN_S3_ACL": {{nil, "", "", header("X-Amz-Acl")}, {nil, "private", "private", header("X-Amz-Acl")}},
	}
}

func TestEveryObjectGetsTheACLAndOnlyDataTheStorageClass(t *testing.T) {
	withFixture(t, func(w *fixture) {
		r := &settingsFixture{w, w.environment("QUEEN_S3_STORAGE_CLASS=GLACIER_IR", "QUEEN_S3_ACL=private",
			"QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012", "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true",
			"QUEEN_S3_HOUR_MARKERS=true", "QUEEN_S3_CHECKPOINT_EVERY=1")}
		w.broker.push("orders", "p", 1)
		l := r.first()
		elapse(70 * time.Minute)
		l.stop()
		var written string
		for _, q := range w.s3.Requests() {
			var class, acl string
			if q.Op == "put" || q.Op == "multipart_create" {
				acl = "private"
				written += q.Key + " "
				if strings.HasSuffix(q.Key, ".parquet") || strings.Contains(q.Key, "/_queen/probe") {
					class = "GLACIER_IR"
				}
			}
			if q.Header.Get("X-Amz-Storage-Class") != class || q.Header.Get("X-Amz-Acl") != acl ||
				q.Header.Get("X-Amz-Expected-Bucket-Owner") != "123456789012" {
				t.Errorf("%s %s has %v", q.Op, q.Key, q.Header)
			}
		}
		for _, kind := range []string{".parquet", "/windows/", "/checkpoint/", ".metadata.json", "/hours/"} {
			if !strings.Contains(written, kind) {
				t.Errorf("no %s in %s", kind, written)
			}
		}
	})
}
