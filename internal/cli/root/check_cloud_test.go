package root_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"queen/internal/cli"
	"queen/internal/roster"
	"queen/internal/testutil/clitest"
	"queen/internal/testutil/fakes3"
	"queen/internal/testutil/rounds"
)

// The fakes in this file answer as the clouds' documentation and their users' reports say.

// startCheck returns a bucket, and a shell with the settings for that bucket and an empty data directory.
func startCheck(t *testing.T) (*fakes3.Server, clitest.Shell) {
	t.Helper()
	rounds.Slow(t)
	t.Parallel()
	store, env := clitest.StartBucket(t)
	return store, clitest.Shell{T: t, Env: env}.With("QUEEN_RAFT_DIR="+t.TempDir(), "QUEEN_S3_FORMAT=parquet")
}

func TestCheckFailsIfAFeatureNeedsAnOverwriteThatIsDenied(t *testing.T) {
	store, sh := startCheck(t)
	const details = "sink@p.iam.gserviceaccount.com does not have storage.objects.delete access"
	store.Script(fakes3.Rule{
		Op: "put", Key: "probe", Skip: 1, Status: 403,
		Body: "<Error><Code>AccessDenied</Code><Message>Access denied.</Message><Details>" + details +
			"</Details></Error>",
	})
	for _, setting := range []string{"QUEEN_S3_ICEBERG=true", "QUEEN_S3_WAIT_FOR_ROSTER=true"} {
		sh.With(setting).Expect(cli.ExitFailed, "check",
			"ok bucket", "FAILED overwrite "+setting, details, "roles/storage.objectUser")
	}
	sh.Expect(cli.ExitOK, "check", "ok bucket")

	sh = sh.With("QUEEN_S3_ICEBERG=true")
	store.ClearRules()
	sh.Expect(cli.ExitOK, "check", "ok overwrite", "ok Iceberg")
	store.Script(fakes3.Rule{Op: "put", Skip: 1, Status: 429, Code: "SlowDown"})
	sh.Expect(cli.ExitOK, "check", "warning overwrite")
}

func TestCheckFailsIfIcebergCannotTellWhatIsMissing(t *testing.T) {
	store, sh := startCheck(t)
	for _, rule := range []fakes3.Rule{{Op: "list"}, {Op: "get", Key: "probe-missing"}} {
		rule.Status = 403
		rule.Code = "AccessDenied"
		store.ClearRules()
		store.Script(rule)
		sh.Expect(cli.ExitOK, "check", "ok bucket")
		sh.With("QUEEN_S3_ICEBERG=true").Expect(cli.ExitFailed, "check", "FAILED Iceberg", "s3:ListBucket")
	}
}

func TestCheckNamesThePermissionThatRevealsAMissingRoster(t *testing.T) {
	store, sh := startCheck(t)
	store.Script(fakes3.Rule{Op: "get", Key: roster.Key("queen", "default"), Status: 403, Code: "AccessDenied"})
	sh.With("QUEEN_S3_WAIT_FOR_ROSTER=true").Expect(cli.ExitFailed, "check",
		"FAILED roster", "s3:ListBucket without a condition")
}

func TestCheckNamesKMSIfAnEncryptedUploadIsDenied(t *testing.T) {
	store, sh := startCheck(t)
	store.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})
	sh.With("QUEEN_S3_SSE=aws:kms").Expect(cli.ExitFailed, "check", "s3:PutObject", "kms:GenerateDataKey")
}

func TestCheckFailsIfTheRosterCannotBeDecrypted(t *testing.T) {
	store, sh := startCheck(t)
	store.Script(fakes3.Rule{Op: "list", Status: 403, Code: "AccessDenied"}, fakes3.Rule{
		Op: "get", Key: roster.Key("queen", "default"),
		Status: 403, Code: "AccessDenied", Body: "not authorized to perform: kms:Decrypt",
	})
	sh.Expect(cli.ExitFailed, "check", "FAILED lake", "allow kms:Decrypt")
}

func TestCheckAsksGlueForOneTable(t *testing.T) {
	const notFound, denied = "EntityNotFoundException", "AccessDeniedException"
	for _, c := range []struct {
		code, message string
		exit          int
		want          string
	}{
		{code: notFound, message: "Entity Not Found", exit: cli.ExitOK, want: "ok Glue"},
		{code: notFound, message: "Database db not found.", exit: cli.ExitFailed, want: "create it"},
		{code: denied, message: "User is not authorized", exit: cli.ExitFailed, want: "allow glue:GetTable"},
		{
			code: denied, message: "Insufficient Lake Formation permission(s) on queen_check",
			exit: cli.ExitFailed, want: "in Lake Formation, grant CREATE_TABLE",
		},
	} {
		t.Run(c.want, func(t *testing.T) {
			_, sh := startCheck(t)
			var requests atomic.Int32
			glue := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				requests.Add(1)
				if action := r.Header.Get("X-Amz-Target"); action != "AWSGlue.GetTable" {
					t.Errorf("got %s", action)
				}
				w.WriteHeader(http.StatusBadRequest)
				fmt.Fprintf(w, `{"__type":%q,"Message":%q}`, c.code, c.message)
			}))
			defer glue.Close()

			sh = sh.With("QUEEN_S3_GLUE_DATABASE=db", "QUEEN_S3_GLUE_ENDPOINT="+glue.URL)
			sh.Expect(cli.ExitConfig, "check", "skipped Glue") // Glue needs Iceberg
			sh.With("QUEEN_S3_ICEBERG=true").Expect(c.exit, "check", c.want)
			if n := requests.Load(); n != 1 {
				t.Errorf("%d requests", n)
			}
		})
	}
}

func TestCheckNamesACacheThatTurnsHeadIntoGet(t *testing.T) {
	store, sh := startCheck(t)
	head := fakes3.Rule{Op: "head", Status: 403}
	store.Script(head)
	sh.Expect(cli.ExitFailed, "check", "FAILED bucket", "turns HEAD into GET")

	// Without s3:ListBucket, the GET of a missing key is denied too.
	store.Script(fakes3.Rule{Op: "get", Times: 1, Status: 403, Code: "AccessDenied"})
	sh.Expect(cli.ExitFailed, "check", "FAILED bucket", "turns HEAD into GET")

	store.ClearRules()
	sh.Expect(cli.ExitOK, "check", "ok bucket")
}

func TestCheckBlamesPermissionsOnlyForADenial(t *testing.T) {
	store, sh := startCheck(t)
	for setting, rule := range map[string]fakes3.Rule{
		"QUEEN_S3_ICEBERG=true":              {Op: "put", Skip: 1},
		"QUEEN_S3_STORAGE_CLASS=STANDARD_IA": {Op: "put", Skip: 1},
		"QUEEN_S3_WAIT_FOR_ROSTER=true":      {Op: "list"},
	} {
		rule.Status = 503
		rule.Code = "ServiceUnavailable"
		store.ClearRules()
		store.Script(rule)
		stdout, _ := sh.With(setting).Run(cli.ExitFailed, "", "check")
		if !strings.Contains(stdout, "503") || regexp.MustCompile(`allow|policy|s3:\w`).MatchString(stdout) {
			t.Errorf("%s:\n%s", setting, stdout)
		}
	}
}
