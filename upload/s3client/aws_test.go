package s3client

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
)

func TestErrorNamesTheAWSSettingThatCausedIt(t *testing.T) {
	acl := func(o *Options) { o.ACL = "private" }
	class := func(o *Options) { o.StorageClass = "COLD" }
	owner := func(o *Options) { o.ExpectedOwner = "123456789012" }

	for _, c := range []struct {
		change              func(*Options)
		status              int
		code, message, want string
	}{
		{acl, 400, "AccessControlListNotSupported", "The bucket does not allow ACLs", "disabled"},
		{acl, 501, "NotImplemented", "Header 'x-amz-acl' not implemented", "unset QUEEN_S3_ACL"},
		{acl, 403, "AccessDenied", "Access Denied", "s3:PutObjectAcl"},
		{class, 400, "InvalidStorageClass", "", "no storage class COLD: correct or unset QUEEN_S3_STORAGE_CLASS"},
		{class, 400, "InvalidArgument", "", "check that the store has the storage class COLD"},
		{class, 403, "InvalidObjectState", "", "archive class"},
		{owner, 403, "AccessDenied", "Access Denied", "account 123456789012 of QUEEN_S3_EXPECTED_BUCKET_OWNER"},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, c.change)
			b.s3.Script(fakes3.Rule{Status: c.status, Code: c.code, Body: c.message})

			_, createErr := b.CreateMultipart(t.Context(), "k", "text/plain")
			for _, err := range []error{createErr, b.Put(t.Context(), "k", "text/plain", nil)} {
				if !strings.Contains(fmt.Sprint(err), c.want) {
					t.Errorf("want %q, got %v", c.want, err)
				}
			}
		})
	}
}

func TestMultipartUploadHasTheAWSHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
			o.StorageClass, o.ACL, o.ExpectedOwner = "STANDARD_IA", "private", "123456789012"
		})
		upload := b.StartUpload(t.Context(), UploadOptions{Key: "k", PartSize: MinPart, Buffers: 2})
		if _, err := upload.Finish(); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, r := range b.s3.Requests() {
			h := r.Header.Get
			got = append(got, h("X-Amz-Storage-Class")+" "+h("X-Amz-Acl")+" "+h("X-Amz-Expected-Bucket-Owner"))
		}
		if want := "STANDARD_IA private 123456789012,  123456789012,  123456789012"; strings.Join(got, ",") != want {
			t.Errorf("the start, the part and the completion have %q", got)
		}
	})
}
