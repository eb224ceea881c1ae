// Package proxytest is a client for the tests of the port for tenants and of the control plane.
package proxytest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"queen/broker/api"
	"queen/broker/protocol"
	"queen/internal/controlplane"
)

// The secrets of the tests. WithSecret is a field for SinkBody.
const (
	Token      = "token-of-the-control-plane"
	S3Secret   = "secret-of-the-bucket"
	WithSecret = `,"secretKey":"` + S3Secret + `"`
)

// GuidePush is the first push of Queen MQ's guide.
const GuidePush = `{"items":[` +
	`{"queue":"orders","partition":"cust-1","payload":{"order":1,"status":"new","total":42.00}},` +
	`{"queue":"orders","partition":"cust-2","payload":{"order":2,"status":"new","total":17.50}},` +
	`{"queue":"orders","partition":"cust-1","payload":{"order":1,"status":"paid","total":42.00}}]}`

// Settings returns the settings of a node with the proxy and with sinks for tenants.
func Settings(overrides ...string) []string {
	return append(overrides,
		"QUEEN_PROXY_EMBEDDED=true", "QUEEN_PROXY_PORT=0", "QUEEN_PROXY_CP_TOKEN="+Token,
		"QUEEN_PROXY_SHARED_HOSTS=127.0.0.1,shared.example.com", "QUEEN_ENCRYPTION_KEY="+strings.Repeat("ab", 32),
		"QUEEN_S3_EMBEDDED=true", "QUEEN_S3_SHUTDOWN_GRACE_MS=100", "QUEEN_S3_LEASE_TTL_MS=1000")
}

// SinkBody returns valid settings of a sink, followed by more fields.
func SinkBody(more string) string {
	return `{"endpoint":"http://127.0.0.1:1","region":"r","bucket":"b","accessKey":"id","queues":"*"` + more + `}`
}

// Client sends requests to a proxy. It fails the test if a response has one of the secrets.
type Client struct {
	T       *testing.T
	URL     string
	Secrets []string
}

// CheckNoSecret fails the test if text has one of the secrets.
func (c *Client) CheckNoSecret(text string) {
	c.T.Helper()
	for _, secret := range c.Secrets {
		if strings.Contains(text, secret) {
			c.T.Errorf("%s is in %s", secret, text)
		}
	}
}

// Send sends a request to the proxy port. headers are pairs of name and value.
func (c *Client) Send(method, path, body string, headers ...string) Response {
	c.T.Helper()
	out := Response{t: c.T, Request: fmt.Sprintf("%s %s %.200s %q", method, path, body, headers)}
	req, err := http.NewRequest(method, c.URL+path, strings.NewReader(body))
	if err != nil {
		panic(err)
	}
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	req.Host = req.Header.Get("Host")

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		out.Outcome = err.Error()
		return out
	}
	defer resp.Body.Close()

	text, _ := io.ReadAll(resp.Body)
	var e controlplane.ErrorResponse
	_ = json.Unmarshal(text, &e)
	out.Outcome = strings.TrimSpace(fmt.Sprint(resp.StatusCode, " ", e.Code))
	out.Body = string(text)
	c.CheckNoSecret(fmt.Sprint(resp.Header, out.Body))
	return out
}

// Control sends a request to the control plane.
func (c *Client) Control(method, path, body string) Response {
	return c.Send(method, protocol.ControlPlanePath+path, body, protocol.ControlPlaneHeader, Token)
}

// WithKey sends a request with an API key.
func (c *Client) WithKey(key, method, path, body string, headers ...string) Response {
	return c.Send(method, path, body, append(headers, "Authorization", "Bearer "+key)...)
}

// Push pushes GuidePush with an API key.
func (c *Client) Push(key string, headers ...string) Response {
	return c.WithKey(key, "POST", "/api/v1/push", GuidePush, headers...)
}

// Provision creates a tenant. It returns an API key with all scopes, and the tenant's ClusterInfo.
func (c *Client) Provision(slug string) (string, *protocol.ClusterInfo) {
	c.T.Helper()
	var resp protocol.ProvisionResponse
	c.Control("POST", "provision", `{"tenant_slug":"`+slug+`"}`).Expect("201").Decode(&resp)
	c.Secrets = append(c.Secrets, resp.Key.APIKey)
	return resp.Key.APIKey, resp.Cluster
}

// SetStatus sets the status of a tenant or cluster, such as "clusters/acme".
func (c *Client) SetStatus(path, status string) {
	c.T.Helper()
	c.Control("PUT", path+"/status", `{"status":"`+status+`"}`).Expect("200", `"status":"`+status)
}

// Response is what the proxy has answered.
type Response struct {
	t       *testing.T
	Request string
	Outcome string // the status, and the code if there is one: "403 forbidden"
	Body    string
}

// Expect checks the outcome, and that the body contains the texts.
func (r Response) Expect(outcome string, texts ...string) Response {
	r.t.Helper()
	if r.Outcome != outcome || slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(r.Body, s) }) {
		r.t.Errorf("%s: got %s %.500s, want %s %q", r.Request, r.Outcome, r.Body, outcome, texts)
	}
	return r
}

// Decode decodes the body as JSON.
func (r Response) Decode(into any) {
	r.t.Helper()
	if err := json.Unmarshal([]byte(r.Body), into); err != nil {
		r.t.Fatal(r.Request, err)
	}
}

// ConsumerRequest returns the query string and the body that a route for consumers or sinks requires.
func ConsumerRequest(route api.Route, queue string) (query, body string) {
	const ack = `{"partitionId":"1","transactionId":"1"}`
	name := route.Pattern[strings.LastIndex(route.Pattern, "/")+1:]
	if route.Method != "POST" {
		queries := map[string]string{
			"pop": "?namespace=", "dlq": "?queue=", "fill": "?count=true&queue=", "erase": "?queue=",
		}
		if queries[name] == "" {
			return "", ""
		}
		return queries[name] + queue, ""
	}
	return "", map[string]string{
		"ack":          ack,
		"batch":        `{"acknowledgments":[` + ack + `]}`,
		"transaction":  `{"operations":[{"type":"push","queue":"` + queue + `","payload":1}]}`,
		"locks":        `{"operations":[{"op":"get","name":"l"}]}`,
		"exclude":      `{"sink":"default","queue":"` + queue + `"}`,
		"fill":         `{"queue":"` + queue + `","cancel":true}`,
		"erase":        `{"queue":"` + queue + `","confirm":1}`,
		"subscription": `{"subscriptionTimestamp":0}`,
		"timers": `{"operations":[{"op":"schedule","queue":"` + queue +
			`","timerKey":"k","delayMs":1000000000,"payload":"MQ=="}]}`,
	}[name]
}
