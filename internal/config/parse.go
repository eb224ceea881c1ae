package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"queen/internal/secret"
	"queen/stages/record"
)

// ExitCode is the exit code for a missing or invalid setting (EX_CONFIG).
const ExitCode = 78

// Error reports a missing or invalid setting, in one line that names the variable. Sink settings
// are only read when the sink is enabled, so their errors have the prefix QUEEN_S3_EMBEDDED=true.
type Error struct {
	Sink    bool   // the setting belongs to the sink
	Message string // without the prefix
}

var _ error = (*Error)(nil)

func (e *Error) Error() string {
	if e.Sink {
		return "QUEEN_S3_EMBEDDED=true: " + e.Message
	}
	return e.Message
}

// environment is the environment of a process: trimmed values, blank values left out.
type environment map[string]string

func parseEnviron(environ []string) environment {
	env := environment{}
	for _, line := range environ {
		name, value, ok := strings.Cut(line, "=")
		if _, seen := env[name]; ok && !seen {
			env[name] = strings.TrimSpace(value) // the first occurrence wins, as in os.Getenv
		}
	}
	maps.DeleteFunc(env, func(_, value string) bool { return value == "" })
	return env
}

// FromEnv reads the settings from an environment in the form of os.Environ. It returns an *Error
// for the first missing or invalid setting in table order. In that case only Config.LogJSON is set,
// so that the error can be logged in the right format.
func FromEnv(environ []string) (Config, error) {
	env := parseEnviron(environ)
	c, err := fromEnv(env)
	if err != nil {
		return Config{LogJSON: strings.EqualFold(env["QUEEN_LOG_FORMAT"], "json")}, err
	}
	return c, nil
}

// BucketFromEnv reads only the settings that locate a lake and give access to the lake, by the
// rules of FromEnv. A command that only reads a lake then does not fail on a setting of the broker.
func BucketFromEnv(environ []string) (Config, error) {
	env := parseEnviron(environ)
	c := Config{Sink: &Sink{}, Warnings: quoteWarnings(env)}
	if err := env.readFiles(PerSink); err != nil {
		return Config{}, err
	}
	var invalid error
	for _, s := range targetSettings() {
		switch s.Env {
		case "QUEEN_S3_QUEUES", "QUEEN_S3_SINK", "QUEEN_S3_SSE", "QUEEN_S3_SSE_KMS_KEY_ID":
			continue // only for writing
		}
		invalid = errors.Join(invalid, s.load(&c, env))
	}
	if err := errors.Join(invalid, c.Sink.resolveCredentials(env), checkProxies(env)); err != nil {
		return Config{}, err
	}
	return c, nil
}

func fromEnv(env environment) (Config, error) {
	c := Config{}
	if err := env.readFiles(Broker); err != nil {
		return Config{}, &Error{Message: err.Error()}
	}
	if err := c.load(env, Broker); err != nil {
		return Config{}, &Error{Message: err.Error()}
	}
	if err := cmp.Or(c.checkCluster(), c.checkSecurity()); err != nil {
		return Config{}, &Error{Message: err.Error()}
	}
	c.Warnings = append(warnings(env, c.Sink != nil), c.securityWarnings()...)
	if c.Sink == nil {
		return c, nil
	}
	if err := c.loadSink(env); err != nil {
		return Config{}, &Error{Sink: true, Message: err.Error()}
	}
	return c, nil
}

func (c *Config) loadSink(env environment) error {
	if err := cmp.Or(rejectPartitions(env), env.readFiles(Process, PerSink, Node)); err != nil {
		return err
	}
	if err := requireQueues(env); err != nil {
		return err
	}
	c.Sink.Tenant = record.DefaultTenant
	var sinkErr error
	if env["QUEEN_S3_QUEUES"] != "" || c.Proxy == nil { // with the proxy, a node may run only tenants' sinks
		sinkErr = c.loadPerSink(env)
	}
	if err := cmp.Or(c.load(env, Process), sinkErr, c.load(env, Node), checkProxies(env)); err != nil {
		return err
	}
	c.Sink.Instance = instanceName(c.Sink.Instance, c.NodeID, hostname(env))
	return nil
}

// loadPerSink reads the settings of one sink. They come from the environment, or from the JSON
// settings of a tenant.
func (c *Config) loadPerSink(env environment) error {
	if err := c.load(env, PerSink); err != nil {
		return err
	}
	if c.Sink.SSEKMSKeyID != "" && c.Sink.SSE != "aws:kms" {
		return fmt.Errorf("QUEEN_S3_SSE_KMS_KEY_ID is set but QUEEN_S3_SSE is not aws:kms: the key id would be ignored")
	}
	return c.Sink.resolveCredentials(env)
}

// requireQueues fails if a per-sink variable is set while QUEEN_S3_QUEUES is not. The error names
// the first such variable.
func requireQueues(env environment) error {
	if _, ok := env["QUEEN_S3_QUEUES"]; ok {
		return nil
	}
	for _, s := range Settings() {
		if _, set := env[s.Env]; set && s.Scope == PerSink {
			return fmt.Errorf(
				"%s is set but QUEEN_S3_QUEUES is not. QUEEN_S3_QUEUES is what turns the environment's sink on", s.Env)
		}
	}
	return nil
}

func (c *Config) load(env environment, scopes ...Scope) error {
	for _, s := range Settings() {
		for _, scope := range scopes {
			if s.Scope == scope {
				if err := s.load(c, env); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (s *Setting) load(c *Config, env environment) error {
	v, ok := env[s.Env]
	if !ok {
		v = s.Default
	}
	if v == "" {
		if s.Required {
			return fmt.Errorf("%s is not set: it is %s", s.Env, s.Purpose)
		}
		return nil
	}
	if s.parse != nil {
		return s.parse(s, c, env, v)
	}
	return s.store(s.field(c), v)
}

// store parses v according to the type of field, and assigns it.
func (s *Setting) store(field any, v string) error {
	switch f := field.(type) {
	case *secret.String:
		*f = secret.String(v)
	case *bool:
		b, err := s.parseBool(v)
		*f = b
		return err
	case *string:
		if s.Kind != Choice {
			*f = v
			return nil
		}
		o, err := s.parseChoice(v)
		*f = o
		return err
	case *int:
		n, err := s.parseNumber(v)
		*f = int(n)
		return err
	case *int64:
		n, err := s.parseNumber(v)
		*f = n * s.Unit
		return err
	case *time.Duration:
		n, err := s.parseNumber(v)
		*f = time.Duration(n * s.Unit)
		return err
	}
	return nil
}

// CheckFetchConcurrency returns the error that QUEEN_S3_FETCH_CONCURRENCY=n would cause at startup.
func CheckFetchConcurrency(n int) error {
	c := Config{Sink: &Sink{}}
	return c.load(environment{"QUEEN_S3_FETCH_CONCURRENCY": strconv.Itoa(n)}, Node)
}

func (s *Setting) parseNumber(v string) (int64, error) {
	n, err := strconv.ParseInt(v, 10, 64)
	if err != nil && errors.Is(err, strconv.ErrRange) {
		n = math.MaxInt64
		if strings.HasPrefix(v, "-") {
			n = math.MinInt64
		}
		err = nil
	}
	bad := err != nil || strings.HasPrefix(v, "+")
	switch {
	case s.Integer && (bad || n < s.Min || n > s.Max):
		return 0, fmt.Errorf("%s=%s is not an integer in %d..=%d", s.Env, oneLine(v), s.Min, s.Max)
	case bad:
		return 0, fmt.Errorf("%s=%s is not a whole number. It is %s, in %d..=%d",
			s.Env, oneLine(v), s.Purpose, s.Min, s.Max)
	case n < s.Min || n > s.Max:
		return 0, fmt.Errorf("%s=%s is outside %d..=%d. It is %s", s.Env, oneLine(v), s.Min, s.Max, s.Purpose)
	}
	return n, nil
}

func (s *Setting) parseBool(v string) (bool, error) {
	switch strings.ToLower(v) {
	case "true", "1", "yes", "on":
		return true, nil
	case "false", "0", "no", "off":
		return false, nil
	}
	return false, fmt.Errorf("%s=%s is not a boolean: use true or false. It is %s", s.Env, oneLine(v), s.Purpose)
}

func (s *Setting) parseChoice(v string) (string, error) {
	for _, o := range s.Options {
		if !o.matches(v) {
			continue
		}
		if o.Unavailable != "" {
			return "", fmt.Errorf("%s=%s is not available: %s", s.Env, o.Value, o.Unavailable)
		}
		return o.Value, nil
	}
	var clauses []string
	for _, o := range s.Options {
		clause := o.Value + " " + o.Description
		if o.Unavailable != "" {
			clause += " (not available: " + o.Unavailable + ")"
		}
		clauses = append(clauses, clause)
	}
	return "", fmt.Errorf("%s=%s is not %s %s: %s",
		s.Env, oneLine(v), article(s.Noun), s.Noun, strings.Join(clauses, ", "))
}

func (o Option) matches(v string) bool {
	for _, name := range append([]string{o.Value}, o.Aliases...) {
		if strings.EqualFold(name, v) {
			return true
		}
	}
	return false
}

func article(noun string) string {
	if strings.ContainsAny(noun[:1], "aeiou") {
		return "an"
	}
	return "a"
}

// oneLine quotes a value with control characters, so that an error message stays one line.
func oneLine(v string) string {
	if strings.ContainsFunc(v, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return strconv.Quote(v)
	}
	return v
}

// instanceName returns this node's name in sink leases (contract S3). The default contains the node
// ID and the host. A configured name gets the suffix /node-<id>, so that two nodes with the same
// environment never share a name.
func instanceName(given string, node int, host string) string {
	if given != "" {
		suffix := fmt.Sprintf("/node-%d", node)
		return strings.TrimSuffix(given, suffix) + suffix
	}
	return fmt.Sprintf("node-%d@%s", node, host)
}

// hostname returns HOSTNAME, falling back to the system's host name and then to localhost.
func hostname(env environment) string {
	if host := env["HOSTNAME"]; host != "" {
		return host
	}
	if host, err := os.Hostname(); err == nil && host != "" {
		return host
	}
	return "localhost"
}
