package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"queen/broker/api"
	"queen/internal/config"
	"queen/internal/record"
	"queen/internal/secret"
)

const defaultBrokerURL = "http://localhost:6632"

// clientFlags are the flags of every command that sends requests to a broker.
type clientFlags struct {
	url, token, tokenFile, caFile string
}

// register adds the flags to cmd. defaultURL and usage are those of --broker.
func (f *clientFlags) register(cmd *cobra.Command, defaultURL, usage string) {
	flags := cmd.Flags()
	flags.StringVar(&f.url, "broker", defaultURL, usage)
	flags.StringVar(&f.token, "token", "", "JWT or API key; other users can see it in ps (default: QUEEN_TOKEN)")
	flags.StringVar(&f.tokenFile, "token-file", "", "`file` that holds the token (default: QUEEN_TOKEN_FILE)")
	flags.StringVar(&f.caFile, "ca-file", "", "PEM `file` of the CA of an https broker (default: QUEEN_CA_FILE)")
	cmd.PreRunE = normalizeBrokerFlag
	cmd.MarkFlagsMutuallyExclusive("token", "token-file")
}

// normalizeBrokerFlag trims and checks --broker. A blank value is an
// error: an audit would silently skip the comparison with the broker.
func normalizeBrokerFlag(cmd *cobra.Command, _ []string) error {
	flag := cmd.Flags().Lookup("broker")
	if !flag.Changed {
		return nil
	}
	value := strings.TrimRight(strings.TrimSpace(flag.Value.String()), "/")
	if u, err := url.Parse(value); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return errors.New("--broker must be a URL such as " + defaultBrokerURL)
	}
	return flag.Value.Set(value)
}

// addTenantFlag adds --tenant to cmd. It stores a lower-case UUID in tenant.
func addTenantFlag(cmd *cobra.Command, tenant *string, usage string) {
	cmd.Flags().Func("tenant", usage, func(value string) error {
		id, err := uuid.Parse(strings.TrimSpace(value))
		if err != nil {
			return errors.New("use the UUID that follows tenant= in the keys of the lake")
		}
		*tenant = id.String()
		return nil
	})
}

// brokerClient sends requests to one broker or proxy.
type brokerClient struct {
	url       *url.URL
	token     secret.String
	tenant    string // sent as record.TenantHeader, unless empty
	transport *http.Transport
}

// newClient returns a client for the flags, which take precedence over the environment.
func (f *clientFlags) newClient(environ []string) (*brokerClient, error) {
	u, err := url.Parse(f.url)
	if err != nil {
		return nil, err
	}
	c := &brokerClient{url: u, transport: http.DefaultTransport.(*http.Transport).Clone()}
	if c.token, err = f.readToken(environ); err != nil {
		return nil, err
	}
	if path := cmp.Or(f.caFile, config.ClientCAFile(environ)); path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read the CA file: %w", err)
		}
		c.transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !c.transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("the CA file %s has no PEM certificate", path)
		}
	}
	return c, nil
}

func (f *clientFlags) readToken(environ []string) (secret.String, error) {
	switch {
	case f.token != "":
		return secret.String(strings.TrimSpace(f.token)), nil
	case f.tokenFile == "":
		return config.ClientToken(environ)
	}
	token, err := config.ReadSecretFile(f.tokenFile)
	if err != nil {
		return "", fmt.Errorf("--token-file: %w", err)
	}
	return token, nil
}

// RoundTrip sends a request with the token and the tenant. It fails for a redirect to another
// server, which must not receive them.
func (c *brokerClient) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Response != nil && (req.URL.Scheme != c.url.Scheme || req.URL.Host != c.url.Host) {
		return nil, errors.New("redirected to another server: pass its URL as --broker")
	}
	req = req.Clone(req.Context())
	if c.token.Set() {
		req.Header.Set("Authorization", "Bearer "+c.token.Reveal())
	}
	if c.tenant != "" {
		req.Header.Set(record.TenantHeader, c.tenant)
	}
	resp, err := c.transport.RoundTrip(req)
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		err = fmt.Errorf("%w: set --ca-file or QUEEN_CA_FILE", err)
	}
	return resp, err
}

// do sends a request with a JSON body, which may be nil. target is a path with an optional query.
// Any status but 200 is an error. The caller closes the response's body.
func (c *brokerClient) do(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.url.String()+target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := (&http.Client{Transport: c}).Do(req)
	if err != nil || resp.StatusCode == http.StatusOK {
		return resp, err
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 1000))
	failure := api.ErrorResponse{Error: api.Text(bytes.TrimSpace(text))}
	_ = json.Unmarshal(text, &failure) // a body that is not JSON is shown as it is
	if resp.StatusCode == http.StatusUnauthorized && !c.token.Set() {
		failure.Error += ": set QUEEN_TOKEN or --token-file"
	}
	return nil, fmt.Errorf("%s returned %s: %s", req.URL.Redacted(), resp.Status, failure.Error)
}

// resolveTenant asks the broker which tenant the client acts as. It fails if that is not the
// requested one.
func (c *brokerClient) resolveTenant(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	resp, err := c.do(ctx, http.MethodGet, "/api/v1/resources/queues?stats=lanes", nil)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	tenant := cmp.Or(resp.Header.Get(record.TenantHeader), record.DefaultTenant)
	if c.tenant != "" && c.tenant != tenant {
		return "", fmt.Errorf("the broker serves tenant %s to this client, not %s: "+
			"use the proxy's URL and an API key of that tenant", tenant, c.tenant)
	}
	return tenant, nil
}
