package bench

import (
	"strings"
	"testing"
)

// The brokers with a simulated bucket get only Settings, and the results show Settings.
func TestAWSSettingsApplyOnlyToTheUsersBucket(t *testing.T) {
	aws := Settings{
		"QUEEN_S3_ROLE_ARN":              "arn:aws:iam::123456789012:role/writer",
		"QUEEN_S3_EXTERNAL_ID":           "hunter2",
		"QUEEN_S3_EXPECTED_BUCKET_OWNER": "123456789012",
		"QUEEN_S3_STORAGE_CLASS":         "STANDARD_IA",
		"QUEEN_S3_ACL":                   "private",
	}
	setup, err := ReadSetup(aws.With(StoreSettings("http://s3.test")).List(), "scratch")
	if err != nil {
		t.Fatal(err)
	}
	for name, value := range aws {
		if setup.Bucket[name] != value || setup.Settings[name] != "" {
			t.Errorf("%s is %q for the bucket, and the other settings are %s",
				name, setup.Bucket[name], strings.Join(setup.Settings.List(), " "))
		}
	}
}
