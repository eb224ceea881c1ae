package config

import (
	"encoding/hex"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/rs/zerolog"

	"queen/internal/secret"
	"queen/stages/sinkapi"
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
		return fmt.Errorf("%s=ordinal needs a host name that ends in a number, and %s does not. It is %s",
			s.Env, oneLine(host), s.Purpose)
	}
	c.NodeID = int(n) + 1
	return nil
}

// parseEncryptionKey never includes the value in an error: a mistyped key would reveal most of the
// real key.
func parseEncryptionKey(s *Setting, c *Config, _ environment, v string) error {
	if raw, err := hex.DecodeString(v); err != nil || len(raw) != 32 {
		return fmt.Errorf("%s is not 64 hex digits. It is %s", s.Env, s.Purpose)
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
		return fmt.Errorf("%s=%s is not host:port. It is %s", s.Env, oneLine(v), s.Purpose)
	}
	c.PprofAddr = v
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
		return fmt.Errorf("%s=%s names no queue. It is %s", s.Env, oneLine(v), s.Purpose)
	case len(names) == 1 && names[0] == "*":
		c.Sink.All = true
		return nil
	case slices.Contains(names, "*") && slices.ContainsFunc(names, selectsMore):
		return fmt.Errorf("%s=%s has `*` inside a list: use `*` by itself to select every queue", s.Env, oneLine(v))
	}
	var err error
	if c.Sink.Queues, c.Sink.Patterns, err = sinkapi.ParseSelectors(names); err != nil {
		return fmt.Errorf("%s=%s %w", s.Env, oneLine(v), err)
	}
	return nil
}

func parseEndpoint(s *Setting, c *Config, _ environment, v string) error {
	endpoint, err := checkEndpoint(v)
	if err != nil {
		return fmt.Errorf("%s=%s %w. It is %s", s.Env, oneLine(hidePassword(v)), err, s.Purpose)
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
		return "", fmt.Errorf("carries a path: put it into QUEEN_S3_PREFIX")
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

// hidePassword masks the user info of an address, which may contain a password.
func hidePassword(v string) string {
	at := strings.LastIndexByte(v, '@')
	if at < 0 {
		return v
	}
	if scheme, _, ok := strings.Cut(v[:at], "://"); ok {
		return scheme + "://" + secret.Mask + v[at:]
	}
	return secret.Mask + v[at:]
}

func parseRegion(s *Setting, c *Config, _ environment, v string) error {
	if strings.Trim(v, nameChars) != "" {
		return fmt.Errorf("%s=%s is not a region name. It is %s", s.Env, oneLine(v), s.Purpose)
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
			s.Env, oneLine(v))
	}
	if !bucketName.MatchString(v) || strings.Trim(v, ".") == "" {
		return fmt.Errorf("%s=%s is not a bucket name: it must have up to 255 letters, digits, hyphens, "+
			"underscores and dots, and not only dots", s.Env, oneLine(v))
	}
	c.Sink.Bucket = v
	return nil
}

func parsePrefix(s *Setting, c *Config, _ environment, v string) error {
	prefix := strings.Trim(v, "/")
	if prefix == "" {
		return fmt.Errorf("%s=%s is empty without its slashes. It is %s", s.Env, oneLine(v), s.Purpose)
	}
	for segment := range strings.SplitSeq(prefix, "/") {
		switch segment {
		case "":
			return fmt.Errorf("%s=%s has an empty segment between two slashes. It is %s", s.Env, oneLine(v), s.Purpose)
		case ".", "..":
			return fmt.Errorf("%s=%s has a segment `%s`, which some stores resolve. It is %s",
				s.Env, oneLine(v), segment, s.Purpose)
		}
		if strings.ContainsFunc(segment, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			return fmt.Errorf("%s=%s has a control character in it. It is %s", s.Env, oneLine(v), s.Purpose)
		}
	}
	c.Sink.Prefix = prefix
	return nil
}

// parseIceberg relies on the order of the table: the format and the alignment are already set.
func parseIceberg(s *Setting, c *Config, _ environment, v string) (err error) {
	switch c.Sink.Iceberg, err = s.parseBool(v); {
	case err != nil || !c.Sink.Iceberg:
		return err
	case c.Sink.Format != "parquet":
		return fmt.Errorf("%s=%s needs Parquet objects, but the format is %s: set QUEEN_S3_FORMAT=parquet",
			s.Env, oneLine(v), c.Sink.Format)
	case c.Sink.Align == "none":
		return fmt.Errorf("%s=%s needs windows that stay within a day, but the alignment is none: "+
			"set QUEEN_S3_ALIGN to hour or day", s.Env, oneLine(v))
	}
	return nil
}

func parseHourMarkers(s *Setting, c *Config, _ environment, v string) (err error) {
	c.Sink.HourMarkers, err = s.parseBool(v)
	if c.Sink.HourMarkers && c.Sink.Align != "hour" {
		return fmt.Errorf("%s=%s needs windows that stay within an hour, but the alignment is %s: "+
			"set QUEEN_S3_ALIGN=hour", s.Env, oneLine(v), c.Sink.Align)
	}
	return err
}

// minCompactionMemory is the smallest memory budget that has room for a compaction, which takes
// about 100 MiB, beside two large windows.
const minCompactionMemory = 256 << 20

// parseIcebergCompact relies on the order of the table: Iceberg and the memory budget are already
// set.
func parseIcebergCompact(s *Setting, c *Config, _ environment, v string) (err error) {
	switch c.Sink.IcebergCompact, err = s.parseBool(v); {
	case err != nil || !c.Sink.IcebergCompact:
		return err
	case !c.Sink.Iceberg:
		return fmt.Errorf("%s=%s needs Iceberg tables: set QUEEN_S3_ICEBERG=true", s.Env, oneLine(v))
	case c.Sink.MemoryBytes < minCompactionMemory:
		return fmt.Errorf("%s=%s needs a larger memory budget than %d MiB: set QUEEN_S3_MEMORY_MB to at least %d",
			s.Env, oneLine(v), c.Sink.MemoryBytes>>20, minCompactionMemory>>20)
	}
	return nil
}

// parseGlueDatabase relies on the order of the table: Iceberg is already set.
func parseGlueDatabase(s *Setting, c *Config, _ environment, v string) error {
	switch {
	case v == "":
	case len(v) > 255 || strings.Trim(v, "abcdefghijklmnopqrstuvwxyz0123456789_-") != "":
		return fmt.Errorf("%s=%s is not the name of a database: use at most 255 of a-z, 0-9, _ and -",
			s.Env, oneLine(v))
	case !c.Sink.Iceberg:
		return fmt.Errorf("%s=%s needs Iceberg tables: set QUEEN_S3_ICEBERG=true", s.Env, v)
	}
	c.Sink.GlueDatabase = v
	return nil
}

// parseGlueEndpoint relies on the order of the table: the database is already set.
func parseGlueEndpoint(s *Setting, c *Config, _ environment, v string) (err error) {
	if v == "" {
		return nil
	}
	shown := oneLine(hidePassword(v))
	if c.Sink.GlueEndpoint, err = checkEndpoint(v); err != nil {
		return fmt.Errorf("%s=%s is not a URL with only a host and an optional port, such as "+
			"https://glue.eu-west-1.amazonaws.com", s.Env, shown)
	}
	if c.Sink.GlueDatabase == "" {
		return fmt.Errorf("%s=%s has no effect: set QUEEN_S3_GLUE_DATABASE too", s.Env, shown)
	}
	return nil
}

func parseSinkName(s *Setting, c *Config, _ environment, v string) error {
	bad := strings.ContainsFunc(v, func(r rune) bool { return r > 0x7f || !strings.ContainsRune(nameChars, r) })
	if bad || len(v) > 64 {
		return fmt.Errorf(
			"%s=%s is not a sink name: 1..=64 of [A-Za-z0-9._-]. It scopes the KV documents and is in no object key, "+
				"so two sinks that mirror one queue into one bucket need different QUEEN_S3_PREFIX", s.Env, oneLine(v))
	}
	c.Sink.Name = v
	return nil
}

const nameChars = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
