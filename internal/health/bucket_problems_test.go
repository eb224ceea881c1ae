package health

import (
	"strings"
	"testing"

	"queen/internal/sink/status"
	"queen/stages/record"
	"queen/upload/s3client"
)

func TestMissingCredentialsAreNotBlamedOnTheBucket(t *testing.T) {
	p := diagnose(record.DefaultTenant, &s3client.Error{Cause: s3client.CauseNoCredentials, Hint: "check the role"})
	if p.Cause != CauseNoCredentials || !strings.HasPrefix(p.Advice, "Check the role. ") {
		t.Errorf("%+v", p)
	}
}

func TestUnconfirmedEncryptionIsAWarningThatExplainsNoOtherProblem(t *testing.T) {
	advice := map[record.TenantID]string{record.DefaultTenant: "QUEEN_S3_SSE", otherTenant: "control plane"}
	for tenant, want := range advice {
		problems := sinkProblems(&status.SinkReport{Tenant: tenant, Bucket: status.Bucket{EncryptionError: "no"}})
		sink := sinkReport{Sink: Sink{Tenant: tenant}, Problems: problems, Queues: []queueReport{{Name: "orders"}}}
		s := merge([]nodeReport{{Node: Node{ID: 1, Self: true, CaughtUp: true}, Sinks: []sinkReport{sink}}}, true)
		if len(problems) != 1 || problems[0].Severity != SeverityWarning ||
			!strings.Contains(problems[0].Advice, want) {
			t.Errorf("%s: %+v", tenant, problems)
		}
		if p := s.mirrors[tenant]["orders"].Problem; p != nil || s.stopped[tenant] != nil {
			t.Errorf("%s: the queue counts as stopped: %+v", tenant, p)
		}
	}
}
