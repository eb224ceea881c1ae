package bench

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"queen/internal/config"
)

// Settings are environment variables.
type Settings map[string]string

const (
	concurrencySetting = "QUEEN_S3_FETCH_CONCURRENCY"
	memorySetting      = "QUEEN_S3_MEMORY_MB"
)

// Concurrency returns the setting for a fetch concurrency of n.
func Concurrency(n int) Settings { return Settings{concurrencySetting: strconv.Itoa(n)} }

// ConnectionSettings say how to reach the user's bucket. Some are secret, so they are taken from
// the environment only, and never appear in the results.
var ConnectionSettings = []string{
	"QUEEN_S3_BUCKET", "QUEEN_S3_ENDPOINT", "QUEEN_S3_REGION", "QUEEN_S3_PATH_STYLE",
	"QUEEN_S3_SSE", "QUEEN_S3_SSE_KMS_KEY_ID", "QUEEN_S3_STORAGE_CLASS", "QUEEN_S3_ACL",
	"QUEEN_S3_ROLE_ARN", "QUEEN_S3_EXTERNAL_ID", "QUEEN_S3_EXTERNAL_ID_FILE", "QUEEN_S3_EXPECTED_BUCKET_OWNER",
	"QUEEN_S3_ACCESS_KEY", "QUEEN_S3_SECRET_KEY", "QUEEN_S3_SESSION_TOKEN",
	"QUEEN_S3_ACCESS_KEY_FILE", "QUEEN_S3_SECRET_KEY_FILE", "QUEEN_S3_SESSION_TOKEN_FILE",
}

// WithoutBucket returns environ without the variables that lead to the user's bucket or AWS
// account.
func WithoutBucket(environ []string) []string {
	return slices.DeleteFunc(slices.Clone(environ), func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		return slices.Contains(ConnectionSettings, name) || strings.HasPrefix(name, "AWS_")
	})
}

// With returns a copy of s with the other settings added. If a name occurs twice, the later value
// wins.
func (s Settings) With(others ...Settings) Settings {
	all := Settings{}
	maps.Copy(all, s)
	for _, other := range others {
		maps.Copy(all, other)
	}
	return all
}

// List returns the settings as sorted NAME=value pairs.
func (s Settings) List() []string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		pairs = append(pairs, name+"="+s[name])
	}
	return pairs
}

// environ returns the environment of a broker: s, plus the variables of parent that configure
// neither Queen nor the Go runtime. A broker therefore never inherits a data directory, a port or
// the peers of a cluster.
func (s Settings) environ(parent []string) []string {
	inherited := slices.DeleteFunc(slices.Clone(parent), func(pair string) bool {
		return strings.HasPrefix(pair, "QUEEN_") || strings.HasPrefix(pair, "JWT_") || strings.HasPrefix(pair, "GO")
	})
	return append(inherited, s.List()...)
}

// noWaits shortens the sink's timers, so that a backfill does not wait for them. This matters most
// for the last window.
var noWaits = Settings{
	"QUEEN_S3_SAFE_GUARD_MS":         "0",
	"QUEEN_S3_DISCOVERY_INTERVAL_MS": "20",
	"QUEEN_S3_MAX_WINDOW_MS":         "100",
}

// shortDrain makes an interrupted backfill end within seconds.
var shortDrain = Settings{"QUEEN_S3_SHUTDOWN_GRACE_MS": "3000"}

// Setup is what a benchmark takes from the environment of a user.
type Setup struct {
	Settings Settings      // the user's settings for the sink and the Go runtime
	Bucket   Settings      // how to reach the user's bucket; nil selects the simulated bucket
	Config   config.Config // Settings and Bucket, parsed, with the benchmark's own key prefix
}

// ReadSetup reads the QUEEN_S3_* settings and those of the Go runtime. For an invalid setting, it
// returns the error that a broker would log at startup. prefix replaces QUEEN_S3_PREFIX.
func ReadSetup(environ []string, prefix string) (Setup, error) {
	user := Settings{}
	for _, pair := range slices.Backward(environ) { // the first occurrence wins, as in os.Getenv
		name, value, _ := strings.Cut(pair, "=")
		if strings.HasPrefix(name, "QUEEN_S3_") || strings.HasPrefix(name, "GO") {
			user[name] = strings.TrimSpace(value)
		}
	}

	setup := Setup{Settings: user}
	sink := Settings{"QUEEN_S3_EMBEDDED": "true", "QUEEN_S3_QUEUES": cmp.Or(user["QUEEN_S3_QUEUES"], "*")}
	if user["QUEEN_S3_BUCKET"] == "" && user["QUEEN_S3_ENDPOINT"] == "" {
		sink = sink.With(StoreSettings("http://127.0.0.1"))
	} else {
		setup.Bucket = Settings{}
		for _, name := range ConnectionSettings {
			setup.Bucket[name] = user[name]
		}
	}

	// First check the settings with the user's own prefix. The benchmark replaces the prefix, but a
	// real broker would reject an invalid one.
	_, err := config.FromEnv(user.With(sink).environ(environ))
	if err != nil {
		return Setup{}, err
	}

	setup.Config, err = config.FromEnv(user.With(sink, Settings{"QUEEN_S3_PREFIX": prefix}).environ(environ))
	maps.DeleteFunc(user, func(name, _ string) bool {
		_, isTimer := noWaits[name]
		return isTimer || slices.Contains(ConnectionSettings, name) || slices.Contains(ignoredSettings, name)
	})
	return setup, err
}

// ignoredSettings are the user's settings that the benchmark does not pass to its brokers. Each
// trial decides for itself whether the sink runs. Compaction is no part of a backfill, and Glue
// must never learn of a temporary table.
var ignoredSettings = []string{
	"QUEEN_S3_EMBEDDED", "QUEEN_S3_QUEUES", "QUEEN_S3_PREFIX", "QUEEN_S3_CRASH_AT",
	"QUEEN_S3_ICEBERG_COMPACT", "QUEEN_S3_GLUE_DATABASE", "QUEEN_S3_GLUE_ENDPOINT",
}

// describe names the settings that decide what a backfill costs.
func describe(s *config.Sink, declaredColumns bool) string {
	parts := []string{s.Format + " with compression " + s.Codec()}
	if s.CompressionLevel > 0 {
		parts[0] += " at level " + strconv.Itoa(s.CompressionLevel)
	}
	if declaredColumns {
		parts = append(parts, "declared columns")
	}
	if s.Format == "parquet" {
		onOff := map[bool]string{true: "on", false: "off"}
		parts = append(parts, "automatic columns "+onOff[s.AutoColumns], "Iceberg "+onOff[s.Iceberg])
	}
	return strings.Join(append(parts, "layout "+s.Layout), ", ")
}
