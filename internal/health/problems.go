package health

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"queen/stages/record"
	"queen/upload"
	"queen/upload/s3client"
)

const (
	catalogue = "docs/reference/status.md"
	// maxProblemQueues limits Problem.Queues.
	maxProblemQueues = 5
)

func newProblem(cause Cause, detailFormat string, args ...any) *Problem {
	spec := causes[cause.rank()]
	if spec.severity == severityInfo {
		spec.severity = SeverityWarning
	}
	return &Problem{
		Cause:    cause,
		Severity: spec.severity,
		Label:    spec.label,
		Title:    spec.title,
		Detail:   fmt.Sprintf("%.2000s", fmt.Sprintf(detailFormat, args...)),
		Advice:   spec.advice,
		Docs:     catalogue + spec.docs,
	}
}

func unencryptedProblem(tenant record.TenantID, detail string) *Problem {
	p := newProblem(CauseUnencrypted, "%s", detail)
	p.Advice = unencryptedAdvice(tenant)
	return p
}

// diagnose explains an error of a tenant's sink.
func diagnose(tenant record.TenantID, err error) *Problem {
	if _, ok := errors.AsType[*upload.KeyError](err); ok {
		return newProblem(CauseNameTooLong, "%v", err)
	}
	s3Err, ok := errors.AsType[*s3client.Error](err)
	if !ok {
		return newProblem(CauseQueueError, "%v", err)
	}

	cause := CauseBucketError
	switch {
	case s3Err.Cause == s3client.CauseNoCredentials:
		cause = CauseNoCredentials
	case s3Err.Cause == s3client.CauseCredentials:
		cause = CauseWrongCredentials
	case s3Err.Cause == s3client.CausePermission:
		cause = CauseAccessDenied
	case s3Err.Cause == s3client.CauseNoBucket:
		cause = CauseMissingBucket
	case s3Err.Cause == s3client.CauseRegion:
		cause = CauseWrongRegion
	case s3Err.Status == 0:
		cause = CauseBucketUnreachable
	}

	p := newProblem(cause, "%v", err)
	isInSettings := cause == CauseWrongCredentials || cause == CauseMissingBucket || cause == CauseWrongRegion
	if tenant != record.DefaultTenant && isInSettings {
		p.Advice = causes[CauseSinkSettings.rank()].advice // a tenant cannot set environment variables
	}

	// Move the hint from the detail to the advice.
	if hint := s3Err.Hint; hint != "" {
		p.Detail = strings.Replace(p.Detail, " ("+hint+")", "", 1)
		p.Advice = strings.TrimSpace(capitalize(hint) + ". " + p.Advice)
	}
	return p
}

// problemSet merges problems that have the same cause, tenant, sink and subject. The first one added
// provides the text.
type problemSet map[problemKey]*Problem

type problemKey struct {
	cause         Cause
	tenant        record.TenantID
	sink, subject string
}

func (p *Problem) key(tenant record.TenantID) problemKey {
	return problemKey{cause: p.Cause, tenant: tenant, sink: p.Sink, subject: p.subject}
}

// add adds a problem that affects a node, a queue, or both. Pass 0 for no node and "" for no queue.
func (s problemSet) add(p *Problem, tenant record.TenantID, node int, queue string) {
	key := p.key(tenant)
	merged := s[key]
	if merged == nil {
		merged = new(*p)
		merged.Tenant = tenant
		s[key] = merged
	}

	if p.Severity == SeverityError {
		merged.Severity = SeverityError
	}
	if node != 0 && !slices.Contains(merged.Nodes, node) {
		merged.Nodes = append(merged.Nodes, node)
		slices.Sort(merged.Nodes)
	}
	if queue != "" {
		merged.QueueCount++
		if len(merged.Queues) < maxProblemQueues {
			merged.Queues = append(merged.Queues, queue)
		}
	}
}

// addToCluster adds a problem that concerns no particular tenant or queue.
func (s problemSet) addToCluster(p *Problem, node int) { s.add(p, record.NoTenant, node, "") }

// addFinding adds a problem of the cluster like add, but keeps the detail of every node.
func (s problemSet) addFinding(p *Problem, node int) {
	known := s[problemKey{cause: p.Cause}]
	if known != nil {
		known.Detail += " " + p.Detail
	}
	s.addToCluster(p, node)
}
