package fakes3

import (
	"fmt"
	"html"
	"net/http"
	"strings"
	"time"
)

// Role is an IAM role that callers can assume.
type Role struct {
	ARN, ExternalID string
	Caller          string // the access key that the role trusts
}

// SetRole makes the server answer AssumeRole too, as if it were STS. From then on, the bucket accepts
// only the credentials of the latest session. Requests to STS are not recorded, and no rule applies to them.
func (s *Server) SetRole(role Role) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.role = role
	s.accepted = &Credentials{Access: "none"}
}

// Sessions returns how often the role was assumed.
func (s *Server) Sessions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sessions
}

func isSTS(r *http.Request) bool {
	return strings.Contains(r.Header.Get("Authorization"), "/sts/aws4_request")
}

func (s *Server) assumeRole(w http.ResponseWriter, r *http.Request) {
	duration, err := time.ParseDuration(r.FormValue("DurationSeconds") + "s")
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || r.FormValue("RoleArn") != s.role.ARN || r.FormValue("ExternalId") != s.role.ExternalID ||
		!strings.Contains(r.Header.Get("Authorization"), "Credential="+s.role.Caller+"/") {
		STSError(w, http.StatusForbidden, "AccessDenied", "User: arn:aws:iam::123456789012:user/queen is not "+
			"authorized to perform: sts:AssumeRole on resource: "+r.FormValue("RoleArn"))
		return
	}

	s.sessions++
	c := Credentials{
		Access: fmt.Sprint("ASIA", s.sessions),
		Secret: fmt.Sprint("session-secret-", s.sessions),
		Token:  fmt.Sprint("session-token-", s.sessions),
	}
	s.accepted = &c

	fmt.Fprintf(w, `<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>%s</AccessKeyId>`+
		`<SecretAccessKey>%s</SecretAccessKey><SessionToken>%s</SessionToken><Expiration>%s</Expiration>`+
		`</Credentials></AssumeRoleResult></AssumeRoleResponse>`,
		c.Access, c.Secret, c.Token, time.Now().Add(duration).UTC().Format(time.RFC3339))
}

// STSError writes an error response of STS.
func STSError(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, `<ErrorResponse><Error><Code>%s</Code><Message>%s</Message></Error></ErrorResponse>`,
		code, html.EscapeString(message))
}
