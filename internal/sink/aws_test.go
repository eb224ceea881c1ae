package sink

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"queen/internal/config"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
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
	rounds.Slow(t)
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

func TestRotatedKeyFilesNeedNoRestart(t *testing.T) {
	withFixture(t, func(w *fixture) {
		dir := w.t.TempDir()
		write := func(name, text string) (variable string) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o600); err != nil {
				w.t.Fatal(err)
			}
			return "QUEEN_S3_" + name + "_FILE=" + filepath.Join(dir, name)
		}

		c, err := config.FromEnv([]string{
			"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_QUEUES=orders", "QUEEN_S3_ENDPOINT=" + w.s3.Endpoint(),
			"QUEEN_S3_REGION=us-east-1", "QUEEN_S3_BUCKET=lake", "QUEEN_S3_PATH_STYLE=true", "QUEEN_S3_START=earliest",
			"QUEEN_S3_MAX_WINDOW_MS=10000", "QUEEN_S3_FORMAT=parquet", "QUEEN_S3_ICEBERG=true",
			write("ACCESS_KEY", "old"), write("SECRET_KEY", "old"), write("SESSION_TOKEN", "old"),
		})
		if err != nil {
			w.t.Fatal(err)
		}

		w.s3.SetCredentials(fakes3.Credentials{Access: "old", Secret: "old", Token: "old"})
		l := (&settingsFixture{w, c.Sink}).run()
		defer l.stop()
		write("ACCESS_KEY", "new")
		l.mirror(1)

		w.s3.SetCredentials(fakes3.Credentials{Access: "new", Secret: "hunter2", Token: "hunter3"})
		w.broker.push("orders", "p", 1)
		for _, step := range []struct{ file, text, want string }{
			{file: "SESSION_TOKEN", text: "hunter3", want: "the secret key is wrong"},
			{file: "SECRET_KEY", text: "", want: "QUEEN_S3_SECRET_KEY_FILE: the file is empty"},
			{file: "SECRET_KEY", text: "hunter\n2", want: "control character"},
			{file: "SECRET_KEY", text: "hunter", want: "the secret key is wrong"},
		} {
			write(step.file, step.text)
			elapse(time.Minute)
			got := fmt.Sprintf("%+v", l.report().Bucket)
			if !strings.Contains(got, step.want) || strings.Contains(got, "hunter") {
				w.t.Errorf("%+v: %s", step, got)
			}
		}

		write("SECRET_KEY", "hunter2")
		w.waitFor(10*time.Second, "window 2", func() bool { return l.k("orders") == 2 })
		l.waitForTable(2)
	})
}
