package config

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/internal/base/secret"
	"queen/stages/record"
)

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

// sinkSwitch is the variable that turns the sink on.
const sinkSwitch = "QUEEN_S3_EMBEDDED"

// FromEnv reads the settings from an environment in the form of os.Environ. If settings are missing
// or invalid, the error is an Errors that lists all of them. The Config then has the warnings and
// the valid settings, such as the log format, but a node must not run with it.
func FromEnv(environ []string) (Config, error) {
	l := loader{env: parseEnviron(environ)}
	l.loadAll()
	return l.c, l.err()
}

// Review is FromEnv for `queen check`, and finds one more error: the sink has settings, but
// QUEEN_S3_EMBEDDED is not set. A broker only warns about that, and runs without a sink. Review
// reads the sink's settings anyway, so that their errors do not take another run.
func Review(environ []string) (Config, Errors) {
	l := loader{env: parseEnviron(environ)}
	ignored := l.env.settingsBehind(sinkSwitch, sinkVarPrefix)
	if len(ignored) > 0 && l.env[sinkSwitch] == "" {
		l.reject(sinkSwitch, fmt.Errorf("%s is not set, so the broker would run no sink and ignore %s: "+
			"set it to true, or to false if you want no sink", sinkSwitch, summarize(ignored)))
	}
	l.loadAll()
	return l.c, l.errs
}

// BucketFromEnv reads only the settings that locate a lake and give access to the lake, by the
// rules of FromEnv. A command that only reads a lake then does not fail on a setting of the broker.
func BucketFromEnv(environ []string) (Config, error) {
	env := parseEnviron(environ)
	l := loader{c: Config{Sink: &Sink{}, Warnings: envFileWarnings(env)}, env: env}
	l.readFiles(PerSink)

	for _, s := range targetSettings() {
		switch s.Env {
		case "QUEEN_S3_QUEUES", "QUEEN_S3_SINK", "QUEEN_S3_SSE", "QUEEN_S3_SSE_KMS_KEY_ID",
			"QUEEN_S3_STORAGE_CLASS", "QUEEN_S3_ACL":
			continue // only for writing
		}
		l.loadSetting(&s)
	}

	l.checkCredentials()
	l.checkProxies()
	return l.c, l.err()
}

// PrefixFromEnv is like BucketFromEnv for a lake in a directory: it reads only QUEEN_S3_PREFIX.
func PrefixFromEnv(environ []string) (Config, error) {
	env := parseEnviron(environ)
	l := loader{c: Config{Sink: &Sink{}, Warnings: envFileWarnings(env)}, env: env}
	for _, s := range targetSettings() {
		if s.Env == "QUEEN_S3_PREFIX" {
			l.loadSetting(&s)
		}
	}
	return l.c, l.err()
}

// AffectsBucket reports whether a variable decides where the sink's requests go, or whether the
// store accepts them.
func AffectsBucket(name string) bool {
	if name == "QUEEN_S3_QUEUES" || name == "QUEEN_S3_SINK" {
		return false
	}
	return IsExternal(name) || slices.ContainsFunc(targetSettings(), func(s Setting) bool { return s.Env == name })
}

func (l *loader) loadAll() {
	l.reject(l.env.findMarkedName())
	l.readFiles(Broker)
	l.load(Broker)
	l.checkCluster()
	l.checkSecurity()
	l.checkSchemaRegistry()

	if !l.usable(sinkSwitch) && len(l.env.settingsBehind(sinkSwitch, sinkVarPrefix)) > 0 {
		l.c.Sink = &Sink{} // the other settings show that the sink is meant to run
	}
	l.c.Warnings = slices.Concat(warnings(l.env), l.ineffectiveWarnings(), l.securityWarnings())
	if l.c.Sink != nil {
		l.inSink = l.usable(sinkSwitch)
		l.loadSink()
	}

	if s := l.c.Sink; s != nil && s.AutoColumns && s.Format == "jsonl" {
		l.c.Warnings = append(l.c.Warnings, "QUEEN_S3_AUTO_COLUMNS applies only to the queues with "+
			"sinkFormat=parquet, because the format is jsonl: set QUEEN_S3_FORMAT=parquet to give all queues columns")
	}
}

func (l *loader) loadSink() {
	sink := l.c.Sink
	sink.Tenant = record.DefaultTenant
	l.reject("QUEEN_S3_PARTITIONS", rejectPartitions(l.env))
	l.readFiles(PerSink)
	l.load(Process)

	given := l.env.firstPerSink()
	if given != "" && l.env["QUEEN_S3_QUEUES"] == "" {
		l.reject("QUEEN_S3_QUEUES", fmt.Errorf("%s is set but QUEEN_S3_QUEUES is not. QUEEN_S3_QUEUES is what turns "+
			"the environment's sink on: set it to the queues to mirror, such as orders,events, or to `*`", given))
	}
	l.reject("QUEEN_S3_QUEUES", checkQueuesText(l.env))
	l.reject("QUEEN_S3_QUEUES", checkNoRegexp(l.env))
	if given != "" || l.c.Proxy == nil { // with the proxy, a node may run only tenants' sinks
		l.loadPerSink()
	}

	l.load(Node)
	l.checkTableUpkeep()
	l.checkWaitForRoster()
	if l.env["QUEEN_S3_WAIT_FOR_ROSTER"] == "" && l.c.EncryptionKey.Set() && sink.HasQueues() {
		// Until the roster is loaded, a client could create an encrypted queue again without its encryption.
		sink.WaitForRoster = true
		sink.WaitIsDefault = true
	}
	l.checkProxies()
	sink.Instance = instanceName(sink.Instance, l.c.NodeID, hostname(l.env))
}

// loadPerSink reads the settings of one sink. They come from the environment, or from the JSON
// settings of a tenant.
func (l *loader) loadPerSink() {
	l.load(PerSink)
	l.checkCredentials()
	l.checkOutput()
}

// firstPerSink returns the first per-sink variable that is set, or "" if there is none.
func (env environment) firstPerSink() string {
	for _, s := range Settings() {
		if s.Scope == PerSink && env[s.Env] != "" {
			return s.Env
		}
	}
	return ""
}

func (s *Setting) load(c *Config, env environment) error {
	v, ok := env[s.Env]
	if !ok {
		v = s.Default
	}
	if v == "" {
		if s.Required {
			return s.missing()
		}
		return nil
	}

	if s.parse != nil {
		return s.parse(s, c, env, v)
	}
	return s.store(s.field(c), v)
}

func (s *Setting) missing() error { return fmt.Errorf("%s is not set: it is %s", s.Env, s.phrase()) }

// phrase returns the part of Purpose that errors quote.
func (s *Setting) phrase() string {
	phrase, _, _ := strings.Cut(s.Purpose, "; ")
	return phrase
}

// explain returns a sentence, without the full stop, that says what the setting is for.
func (s *Setting) explain() string {
	if s.Kind == Boolean {
		return "It says " + s.phrase()
	}
	return "It is " + s.phrase()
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
	_, err := settingNamed("QUEEN_S3_FETCH_CONCURRENCY").parseNumber(strconv.Itoa(n))
	return err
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
		return 0, fmt.Errorf("%s=%s is not a whole number. %s, in %d..=%d",
			s.Env, oneLine(v), s.explain(), s.Min, s.Max)
	case n < s.Min || n > s.Max:
		return 0, fmt.Errorf("%s=%s is outside %d..=%d. %s", s.Env, oneLine(v), s.Min, s.Max, s.explain())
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
	return false, fmt.Errorf("%s=%s is not a boolean: use true or false. %s", s.Env, oneLine(v), s.explain())
}

func (s *Setting) parseChoice(v string) (string, error) {
	var choices []string
	for _, o := range s.Options {
		if o.matches(v) {
			return o.Value, nil
		}
		choices = append(choices, o.Value+" ("+o.Description+")")
	}
	return "", fmt.Errorf("%s=%s is not %s %s: use %s",
		s.Env, oneLine(v), article(s.Noun), s.Noun, enumerate(choices, "or"))
}

// enumerate returns "a", "a or b", "a, b or c" and so on, with the given conjunction.
func enumerate(items []string, conjunction string) string {
	last := len(items) - 1
	if last == 0 {
		return items[0]
	}
	return strings.Join(items[:last], ", ") + " " + conjunction + " " + items[last]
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

// instanceName returns this node's name in sink leases. The default contains the node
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
