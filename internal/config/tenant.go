package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"queen/internal/base/secret"
	"queen/stages/record"
)

const sinkVarPrefix = "QUEEN_S3_"

var sinkVar = regexp.MustCompile(sinkVarPrefix + `[A-Z_]+`)

// fieldName returns the name that a variable has in a tenant's document, the JSON object with the
// settings of the tenant's sink. For example, QUEEN_S3_TARGET_MB becomes targetMb.
func fieldName(env string) string {
	words := strings.Split(strings.ToLower(strings.TrimPrefix(env, sinkVarPrefix)), "_")
	for i, word := range words {
		if i > 0 && word != "" {
			words[i] = strings.ToUpper(word[:1]) + word[1:]
		}
	}
	return strings.Join(words, "")
}

// Field returns the setting's name in a tenant's document, or "" if a tenant cannot set it. Secrets
// have no field, because a document is stored and shown in plain text.
func (s *Setting) Field() string {
	if s.Scope != PerSink || s.NotForTenants {
		return ""
	}
	if s.field != nil {
		if _, isSecret := s.field(&Config{Sink: &Sink{}}).(*secret.String); isSecret {
			return ""
		}
	}
	return fieldName(s.Env)
}

// ForTenant returns the settings of a tenant's sink (docs/tenants.md). document is a JSON object of
// per-sink settings by their field names. The result inherits only the node-wide settings from s. A
// tenant's sink never uses the AWS credentials of the process.
//
// The error is one line that names each missing or invalid field. It never contains secretKey.
func (s Sink) ForTenant(tenant record.TenantID, document []byte, secretKey secret.String) (*Sink, error) {
	key := strings.TrimSpace(secretKey.Reveal())
	switch {
	case tenant == record.NoTenant:
		return nil, errors.New("the tenant is not set")
	case key == "":
		return nil, errors.New("the secret key is not set")
	}

	env, err := parseDocument(document)
	if err == nil {
		env["QUEEN_S3_SECRET_KEY"] = key
		l := loader{c: Config{Sink: s.nodeWide()}, env: env}
		l.c.Sink.Tenant = tenant
		l.loadPerSink()
		if len(l.errs) == 0 {
			return l.c.Sink, nil
		}
		text := strings.ReplaceAll(l.errs.Error(), "\n", "; ")
		err = errors.New(sinkVar.ReplaceAllStringFunc(text, fieldName))
	}

	if bytes.Contains(document, []byte(key)) { // the secret was pasted into another field too
		err = errors.New(strings.ReplaceAll(err.Error(), key, secret.Mask))
	}
	return nil, err
}

// CheckTenantQueues returns an error if the queues in a tenant's new document have a regular expression.
// ForTenant reports all other errors, but has to accept such a document if it is already stored.
func CheckTenantQueues(document []byte) error {
	env, _ := parseDocument(document)
	if err := checkNoRegexp(env); err != nil {
		return errors.New(sinkVar.ReplaceAllStringFunc(err.Error(), fieldName))
	}
	return nil
}

// nodeWide returns a Sink with only the settings that all sinks of a node share.
func (s Sink) nodeWide() *Sink {
	return &Sink{
		MemoryBytes:        s.MemoryBytes,
		HistoryCacheBytes:  s.HistoryCacheBytes,
		FetchConcurrency:   s.FetchConcurrency,
		DiscoveryInterval:  s.DiscoveryInterval,
		SafeGuard:          s.SafeGuard,
		LeaseTTL:           s.LeaseTTL,
		MultipartThreshold: s.MultipartThreshold,
		CheckpointEvery:    s.CheckpointEvery,
		Instance:           s.Instance,
		CrashAt:            s.CrashAt,
		Threads:            s.Threads,
		ShutdownGrace:      s.ShutdownGrace,

		MultipartThresholdSet: s.MultipartThresholdSet,
	}
}

// parseDocument converts a document to the equivalent environment variables.
func parseDocument(document []byte) (environment, error) {
	var fields map[string]any
	decoder := json.NewDecoder(bytes.NewReader(document))
	decoder.UseNumber()
	if decoder.Decode(&fields) != nil || fields == nil {
		return nil, errors.New("the settings are not a JSON object")
	}

	env := environment{}
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		setting, err := settingOfField(name)
		if err != nil {
			return nil, err
		}
		text, err := setting.fieldText(fields[name])
		if err != nil {
			return nil, fmt.Errorf("%s %w. %s", name, err, sinkVar.ReplaceAllStringFunc(setting.explain(), fieldName))
		}

		text = strings.TrimSpace(text)
		if text != "" {
			env[setting.Env] = text
		}
	}
	return env, nil
}

var secretName = regexp.MustCompile(`(?i)secret|passw|token|credential`)

func settingOfField(name string) (*Setting, error) {
	var known []string
	for _, s := range Settings() {
		switch field := s.Field(); {
		case field != "" && field == name:
			return &s, nil
		case field != "":
			known = append(known, field)
		case s.NotForTenants && fieldName(s.Env) == name:
			return nil, fmt.Errorf("%s is not available to tenants: remove it", name)
		case (s.Scope == Node || s.Scope == Process) && fieldName(s.Env) == name:
			return nil, fmt.Errorf("%s is shared by all sinks of a node: set %s in its environment", name, s.Env)
		}
	}

	if secretName.MatchString(name) {
		return nil, fmt.Errorf("%.64q looks like a secret, and would be stored unencrypted: "+
			"only secretKey is accepted, next to the settings", name)
	}
	return nil, fmt.Errorf("%.64q is not a setting: the fields are %s", name, strings.Join(known, ", "))
}

// fieldText returns a JSON value as it would be written in the environment. null counts as unset.
func (s *Setting) fieldText(value any) (string, error) {
	isQueues := s.Env == "QUEEN_S3_QUEUES"
	switch v := value.(type) {
	case nil:
		return "", nil
	case string:
		return v, nil
	case json.Number:
		if s.Kind == Number {
			return v.String(), nil
		}
	case bool:
		if s.Kind == Boolean {
			return fmt.Sprint(v), nil
		}
	case []any:
		if isQueues {
			return joinQueues(v)
		}
	}

	switch {
	case isQueues:
		return "", errors.New("is not a list of queues")
	case s.Kind == Number:
		return "", errors.New("is not a whole number")
	case s.Kind == Boolean:
		return "", errors.New("is not a boolean")
	}
	return "", errors.New("is not a string")
}

func joinQueues(list []any) (string, error) {
	var names []string
	for i, item := range list {
		name, ok := item.(string)
		if !ok || strings.Contains(name, ",") {
			return "", fmt.Errorf("item %d is not a queue name without a comma", i)
		}
		names = append(names, name)
	}
	if len(names) == 0 {
		return "", errors.New("names no queue")
	}
	return strings.Join(names, ","), nil
}
