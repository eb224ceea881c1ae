package config

import (
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/rs/zerolog"

	"queen/internal/base/secret"
	"queen/internal/sinkstate"
)

func parseNodeID(s *Setting, c *Config, env environment, v string) error {
	if !strings.EqualFold(v, "ordinal") {
		n, err := s.parseNumber(v)
		c.NodeID = int(n)
		return err
	}

	host := hostname(env)
	digits := host[len(strings.TrimRight(host, "0123456789")):]
	n, err := strconv.ParseInt(digits, 10, 32)
	if err != nil || n >= s.Max {
		return fmt.Errorf("%s=ordinal needs a host name that ends in a number, and %s does not: "+
			"set the node's ID as a number", s.Env, oneLine(host))
	}
	c.NodeID = int(n) + 1
	return nil
}

// parseEncryptionKey never includes the value in an error: a mistyped key would reveal most of the
// real key.
func parseEncryptionKey(s *Setting, c *Config, _ environment, v string) error {
	if raw, err := hex.DecodeString(v); err != nil || len(raw) != 32 {
		return fmt.Errorf("%s is not 64 hex digits. %s: copy it again, "+
			"or generate your first key with `openssl rand -hex 32`", s.Env, s.explain())
	}
	c.EncryptionKey = secret.String(v)
	return nil
}

func parseLogFormat(s *Setting, c *Config, _ environment, v string) error {
	format, err := s.parseChoice(v)
	c.LogJSON = format == "json"
	return err
}

func parseLogLevel(s *Setting, c *Config, _ environment, v string) error {
	level, err := s.parseChoice(v)
	if err != nil {
		return err
	}
	c.LogLevel, err = zerolog.ParseLevel(level)
	return err
}

func parsePprofAddr(s *Setting, c *Config, _ environment, v string) error {
	if !isListenAddress(v) {
		return fmt.Errorf("%s=%s is not host:port, such as 127.0.0.1:6060. %s", s.Env, oneLine(v), s.explain())
	}
	c.PprofAddr = v
	return nil
}

func parseBind(s *Setting, c *Config, _ environment, v string) error {
	return s.storeBind(&c.Bind, v)
}

// storeBind assigns the host that a listener binds.
func (s *Setting) storeBind(field *string, v string) error {
	if _, err := netip.ParseAddr(v); err != nil && strings.Trim(v, nameChars) != "" {
		return fmt.Errorf("%s=%s is not an IP address or a host name, such as 0.0.0.0: "+
			"leave out the scheme, the port and brackets", s.Env, oneLine(hidePassword(v)))
	}
	*field = v
	return nil
}

func parseEmbedded(s *Setting, c *Config, _ environment, v string) error {
	on, err := s.parseBool(v)
	if on {
		c.Sink = &Sink{}
	}
	return err
}

func parseQueues(s *Setting, c *Config, _ environment, v string) error {
	var names []string
	for name := range strings.SplitSeq(v, ",") {
		name = strings.TrimSpace(name)
		if name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}

	selectsMore := func(name string) bool { return name != "*" && !strings.HasPrefix(name, "!") }
	switch {
	case len(names) == 0:
		return fmt.Errorf("%s=%s names no queue. %s", s.Env, oneLine(v), s.explain())
	case len(names) == 1 && names[0] == "*":
		c.Sink.All = true
		return nil
	case slices.Contains(names, "*") && slices.ContainsFunc(names, selectsMore):
		return fmt.Errorf("%s=%s has `*` inside a list: use `*` by itself to select every queue", s.Env, oneLine(v))
	}

	var err error
	if c.Sink.Queues, c.Sink.Patterns, err = sinkstate.ParseSelectors(names); err != nil {
		return fmt.Errorf("%s=%s %w", s.Env, oneLine(v), err)
	}
	return nil
}

// checkNoRegexp rejects a regular expression in QUEEN_S3_QUEUES. It is not part of parseQueues, which
// also reads the stored settings of tenants.
func checkNoRegexp(env environment) error {
	v := env["QUEEN_S3_QUEUES"]
	if err := sinkstate.CheckNoRegexp(splitList(v)); err != nil {
		return fmt.Errorf("QUEEN_S3_QUEUES=%s %w", oneLine(v), err)
	}
	return nil
}

// parseStart does not store the default, because only an explicit earliest widens a registered start.
func parseStart(s *Setting, c *Config, env environment, v string) error {
	if _, isSet := env[s.Env]; !isSet {
		return nil
	}
	return s.store(&c.Sink.Start, v)
}

func parseEndpoint(s *Setting, c *Config, _ environment, v string) error {
	endpoint, err := checkEndpoint(v)
	if err != nil {
		return fmt.Errorf("%s=%s %w. %s", s.Env, oneLine(hidePassword(v)), err, s.explain())
	}
	c.Sink.Endpoint = endpoint
	return nil
}

func checkEndpoint(v string) (string, error) {
	scheme, rest, ok := strings.Cut(v, "://")
	scheme = strings.ToLower(scheme)
	if !ok || (scheme != "http" && scheme != "https") {
		return "", fmt.Errorf("has no scheme: it must start with http:// or https://")
	}

	host, path, _ := strings.Cut(rest, "/")
	if strings.ContainsAny(host, "?#") || strings.ContainsAny(path, "?#") {
		return "", fmt.Errorf("carries a query: only a host and an optional port belong here")
	}
	if path != "" {
		return "", fmt.Errorf("carries a path: a bucket goes into QUEEN_S3_BUCKET, a prefix into QUEEN_S3_PREFIX")
	}

	u, err := url.Parse(scheme + "://" + host)
	switch {
	case err != nil:
		return "", fmt.Errorf("is not an address")
	case u.User != nil:
		return "", fmt.Errorf("carries credentials: they go into QUEEN_S3_ACCESS_KEY and QUEEN_S3_SECRET_KEY")
	case u.Hostname() == "":
		return "", fmt.Errorf("has no host")
	case strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r == 0x7f }):
		return "", fmt.Errorf("is not an address")
	}
	if port := u.Port(); port != "" || strings.HasSuffix(host, ":") {
		if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
			return "", fmt.Errorf("has no usable port")
		}
	}
	return scheme + "://" + host, nil
}

// hidePassword masks the parts of an address that may contain a password: the user info, the query and
// the fragment.
func hidePassword(v string) string {
	scheme := ""
	if before, after, ok := strings.Cut(v, "://"); ok && !strings.ContainsAny(before, "@?#") {
		scheme = before + "://"
		v = after
	}

	at := strings.LastIndexByte(v, '@')
	switch query := strings.IndexAny(v, "?#"); {
	case query >= 0 && query < at: // either of the two could be part of a password
		return scheme + secret.Mask
	case query >= 0:
		v = v[:query+1] + secret.Mask
	}
	if at >= 0 {
		v = secret.Mask + v[at:]
	}
	return scheme + v
}

func parseRegion(s *Setting, c *Config, _ environment, v string) error {
	if strings.Trim(v, nameChars) != "" {
		return fmt.Errorf("%s=%s is not a region name. %s", s.Env, oneLine(v), s.explain())
	}
	c.Sink.Region = v
	return nil
}

// bucketName matches what any store accepts, and leaves stricter rules to the store. S3's legacy
// names have capitals and underscores, and Ceph puts a tenant and a colon before the name.
var bucketName = regexp.MustCompile(`^(\w*:)?[\w.-]{1,255}$`)

func parseBucket(s *Setting, c *Config, _ environment, v string) error {
	if strings.ContainsFunc(v, func(r rune) bool { return r == '/' || r == '\\' || r <= ' ' || r == 0x7f }) {
		return fmt.Errorf(
			"%s=%s is not a bucket name: remove the slash or space. "+
				"A path inside the bucket goes into QUEEN_S3_PREFIX",
			s.Env, oneLine(hidePassword(v)))
	}
	if !bucketName.MatchString(v) || strings.Trim(v, ".") == "" {
		return fmt.Errorf("%s=%s is not a bucket name: it must have up to 255 letters, digits, hyphens, "+
			"underscores and dots, and not only dots", s.Env, oneLine(hidePassword(v)))
	}
	if strings.HasSuffix(v, "--x-s3") || strings.HasSuffix(v, "--xa-s3") { // the second is an access point
		return fmt.Errorf("%s=%s names a directory bucket (S3 Express One Zone), which cannot list its keys in "+
			"order: use a general purpose bucket", s.Env, oneLine(hidePassword(v)))
	}
	c.Sink.Bucket = v
	return nil
}

func parsePrefix(s *Setting, c *Config, _ environment, v string) error {
	prefix := strings.Trim(v, "/")
	if prefix == "" {
		return fmt.Errorf("%s=%s has nothing but slashes. %s", s.Env, oneLine(v), s.explain())
	}

	for segment := range strings.SplitSeq(prefix, "/") {
		switch segment {
		case "":
			return fmt.Errorf("%s=%s has an empty segment between two slashes. %s", s.Env, oneLine(v), s.explain())
		case ".", "..":
			return fmt.Errorf("%s=%s has the segment `%s`, which some stores treat as a relative path. %s",
				s.Env, oneLine(v), segment, s.explain())
		}
		if strings.ContainsFunc(segment, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return fmt.Errorf("%s=%s has a control character in it. %s", s.Env, oneLine(v), s.explain())
		}
	}

	c.Sink.Prefix = prefix
	return nil
}

// checkOutput validates the settings of one sink together.
func (l *loader) checkOutput() {
	s := l.c.Sink
	if s.SSEKMSKeyID != "" && s.SSE != "aws:kms" {
		l.rule(errors.New("QUEEN_S3_SSE_KMS_KEY_ID is set but QUEEN_S3_SSE is not aws:kms: "+
			"the key id would be ignored"),
			"QUEEN_S3_SSE_KMS_KEY_ID", "QUEEN_S3_SSE")
	}
	if s.HourMarkers && s.Align != "hour" {
		l.rule(fmt.Errorf("QUEEN_S3_HOUR_MARKERS=true needs windows that stay within an hour, but the alignment is "+
			"%s: set QUEEN_S3_ALIGN=hour", s.Align), "QUEEN_S3_HOUR_MARKERS", "QUEEN_S3_ALIGN")
	}
	if s.Iceberg && s.Format != "parquet" {
		l.rule(fmt.Errorf("QUEEN_S3_ICEBERG=true needs Parquet objects, but the format is %s: "+
			"set QUEEN_S3_FORMAT=parquet", s.Format), "QUEEN_S3_ICEBERG", "QUEEN_S3_FORMAT")
	}
	if s.Iceberg && s.Align == "none" {
		l.rule(errors.New("QUEEN_S3_ICEBERG=true needs windows that stay within a day, but the alignment is none: "+
			"set QUEEN_S3_ALIGN to hour or day"), "QUEEN_S3_ICEBERG", "QUEEN_S3_ALIGN")
	}
}

// MinCompactionMemory is the smallest memory budget that has room for a compaction, which takes
// about 100 MiB, beside two large windows.
const MinCompactionMemory = 256 << 20

// checkTableUpkeep validates the node-wide settings for Iceberg tables: compaction and AWS Glue.
func (l *loader) checkTableUpkeep() {
	s := l.c.Sink
	if s.IcebergCompact && !s.Iceberg {
		l.rule(errors.New("QUEEN_S3_ICEBERG_COMPACT=true needs Iceberg tables: set QUEEN_S3_ICEBERG=true"),
			"QUEEN_S3_ICEBERG_COMPACT", "QUEEN_S3_ICEBERG")
	}
	if s.IcebergCompact && s.MemoryBytes < MinCompactionMemory {
		l.rule(fmt.Errorf("QUEEN_S3_ICEBERG_COMPACT=true needs a larger memory budget than %d MiB: "+
			"set QUEEN_S3_MEMORY_MB to at least %d, which is the default with %d MiB of memory",
			s.MemoryBytes>>20, MinCompactionMemory>>20, 4*MinCompactionMemory>>20),
			"QUEEN_S3_ICEBERG_COMPACT", "QUEEN_S3_MEMORY_MB")
	}
	if s.GlueDatabase != "" && !s.Iceberg {
		l.rule(fmt.Errorf("QUEEN_S3_GLUE_DATABASE=%s needs Iceberg tables: set QUEEN_S3_ICEBERG=true", s.GlueDatabase),
			"QUEEN_S3_GLUE_DATABASE", "QUEEN_S3_ICEBERG")
	}
	if s.GlueEndpoint != "" && s.GlueDatabase == "" {
		l.rule(fmt.Errorf("QUEEN_S3_GLUE_ENDPOINT=%s has no effect: set QUEEN_S3_GLUE_DATABASE too", s.GlueEndpoint),
			"QUEEN_S3_GLUE_ENDPOINT", "QUEEN_S3_GLUE_DATABASE")
	}
}

// checkWaitForRoster rejects the setting on a node that runs only the sinks of tenants, which keep no roster.
func (l *loader) checkWaitForRoster() {
	if s := l.c.Sink; s.WaitForRoster && l.c.Proxy != nil && l.env.firstPerSink() == "" {
		l.rule(errors.New("QUEEN_S3_WAIT_FOR_ROSTER=true needs a lake of the default tenant, because the sinks of "+
			"other tenants keep no roster: unset it, or set QUEEN_S3_QUEUES"), "QUEEN_S3_WAIT_FOR_ROSTER")
	}
}

func parseGlueDatabase(s *Setting, c *Config, _ environment, v string) error {
	if len(v) > 255 || strings.Trim(v, "abcdefghijklmnopqrstuvwxyz0123456789_-") != "" {
		return fmt.Errorf("%s=%s is not the name of a database: use up to 255 lowercase letters, digits, "+
			"underscores and hyphens", s.Env, oneLine(v))
	}
	c.Sink.GlueDatabase = v
	return nil
}

func parseGlueEndpoint(s *Setting, c *Config, _ environment, v string) (err error) {
	if c.Sink.GlueEndpoint, err = checkEndpoint(v); err != nil {
		return fmt.Errorf("%s=%s is not a URL with only a host and an optional port, such as "+
			"https://glue.eu-west-1.amazonaws.com", s.Env, oneLine(hidePassword(v)))
	}
	return nil
}

func parseSinkName(s *Setting, c *Config, _ environment, v string) error {
	bad := strings.ContainsFunc(v, func(r rune) bool { return r > 0x7f || !strings.ContainsRune(nameChars, r) })
	if bad || len(v) > 64 {
		return fmt.Errorf(
			"%s=%s is not a sink name: use 1..=64 of [A-Za-z0-9._-]. The name scopes the sink's KV documents, "+
				"but is not part of object keys, so two sinks in one bucket each need their own QUEEN_S3_PREFIX",
			s.Env, oneLine(v))
	}
	c.Sink.Name = v
	return nil
}

const nameChars = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
