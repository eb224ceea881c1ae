package config

import (
	"cmp"
	"strconv"
	"strings"

	"queen/internal/base/secret"
)

// Value is the value that a setting has in an environment.
type Value struct {
	Name  string `json:"name"`
	Value string `json:"value"` // masked for a secret; empty if the setting is unset or computed at startup
	// Source is "environment", "file" (the _FILE variable), "default" or "ignored". A sink setting
	// is ignored if it is set while the sink is off.
	Source      string `json:"source"`
	Default     string `json:"default"` // a value or a description
	Description string `json:"description"`
}

// Effective returns the value of every setting, and the error of FromEnv. Invalid values are
// returned as they were given.
func Effective(environ []string) ([]Value, error) {
	c, err := FromEnv(environ)
	env := parseEnviron(environ)

	var values []Value
	for _, s := range Settings() {
		v := Value{Name: s.Env, Source: "default", Default: s.defaultText(""), Description: s.Purpose}
		given, isSet := env[s.Env]
		_, inFile := env[s.Env+fileSuffix]
		switch {
		case s.FromFile && inFile:
			v.Source = "file"
			v.Value = secret.Mask
		case isSet:
			v.Source = "environment"
			v.Value = s.display(given)
		case err == nil && s.DefaultDoc != "":
			v.Value = s.computedDefault(&c)
		default:
			v.Value = s.Default
		}

		if err == nil && c.Sink == nil && s.Scope != Broker && v.Source != "default" {
			v.Source = "ignored"
		}
		values = append(values, v)
	}
	return values, err
}

// display returns a value in its canonical form, with secrets masked.
func (s *Setting) display(v string) string {
	switch {
	case s.FromFile, strings.Contains(v, "PRIVATE KEY"), s.Env == registryUser && strings.Contains(v, ":"):
		return secret.Mask
	case s.Kind == Boolean:
		if b, err := s.parseBool(v); err == nil {
			return strconv.FormatBool(b)
		}
	case s.Kind == Choice:
		choice, _ := s.parseChoice(v)
		return cmp.Or(choice, v)
	case strings.HasSuffix(s.Env, "_ENDPOINT"), strings.HasSuffix(s.Env, "_URL"), s.Env == "QUEEN_S3_BUCKET":
		return hidePassword(v)
	}
	return maskText(v)
}

// maskText masks the secrets in a setting that is not meant for one: a URL may have credentials, and a
// key may be given in place of its path.
func maskText(v string) string {
	switch {
	case strings.Contains(v, "PRIVATE KEY"):
		return secret.Mask
	case strings.Contains(v, "://"):
		return hidePassword(v)
	}
	return v
}

// computedDefault returns a default that depends on other settings, or "" if only a running node
// knows the value.
func (s *Setting) computedDefault(c *Config) string {
	switch {
	case s.Env == "QUEEN_BIND_ADDR":
		return c.Bind
	case s.Env == "QUEEN_RAFT_LISTEN" && c.Cluster != nil:
		return c.Cluster.Listen
	case s.Env == "QUEEN_S3_INSTANCE" && c.Sink != nil:
		return c.Sink.Instance
	case s.Env == "QUEEN_S3_WAIT_FOR_ROSTER":
		return strconv.FormatBool(c.Sink != nil && c.Sink.WaitForRoster)
	}
	return s.Default
}
