package config

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
)

const testRole = "arn:aws:iam::123456789012:role/data/lake"

func TestInvalidAWSSettingsAreRefused(t *testing.T) {
	const role = "QUEEN_S3_ROLE_ARN=" + testRole + " "
	for settings, want := range map[string]string{
		"QUEEN_S3_STORAGE_CLASS=GLACIER":         "GLACIER is an archive class",
		"QUEEN_S3_STORAGE_CLASS=deep_archive":    "is an archive class",
		"QUEEN_S3_STORAGE_CLASS=DeepColdArchive": "is an archive class",
		"QUEEN_S3_STORAGE_CLASS=a,b":             "is not the name of a storage class",
		"QUEEN_S3_ACL=public-read":               "keeps the lake private: use bucket-owner-full-control",
		"QUEEN_S3_ACL=authenticated-read":        "keeps the lake private",

		"QUEEN_S3_EXPECTED_BUCKET_OWNER=12345678901":           "use its 12 digits",
		"QUEEN_S3_ROLE_ARN=arn:aws:iam::123456789012:user/bob": "is not the ARN of a role",
		"QUEEN_S3_ROLE_ARN=lake QUEEN_S3_EXTERNAL_ID=hunter2":  "is not the ARN of a role",
		"QUEEN_S3_EXTERNAL_ID=hunter2":                         "QUEEN_S3_ROLE_ARN is not",
		role + "QUEEN_S3_EXTERNAL_ID=hunter2!":                 "is not an external ID",
	} {
		_, err := FromEnv(sinkEnv(strings.Fields(settings)...))
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "hunter2") ||
			strings.Contains(text, "\n") {
			t.Errorf("%s: got %v, want only %q", settings, err, want)
		}
	}
}

func TestTenantNeitherSetsNorInheritsAWSSettings(t *testing.T) {
	node, err := FromEnv(sinkEnv("QUEEN_S3_ROLE_ARN="+testRole, "QUEEN_S3_EXTERNAL_ID=id", "QUEEN_S3_ACL=private",
		"QUEEN_S3_EXPECTED_BUCKET_OWNER=123456789012", "QUEEN_S3_STORAGE_CLASS=STANDARD_IA"))
	if err != nil {
		t.Fatal(err)
	}
	want, _ := defaults().Sink.ForTenant(otherTenant, []byte(`{`+tenantFields+`}`), "hidden")
	want.Threads = node.Sink.Threads
	got, err := node.Sink.ForTenant(otherTenant, []byte(`{`+tenantFields+`}`), "hidden")
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
	for _, field := range []string{"roleArn", "externalId", "expectedBucketOwner", "storageClass", "acl"} {
		_, err := node.Sink.ForTenant(otherTenant, fmt.Appendf(nil, `{%s,%q:"x"}`, tenantFields, field), "hidden")
		if !strings.Contains(fmt.Sprint(err), field+" is not available to tenants") {
			t.Errorf("%s: %v", field, err)
		}
	}
}

func TestKeyFromAPipeIsNotReadAgain(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	fmt.Fprint(w, "piped")
	w.Close()

	c, err := FromEnv(sinkEnv("QUEEN_S3_SECRET_KEY=", fmt.Sprint("QUEEN_S3_SECRET_KEY_FILE=/dev/fd/", r.Fd())))
	if err != nil {
		t.Fatal(err)
	}
	if _, key, _, err := c.Sink.ReadKeys(); err != nil || key != "piped" {
		t.Errorf("got %q, %v", key.Reveal(), err)
	}
}
