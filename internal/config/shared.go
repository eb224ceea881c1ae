package config

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"queen/internal/base/secret"
	"queen/internal/sinkstate"
)

// SharedValue is the effective value of a setting that must agree on all nodes. Two nodes agree if
// their SharedValues are equal. So an explicit default equals an unset variable, an alias equals its
// option, and the order of a list does not matter.
type SharedValue struct {
	Name string
	// Sink is QUEEN_S3_SINK for a setting of that sink, and otherwise "". Only nodes with the same Sink
	// have to agree.
	Sink string `json:",omitempty"`
	Text string `json:",omitempty"` // safe to show: "" if the setting is unset, and secret.Mask for any secret
	// Digest identifies the value if Text hides any part of it. Its key is QUEEN_RAFT_TOKEN. It is for
	// other nodes only: with a weak token, it would let a reader test guesses of the secret.
	Digest string `json:",omitempty"`
}

// SharedValues returns the settings that must agree, or nil in single-node mode. It leaves out the
// settings of a part that is off on this node: the sink, the proxy, the Kafka listener or JWT.
func (c *Config) SharedValues() (values []SharedValue) {
	if c.Cluster == nil {
		return nil
	}

	for _, s := range Settings() {
		if !s.Shared || !c.uses(&s) {
			continue
		}

		v := SharedValue{Name: s.Env}
		if s.Scope != Broker {
			v.Sink = c.Sink.Name
		}

		text, isSecret := s.effectiveText(c)
		v.Text = maskText(text)
		if isSecret {
			v.Text = secret.Mask
		}
		if v.Text != text {
			mac := hmac.New(sha256.New, []byte(c.Cluster.Token.Reveal()))
			fmt.Fprintf(mac, "queen setting %s=%s", s.Env, text)
			v.Digest = hex.EncodeToString(mac.Sum(nil))
		}
		values = append(values, v)
	}
	return values
}

// uses reports whether the part of the node that a setting configures is on.
func (c *Config) uses(s *Setting) bool {
	switch {
	case s.Env == "QUEEN_S3_START" && c.Sink != nil && c.Sink.Start == "":
		return false // the node accepts any start that another node has registered
	case s.Scope == PerSink:
		return c.Sink != nil && c.Sink.HasQueues()
	case s.Scope != Broker:
		return c.Sink != nil
	case strings.HasPrefix(s.Env, "QUEEN_PROXY_"):
		return c.Proxy != nil || s.Env == "QUEEN_PROXY_EMBEDDED"
	case strings.HasPrefix(s.Env, "QUEEN_KAFKA_"):
		return c.Kafka != nil
	case strings.HasPrefix(s.Env, "JWT_"):
		return c.Security.JWT.Enabled || s.Env == "JWT_ENABLED"
	}
	return true
}

// effectiveText returns the value of a setting in c, as it would be written in the environment.
func (s *Setting) effectiveText(c *Config) (text string, isSecret bool) {
	get := s.field
	if s.effective != nil {
		get = s.effective
	}

	switch v := get(c).(type) {
	case *secret.String:
		return v.Reveal(), true
	case *string:
		return *v, false
	case *[]string:
		return strings.Join(slices.Compact(slices.Sorted(slices.Values(*v))), ","), false
	case *bool:
		return strconv.FormatBool(*v), false
	case *int:
		return strconv.Itoa(*v), false
	case *int64:
		return strconv.FormatInt(*v/s.Unit, 10), false
	case *time.Duration:
		return strconv.FormatInt(int64(*v)/s.Unit, 10), false
	}
	panic("config: the value of " + s.Env + " has an unknown type")
}

func effectiveEncryptionKey(c *Config) any {
	return new(secret.String(strings.ToLower(c.EncryptionKey.Reveal())))
}

func effectiveQueues(c *Config) any {
	entries := slices.Clone(c.Sink.Queues)
	if c.Sink.All {
		entries = append(entries, sinkstate.AllQueues)
	}
	for _, selector := range c.Sink.Patterns {
		entries = append(entries, strings.Split(selector, ",")...)
	}
	return &entries
}

// effectivePublicKey returns a fingerprint, because one key has several PEM forms.
func effectivePublicKey(c *Config) any {
	der, err := x509.MarshalPKIXPublicKey(c.Security.JWT.PublicKey)
	if err != nil { // there is no key
		return new("")
	}
	sum := sha256.Sum256(der)
	return new("SHA256:" + base64.RawStdEncoding.EncodeToString(sum[:]))
}

func effectiveS3Allow(c *Config) any {
	items := slices.Clone(c.Proxy.S3Hosts)
	for _, network := range c.Proxy.S3Networks {
		items = append(items, network.Masked().String())
	}
	return &items
}
